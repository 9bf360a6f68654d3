"""The sidecar's IPC directory: finds its sockets, and says why none answers."""

from __future__ import annotations

import contextlib
import os
import socket
import stat
import sys
from typing import Any, NamedTuple

from aft._transport.failures import not_sent
from aft.errors import InvalidRequest, SidecarUnavailable, quoted

DEFAULT_DIR = "/requests"
DIR_VARIABLE = "AFT_IPC_DIR"

_SOCKET_PATH_BYTES_MAX = 107
"""The longest path of a Unix socket."""

_SOCKET_NAME_BYTES_MAX = 32
"""The room that a sidecar leaves for the names of the sockets in its directory."""

_NO_PERMISSION = "no permission"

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
    """The directory with the sidecar's sockets."""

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
            # Clients with one sidecar must have one address, however they spell it.
            self.path = os.path.realpath(chosen)
        except (OSError, ValueError) as error:
            raise InvalidRequest(f"{quoted(chosen)} is no path of a directory: {error}") from None
        self._is_default = path is None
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

    def why_unusable(self) -> str | None:
        """Say what is wrong with the directory itself; ``None`` if nothing is."""
        if not os.path.isdir(self.path):
            what = "is no directory" if os.path.exists(self.path) else "does not exist"
            return f"there is no sidecar: the directory {self.path} {what}"
        if not os.access(self.path, os.X_OK):
            return f"{_NO_PERMISSION} to use the sockets in {self.path}: join the sidecar's group"
        return None

    def call(self) -> Endpoint | None:
        """Find the socket ``call``."""
        if self._is_open_choice:
            self.path = os.path.realpath(_default_dir())
        found = self._find(CALL)
        if found is not None and found != self._last_call:
            # Somebody may remove the directory between two sidecars, so look for the lock now.
            self._last_call = found
            self._has_had_a_sidecar()
        return found

    def note_connection(self) -> None:
        """Stay with this directory: a sidecar has taken a connection there."""
        self._is_open_choice = False

    def without_call(self) -> SidecarUnavailable:
        """Make the error for a request that has not found the socket ``call``."""
        why = self.why_unusable() or self.why_unreachable(CALL)
        return self.absent(why or "the sidecar is starting", None)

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
        """Whether a sidecar has run here, or starts now."""
        self._has_seen_lock = self._has_seen_lock or os.path.exists(self.path_of(_LOCK_FILE))
        return self._has_seen_lock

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
            return self._why_not_connected(path)
        except OSError as error:
            return f"the client cannot find out whether a sidecar listens at {path}: {error}"

    def _why_not_connected(self, path: str) -> str | None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            probe.setblocking(False)
            try:
                probe.connect(path)
            except FileNotFoundError:
                return f"there is no sidecar: {path} does not exist"
            except ConnectionRefusedError:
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
