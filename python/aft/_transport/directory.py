"""The sidecar's IPC directory: finds its sockets, and says why none answers."""

from __future__ import annotations

import contextlib
import itertools
import os
import socket
import stat
import sys
import time
from typing import TYPE_CHECKING, Any, NamedTuple

from aft._older.kinds import ORIGINAL_KINDS, Kind
from aft._protocol.flow import NeedsId
from aft._transport.failures import not_sent
from aft.errors import InvalidRequest, SidecarUnavailable, quoted

if TYPE_CHECKING:
    from aft._older.steps import SingleStep

DEFAULT_DIR = "/requests"
DIR_VARIABLE = "AFT_IPC_DIR"

_SOCKET_PATH_BYTES_MAX = 107
"""The longest path of a Unix socket."""

_SOCKET_NAME_BYTES_MAX = 32
_reply_numbers = itertools.count()
_NO_PERMISSION = "no permission"

RESTART_S = 10.0
"""How long after the loss of the socket `call` a client expects the same sidecar again, in seconds."""

CALL = "call"
"""The sidecar's socket for all kinds of request."""

_LOCK_FILE = ".aft.lock"
"""A sidecar makes this file before it opens its store, and leaves the file at its end."""


ENDED = "connection_ended"
"""The reason of an error whose sidecar has closed the connection."""

NOT_INSTALLED = (
    "the program aft is not installed: this package is only the client. Install both with "
    "`pip install .` at the root of the repository (docs/install.md)"
)


def development_dir() -> str:
    """Give the directory in which ``aft dev`` serves."""
    return os.path.join(os.environ.get("TMPDIR") or "/tmp", f"aft-dev-{os.geteuid()}")


def _default_dir() -> str:
    development = development_dir()
    with contextlib.suppress(OSError):
        # Any user can make this name, so only a directory of our own counts.
        found = os.lstat(development)
        is_own = stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid()
        if is_own and not os.path.exists(DEFAULT_DIR) and os.path.exists(f"{development}/{CALL}"):
            return development
    return DEFAULT_DIR


def was_default_served() -> bool:
    """Whether a sidecar serves the default directory, or has done so and may return."""
    return os.path.exists(f"{_default_dir()}/{_LOCK_FILE}")


def find_program(name: str) -> str | None:
    """Find a program in the ``PATH``, or beside the interpreter."""
    import shutil

    return shutil.which(name) or shutil.which(name, path=os.path.dirname(sys.executable or "") or None)


class Endpoint(NamedTuple):
    """A socket of one sidecar process.

    A restarted sidecar makes its socket files anew, so the inode and the time of change tell the
    processes apart.
    """

    name: str
    inode: int
    changed_ns: int


