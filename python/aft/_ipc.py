"""The sidecar's IPC directory: its sockets, the client's sockets, and the errors of both."""

from __future__ import annotations

import itertools
import os
import socket
import sys
import time
from typing import Any, NamedTuple

from aft._effects import NeedsTransaction
from aft._requests import ORIGINAL_KINDS, Kind, Request
from aft.errors import InvalidRequest, SidecarUnavailable, quoted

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
        chosen = os.fsdecode(path) if path is not None else os.environ.get(DIR_VARIABLE, DEFAULT_DIR)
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

    def endpoint(self, request: Request[Any]) -> Endpoint:
        """Find the socket for a request; raises ``SidecarUnavailable`` if there is none."""
        found = self._find(CALL)
        if found is not None and found != self._dead_call:
            self._call_seen_s = time.monotonic()
            if found != self._last_call:
                # Somebody may remove the directory between two sidecars, so look for the lock now.
                self._last_call = found
                self._has_had_a_sidecar()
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
            raise NeedsTransaction
        return found

    def absent(self, why: str, transaction_id: str | None) -> SidecarUnavailable:
        """Make the error for a request that found no sidecar. Only a known sidecar is waited for."""
        error = not_sent(why, transaction_id)
        error.is_restart = self._has_had_a_sidecar() and not why.startswith(_NO_PERMISSION)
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
        error.is_restart = self._has_had_a_sidecar()
        return error


def socket_errors() -> tuple[type[Exception], ...]:
    """Give the exceptions of sockets. ZeroMQ can raise only after it was imported."""
    return OSError, getattr(sys.modules.get("zmq"), "ZMQError", OSError)


def is_from_signal_handler(error: OSError, until: float) -> bool:
    """Whether the error of a socket operation comes from a signal handler, not from the socket.

    The socket itself times out only after ``until``.
    """
    if isinstance(error, TimeoutError):
        return time.monotonic() < until
    return is_raised_by_python(error)


def is_raised_by_python(error: Exception) -> bool:
    """Whether Python code raised an ``OSError``. The system's own errors have a number."""
    return isinstance(error, OSError) and error.errno is None


def system_error(error: Exception, transaction_id: str | None, *, is_sent: bool) -> SidecarUnavailable:
    """Make the error for a request that failed with an error of the operating system or of ZeroMQ."""
    why = "the sidecar's answer cannot be read" if is_sent else "the sidecar cannot be asked"
    return SidecarUnavailable(f"{why}: {error}", transaction_id, sent=is_sent)


def not_sent(why: str, transaction_id: str | None) -> SidecarUnavailable:
    """Make the error for a request that the sidecar has not received."""
    return SidecarUnavailable(why, transaction_id, sent=False)


def not_answered(within_s: float, transaction_id: str | None) -> SidecarUnavailable:
    """Make the error for a request that was sent and not answered in time."""
    why = f"the sidecar did not answer within {within_s:.3g} s"
    return SidecarUnavailable(why, transaction_id, sent=True)
