"""The sidecar's IPC directory, and the channels to its sockets. A channel carries one request at a time.

A sidecar with the socket ``call`` takes all requests there, and answers on the same connection. The
original AFT has a ZeroMQ socket for each kind of step, and sends the answer to a socket of the client.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import select
import socket
import stat
import sys
import threading
import time
from collections.abc import Callable
from typing import Any, NamedTuple, TypeVar

from aft._encoding import Encoded, Parts
from aft._frames import BUFFER_BYTES, REPLY_HEAD, REQUEST_HEAD, TRANSACT, Frames
from aft._protocol import Bounds, NeedsId, Reply, too_large
from aft._steps import ORIGINAL_KINDS, Kind, SingleStep
from aft.errors import InvalidRequest, SidecarUnavailable, quoted

T = TypeVar("T")

DEFAULT_DIR = "/requests"
DIR_VARIABLE = "AFT_IPC_DIR"

_SOCKET_PATH_BYTES_MAX = 107
"""The longest path of a Unix socket."""

_SOCKET_NAME_BYTES_MAX = 32
_reply_numbers = itertools.count()
_open_step_sockets: set[StepSockets] = set()
"""Keeps ZeroMQ from the garbage collector, which could end a context before its sockets, and hang."""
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

CONNECT_RETRY_S = 0.002
"""Pause before the next try to connect while the sidecar's queue of connections is full, in seconds."""

CONNECT_GRACE_S = 0.05
"""Time for a new ZeroMQ connection, in seconds. Then the client checks whether a sidecar listens."""


LIVENESS_CHECK_S = 0.2
"""Interval of the checks whether the sidecar still runs, while a request waits, in seconds."""


_SOCKET_MODE = 0o660
"""The sidecar may run as another user of the same group, and must be able to connect."""


SOCKET_WAIT_MIN_S = 0.001
"""A socket time-out of 0 would mean not to wait at all."""


_pack, _unpack = REQUEST_HEAD.pack, REPLY_HEAD.unpack_from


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
    """The directory with the sidecar's sockets, and with the client's sockets for answers."""

    def __init__(self, path: str | os.PathLike[str] | None = None) -> None:
        given = os.fsdecode(path) if path is not None else os.environ.get(DIR_VARIABLE)
        #: The program names no directory, and no sidecar was found yet.
        self._is_open_choice = path is None and not given
        chosen = _default_dir() if self._is_open_choice else given or ""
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


def parts_of(head: bytes, message: Encoded) -> list[bytes]:
    """Give the bytes of a frame in the parts that are sent. No large part is copied."""
    first, *rest = message.parts if isinstance(message, Parts) else [message]
    return [head + first, *rest] if len(first) < BUFFER_BYTES else [head, first, *rest]