class IpcDir:
    """The directory with the sidecar's sockets, and with the client's sockets for answers."""

    def __init__(self, path: str | os.PathLike[str] | None = None) -> None:
        given = os.fsdecode(path) if path is not None else os.environ.get(DIR_VARIABLE)
        #: The program names no directory, and no sidecar was found yet.
        self._is_open_choice = path is None and not given
        chosen = _default_dir() if self._is_open_choice else given or ""
        # No shell has replaced the ~ of an env file. The sidecar reads the path in the same way.
        if chosen.partition("/")[0] == "~" and not os.path.exists(chosen):
            chosen = os.path.expanduser(chosen)
        if chosen.endswith(("\r", "\n")) and not os.path.exists(chosen):
            what = "a carriage return" if chosen.endswith(("\r", "\r\n")) else "a line feed"
            raise InvalidRequest(f"the directory {quoted(chosen)} ends with {what}, and does not exist")
        try:
            # The sidecar accepts reply addresses below its --ipc-dir and below the real path of it.
            self.path = os.path.realpath(chosen)
        except (OSError, ValueError) as error:
            raise InvalidRequest(f"{quoted(chosen)} is no path of a directory: {error}") from None
        self._is_default = path is None
        #: The socket `call` of a sidecar that was killed. A sidecar without this socket may serve now.
        self._dead_call: Endpoint | None = None
        #: When a sidecar with the socket `call` was last there.
        self._call_seen_s = float("-inf")
        self._last_call: Endpoint | None = None
        self._has_seen_lock = False
        path_bytes_max = _SOCKET_PATH_BYTES_MAX - _SOCKET_NAME_BYTES_MAX - 1
        if len(os.fsencode(self.path)) > path_bytes_max:
            raise InvalidRequest(
                f"the IPC directory {quoted(self.path)} is longer than {path_bytes_max} bytes, so its "
                f"sockets would exceed the {_SOCKET_PATH_BYTES_MAX} bytes of a Unix socket's path: "
                "use a shorter one"
            )

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the path. The default stays the default: another machine may have another one."""
        return IpcDir, (None if self._is_default else self.path,)

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Load a pickle of 0.1.0."""
        IpcDir.__init__(self, state["path"])

    def path_of(self, name: str) -> str:
        """Give the path of a socket of the sidecar."""
        return f"{self.path}/{name}"

    def new_reply_path(self) -> str:
        """Make a unique path for a socket of this client."""
        # Processes in different containers can have the same process id, so the name has a random part.
        number = next(_reply_numbers) % 0x1000000
        return f"{self.path}/reply_{os.getpid():x}_{os.urandom(4).hex()}{number:x}"

    def why_unusable(self) -> str | None:
        """Say what is wrong with the directory itself; ``None`` if nothing is."""
        if not os.path.isdir(self.path):
            what = "is no directory" if os.path.exists(self.path) else "does not exist"
            return f"there is no sidecar: the directory {self.path} {what}"
        if not os.access(self.path, os.W_OK | os.X_OK):
            return f"{_NO_PERMISSION} to make sockets in {self.path}: join the sidecar's group"
        return None

    def call(self) -> Endpoint | None:
        """Find the socket ``call``, unless its sidecar is known to have ended."""
        if self._is_open_choice:
            self.path = os.path.realpath(_default_dir())
        found = self._find(CALL)
        if found is None or found == self._dead_call:
            return None
        self._call_seen_s = time.monotonic()
        if found != self._last_call:
            # Somebody may remove the directory between two sidecars, so look for the lock now.
            self._last_call = found
            self._has_had_a_sidecar()
        return found

    def note_connection(self) -> None:
        """Stay with this directory: a sidecar has taken a connection there."""
        self._is_open_choice = False

    def endpoint(self, request: SingleStep[Any]) -> Endpoint:
        """Find the socket for a single step; raises ``SidecarUnavailable`` if there is none."""
        found = self.call()
        if found is not None:
            return found
        # The original AFT has no socket for scans. The limits of its other sockets refuse them.
        name = request.kind.value if request.kind in ORIGINAL_KINDS else Kind.GET.value
        found = self._find(name)
        if found is None:
            why = self.why_unusable() or self.why_unreachable(name)
            raise self.absent(why or "the sidecar is starting", None)
        if request.needs_limits and (why := self._why_not_original(name)):
            raise self.absent(why, None)
        if request.is_autocommit_write and self._has_had_a_sidecar():
            raise NeedsId
        return found

    def absent(self, why: str, transaction_id: str | None) -> SidecarUnavailable:
        """Make the error for a request that found no sidecar. Only a known sidecar is waited for."""
        error = not_sent(why, transaction_id)
        error.is_restart = self._has_had_a_sidecar() and not why.startswith(_NO_PERMISSION)
        if self._is_open_choice:
            error.hint = (
                f"start `aft dev` for {development_dir()}, or `aft sidecar` for {DEFAULT_DIR}, "
                f"or set {DIR_VARIABLE} to the --ipc-dir of a sidecar"
            )
        if not self._has_seen_lock and find_program("aft") is None:
            error.hint = f"{error.hint}; {NOT_INSTALLED}"
        return error

    def _has_had_a_sidecar(self) -> bool:
        """Whether a sidecar other than the original AFT has run here, or starts now."""
        self._has_seen_lock = self._has_seen_lock or os.path.exists(self.path_of(_LOCK_FILE))
        return self._has_seen_lock

    def _why_not_original(self, name: str) -> str | None:
        """Say why the directory may be that of a newer sidecar; ``None`` if the original AFT serves it.

        A newer sidecar that is killed or ends can leave the original's sockets behind for a while.
        """
        is_restarting = time.monotonic() < self._call_seen_s + RESTART_S
        return self.why_unreachable(name) or ("the sidecar is restarting" if is_restarting else None)

    def is_gone(self, endpoint: Endpoint) -> bool:
        """Whether the sidecar process with this socket has ended, even if a new one has replaced it."""
        return self._find(endpoint.name) != endpoint or self.why_unreachable(endpoint.name) is not None

    def _find(self, name: str) -> Endpoint | None:
        try:
            found = os.stat(self.path_of(name))
        except (FileNotFoundError, NotADirectoryError):
            return None
        return Endpoint(name, found.st_ino, found.st_ctime_ns)

    def why_unreachable(self, name: str) -> str | None:
        """Connect to a socket of the sidecar once and say what is wrong; ``None`` if nothing is."""
        path = self.path_of(name)
        try:
            return self._why_not_connected(name, path)
        except OSError as error:
            return f"the client cannot find out whether a sidecar listens at {path}: {error}"

    def _why_not_connected(self, name: str, path: str) -> str | None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            probe.setblocking(False)
            try:
                probe.connect(path)
            except FileNotFoundError:
                return f"there is no sidecar: {path} does not exist"
            except ConnectionRefusedError:
                if name == CALL:
                    self._dead_call = self._find(CALL)
                return f"there is no sidecar: no process listens at {path}"
            except PermissionError:
                return f"{_NO_PERMISSION} to connect to {path}: join the sidecar's group"
            except NotADirectoryError:
                return self.why_unusable()
            except OSError:
                # Such as a full queue of new connections: the sidecar is there.
                return None
        return None

    def send_error(self, error: OSError, transaction_id: str | None) -> SidecarUnavailable:
        """Make the error for a request that could not be sent to the socket ``call``."""
        if isinstance(error, TimeoutError):
            return not_sent("the sidecar takes no requests", transaction_id)
        why = self.why_unreachable(CALL)
        if why is None and isinstance(error, ConnectionError):
            why = (
                "the sidecar closed the connection: the sidecar was restarted, or the request is many "
                "times larger than --message-bytes-max"
            )
        if why is None:
            return not_sent(f"the request cannot be sent: {error}", transaction_id)
        return self.absent(why, transaction_id)

    def ended(self, transaction_id: str | None, *, is_read: bool = True) -> SidecarUnavailable:
        """Make the error for a request whose sidecar ended, and has perhaps read the request."""
        error = SidecarUnavailable("the sidecar ended before it answered", transaction_id, sent=is_read)
        error.reason = ENDED
        error.is_restart = self._has_had_a_sidecar()
        return error