class CallChannel:
    """A connection to the socket ``call``. Its methods block; the asyncio client has its own."""

    def __init__(self, directory: IpcDir, endpoint: Endpoint) -> None:
        self.directory = directory
        self.endpoint = endpoint
        self.frames = Frames()
        #: The limits of the sidecar, if it has told them.
        self.limits: Bounds | None = None
        #: A smaller request fits into the socket, so it needs no time-out. 0 if each request needs one.
        self._room_bytes = 0
        #: `_room_bytes`, or 0 while the socket has a time-out: Python then polls before each send, too.
        self._untimed_bytes = 0
        self._poll: Any = None
        self.connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.connection.setblocking(False)
        self.is_connected = False

    def serves(self, endpoint: Endpoint) -> bool:
        """Whether requests to this socket of the sidecar can use the channel."""
        return endpoint == self.endpoint

    def try_to_connect(self, until: float) -> bool:
        """Connect; ``False`` if the sidecar's queue of new connections is full."""
        try:
            self.connection.connect(self.directory.path_of(CALL))
        except BlockingIOError:
            if time.monotonic() > until:
                raise TimeoutError from None
            return False
        self.is_connected = True
        self.directory.note_connection()
        return True

    def call(self, message: Encoded, within_s: float, decode: Callable[[bytes], T]) -> T | Reply:
        """Send a batched request and wait for the reply. Small ones take a send, a poll and a receive.

        A blocking receive would save the poll, but is slower: Linux also wakes it when the sidecar
        reads the request. Its time-out would also start anew at each signal.
        """
        if len(message) >= self._untimed_bytes:
            return self._call_timed(message, within_s, decode)
        frames = self.frames
        number = frames.number = (frames.number + 1) & 0xFFFFFFFF
        try:
            self.connection.sendall(_pack(len(message) + 5, number, TRANSACT) + message)  # type: ignore[operator]
        except OSError as error:
            if is_raised_by_python(error):
                raise
            raise self.directory.send_error(error, None) from error
        until = time.monotonic() + within_s
        if not self._poll(within_s * 1000):
            raise not_answered(within_s, None)
        try:
            received = self.connection.recv_into(frames.room)
        except ConnectionError as error:
            raise self.ended(error) from None
        if _unpack(frames.room) == (received - 4, number):
            return decode(frames.room[8:received].tobytes())
        return self._finish(frames.take(received), until, within_s, decode)

    def _call_timed(self, message: Encoded, within_s: float, decode: Callable[[bytes], T]) -> T | Reply:
        if self.limits is not None and len(message) > self.limits.message_bytes_max:
            return too_large(len(message), self.limits)
        until = time.monotonic() + within_s
        self.send(TRANSACT, message, until)
        return self._finish(None, until, within_s, decode)

    def _finish(
        self, answer: bytes | None, until: float, within_s: float, decode: Callable[[bytes], T]
    ) -> T | Reply:
        """Wait for the rest of a reply. Then prepare the socket for a small request."""
        self.wait_until(until)
        if answer is None and (answer := self.receive(until)) is None:
            raise not_answered(within_s, None)
        if self._room_bytes and self.limits is not None and not self.frames.filled:
            self.connection.setblocking(False)
            self._untimed_bytes = min(self._room_bytes, self.limits.message_bytes_max)
        return decode(answer) if self.frames.value is None else self.frames.reply_in(answer)

    def send(self, kind: int, message: Encoded, until: float) -> None:
        """Send a request. ``SidecarUnavailable`` means that the sidecar has not received the request."""
        try:
            if not self.is_connected:
                self._connect(until)
            for part in parts_of(self.frames.head(kind, len(message)), message):
                self.wait_until(until)
                self.connection.sendall(part)
        except OSError as error:
            if is_from_signal_handler(error, until):
                raise
            # The sidecar has received a part of the request at most, and ignores that part.
            raise self.directory.send_error(error, None) from error

    def _connect(self, until: float) -> None:
        while not self.try_to_connect(until):
            time.sleep(CONNECT_RETRY_S)
        connection = self.connection
        # A green thread, such as gevent's, must wait in its own kind of socket.
        if type(connection).__module__ == "socket" and hasattr(select, "poll"):
            poll = select.poll()
            poll.register(connection, select.POLLIN)
            room = connection.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) // 2
            self._poll, self._room_bytes = poll.poll, min(room, BUFFER_BYTES)

    def send_step(self, request: SingleStep[Any], endpoint: Endpoint, until: float) -> None:
        """Send a single step, as `send` does."""
        self.send(request.kind.code, request.encode(""), until)

    def receive(self, until: float) -> bytes | None:
        """Wait for a message; ``None`` if none arrives in time. Raises if none can arrive any more."""
        frames = self.frames
        message = frames.take(0) if frames.filled else None
        while message is None:
            try:
                received = self.connection.recv_into(frames.room)
            except TimeoutError as error:
                if is_from_signal_handler(error, until):
                    raise
                return None
            except ConnectionError as error:
                raise self.ended(error) from None
            if not received:
                raise self.ended(None)
            message = frames.take(received)
            if message is None:
                if time.monotonic() >= until:
                    return None
                self.wait_until(until)
        return message

    def ended(self, error: ConnectionError | None) -> Exception:
        """Make the error for a connection that has ended during a request."""
        if error is not None and is_raised_by_python(error):
            return error
        # Linux resets a connection only if the other side leaves bytes unread. Those are the end of this
        # request, since the channel carries one request at a time.
        is_unread = isinstance(error, ConnectionResetError) and sys.platform == "linux"
        return self.directory.ended(None, is_read=not is_unread)

    def wait_until(self, until: float) -> None:
        """Let the next operation of the socket wait until a time."""
        self._untimed_bytes = 0
        self.connection.settimeout(max(until - time.monotonic(), SOCKET_WAIT_MIN_S))

    def close(self) -> None:
        """Close the connection. In a forked process, the parent's connection stays open."""
        self.connection.close()

    release_after_fork = close

    def __del__(self) -> None:
        # An interruption can lose a channel.
        if hasattr(self, "connection"):
            self.connection.close()


class ZmqChannel:
    """A ZeroMQ socket for answers. All channels of a client share its sockets for steps."""

    def __init__(self, directory: IpcDir, sockets: StepSockets) -> None:
        self._directory, self._sockets, self._zmq = directory, sockets, sockets.zmq
        self._path, self._pid = directory.new_reply_path(), os.getpid()
        self._endpoint: Endpoint | None = None
        self._socket = sockets.context.socket(self._zmq.PULL)
        sockets.for_answers.add(self._socket)
        self._socket.linger = 0
        try:
            self._socket.bind(f"ipc://{self._path}")
            os.chmod(self._path, _SOCKET_MODE)
        except (self._zmq.ZMQError, OSError) as error:
            self.close()
            why = directory.why_unusable() or f"no socket for answers can be made: {error}"
            raise not_sent(why, None) from error

    def serves(self, endpoint: Endpoint) -> bool:
        """Whether steps can use the channel. Somebody may have emptied the directory."""
        return endpoint.name != CALL and os.path.exists(self._path)

    def send_step(self, request: SingleStep[Any], endpoint: Endpoint, until: float) -> None:
        """Send a step. ``SidecarUnavailable`` means that the sidecar has not received the step."""
        self._endpoint = endpoint
        self._sockets.send(request.kind, request.encode(f"ipc://{self._path}"), until)

    def wait_until(self, until: float) -> None:
        """Do nothing: each `receive` sets its own wait."""

    def receive(self, until: float) -> bytes | None:
        """Wait for a message; ``None`` if none arrives in time. Raises if none can arrive any more."""
        while (now := time.monotonic()) < until:
            self._socket.rcvtimeo = _left_ms(min(until, now + LIVENESS_CHECK_S))
            with contextlib.suppress(self._zmq.Again):
                return bytes(self._socket.recv())
            if self._endpoint is not None and self._directory.is_gone(self._endpoint):
                raise self._directory.ended(None)
        return None

    def close(self) -> None:
        """Close the socket and remove its file. Does nothing in a forked process."""
        if self._pid == os.getpid():
            self._socket.close()
            self._sockets.for_answers.discard(self._socket)
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self._path)

    def release_after_fork(self) -> None:
        """Do nothing: a forked process must not touch its parent's ZeroMQ sockets."""


class StepSockets:
    """One ZeroMQ socket for each kind of step."""

    def __init__(self, directory: IpcDir) -> None:
        # Only the original AFT needs ZeroMQ, whose import takes long.
        import zmq

        self.zmq: Any = zmq
        self.context: Any = zmq.Context()
        self.context.set(zmq.MAX_SOCKETS, self.context.get(zmq.SOCKET_LIMIT))
        self._directory = directory
        self._sockets: dict[Kind, Any] = {}
        # A signal handler may use the client while the interrupted thread holds a lock.
        self._locks = {kind: threading.RLock() for kind in ORIGINAL_KINDS}
        self.for_answers: set[Any] = set()
        _open_step_sockets.add(self)

    def send(self, kind: Kind, message: bytes, until: float) -> None:
        """Send a step, or raise ``SidecarUnavailable``."""
        why: str | None = None
        if not self._locks[kind].acquire(timeout=max(until - time.monotonic(), 0)):
            raise not_sent("the sidecar takes no requests", None)
        try:
            push = self._sockets.get(kind) or self._sockets.setdefault(kind, self._open(kind))
            if self._send(push, message, min(until, time.monotonic() + CONNECT_GRACE_S)):
                return
            why = self._directory.why_unreachable(kind.value)
            if why is None and self._send(push, message, until):
                return
        except self.zmq.ZMQError as error:
            why = f"the request cannot be sent: {error}"
        finally:
            self._locks[kind].release()
        raise self._directory.absent(why or "the sidecar takes no requests", None)

    def _open(self, kind: Kind) -> Any:
        push = self.context.socket(self.zmq.PUSH)
        # Steps must not wait in the socket: a sidecar that starts later would serve them unexpectedly.
        push.linger, push.immediate, push.reconnect_ivl, push.reconnect_ivl_max = 0, 1, 20, 500
        push.connect(f"ipc://{self._directory.path_of(kind.value)}")
        return push

    def _send(self, push: Any, message: bytes, until: float) -> bool:
        while True:
            with contextlib.suppress(self.zmq.Again):
                push.send(message, self.zmq.NOBLOCK)
                return True
            if not push.poll(_left_ms(until), self.zmq.POLLOUT):
                return False

    def close(self) -> None:
        """Close all sockets. No step may be in progress."""
        for one in (*self._sockets.values(), *self.for_answers):
            one.close()
        self.context.term()
        _open_step_sockets.discard(self)


def _left_ms(until: float) -> int:
    """Round the rest of a wait up to milliseconds, so that its end is not a busy loop."""
    return max(0, int((until - time.monotonic()) * 1000 + 0.999))
