"""The executor's end of its connections to the schedulers."""

import logging
import threading
import time
import uuid
from typing import Any, Dict, Iterable, List, Optional, Sequence, Set

import zmq

from .._protocol.branch_status import BranchStatus
from .._protocol.control import (
    AWAY,
    BLOCKED,
    BRANCH_STATUS,
    COMMITTED,
    COMMITTING,
    ENDED,
    MERGING,
    PORT,
    RUNS,
    SUSPENDED,
    WANTS_BRANCH_STATUS,
    WANTS_SESSION,
    Intent,
    connect,
    receive,
    send,
)
from .._protocol.session_tokens import UNTOLD, united
from .._protocol.try_summary import MemberDigest

#: How long an executor waits for a scheduler.
_ANSWER_S = 1.0
_SILENT = "the scheduler %s is silent on port %d, so its calls may miss the latest writes"
_log = logging.getLogger("aft_cloudburst")


class Pushers:
    """Like Cloudburst's cache of PUSH sockets, for places where its main loop does not pass that on."""

    def __init__(self) -> None:
        self._context: Any = zmq.Context.instance()
        self._sockets: Dict[str, Any] = {}

    def get(self, endpoint: str) -> Any:
        if endpoint not in self._sockets:
            socket = self._context.socket(zmq.PUSH)
            socket.linger = 0
            socket.connect(endpoint)
            self._sockets[endpoint] = socket
        return self._sockets[endpoint]


class Link:
    """The sockets by which the calls of an executor reach the schedulers."""

    def __init__(self, schedulers: Sequence[str], location: str, context: Any = None) -> None:
        self._context: Any = context or zmq.Context.instance()
        self._sockets = {ip: connect(self._context, ip) for ip in schedulers}
        self._location = location.encode()
        #: The schedulers that have missed an answer. No call waits for them until they answer again.
        self._silent: Set[str] = set()
        #: The sockets to Cloudburst's own ports.
        self._callers: Dict[str, Any] = {}
        self._name, self._count = uuid.uuid4().hex, 0
        # A function may start threads that share its library.
        self._lock = threading.RLock()

    def tell_commit(self, token: bytes) -> None:
        """Return when all schedulers make new calls read a commit."""
        if token:
            with self._lock:
                name = self._next_name()
                self._ask(COMMITTED, name, token)
                self.wait_until_noted(name)

    def announce(self, intent: Intent) -> bytes:
        """Say that a commit begins, and return its name. `tell_outcome` must follow."""
        with self._lock:
            name = self._next_name()
            self._ask(COMMITTING, name, intent.encode())
        return name

    def tell_outcome(self, name: bytes, token: bytes, ended_try: str = "") -> None:
        """Send the session token of an announced commit, or an empty one after a failure."""
        self._tell(COMMITTED, name, token, ended_try.encode())

    def wait_until_noted(self, name: bytes) -> Set[bytes]:
        """Return the decisions of all schedulers that answer the message with this name."""
        until = time.monotonic() + _ANSWER_S
        decisions: Set[bytes] = set()
        with self._lock:
            for ip in self._sockets.keys() - self._silent:
                answer = _answer(self._sockets[ip], name, until, at=1)
                decisions.update(answer[2:])
                if not answer[0]:
                    self._silent.add(ip)
                    _log.warning(_SILENT, ip, PORT)
        return decisions

    def is_silent(self, scheduler: str) -> bool:
        """Whether a scheduler has missed its last answer."""
        return scheduler in self._silent

    def tell_end(self, try_name: str) -> None:
        """Tell the schedulers that a try has answered its caller."""
        self._tell(ENDED, try_name.encode())

    def tell_suspended(self, try_name: str) -> None:
        """Tell the schedulers that a try waits for a reference."""
        self._tell(SUSPENDED, try_name.encode())

    def tell_merge(self, try_name: str, members: Iterable[MemberDigest]) -> None:
        """Return when the schedulers know these members. A crash would drop an unsent message."""
        with self._lock:
            name = self._next_name()
            self._ask(MERGING, name, try_name.encode(), BranchStatus(merged=members).encode())
            self.wait_until_noted(name)

    def tell_branch_status(self, try_name: str, status: BranchStatus) -> None:
        """Leave a status with the schedulers, for a sibling that waits."""
        self._tell(BRANCH_STATUS, try_name.encode(), status.encode())

    def branch_status(self, try_name: str) -> BranchStatus:
        """Give what all functions of a try have told so far."""
        status = BranchStatus()
        with self._lock:
            name = self._next_name()
            self._ask(WANTS_BRANCH_STATUS, name, try_name.encode())
            for decision in self.wait_until_noted(name):
                status.add(decision)
        return status

    def ask_for_session(self) -> List[str]:
        """Give the session tokens of all calls that have answered."""
        with self._lock:
            name = self._next_name()
            self._ask(WANTS_SESSION, name)
            tokens = b" ".join(self.wait_until_noted(name)).decode().split()
            # Without an answer, only the store's log has these commits.
            return united(tokens) if self._sockets.keys() - self._silent else [UNTOLD]

    def tell_blocked(self) -> None:
        """Tell the schedulers that the running function waits for another one."""
        self._tell(BLOCKED, self._location)

    def tell_running(self, try_name: str) -> None:
        """Return when the schedulers know which try runs here. A crash would drop an unsent message."""
        with self._lock:
            name = self._next_name()
            self._ask(RUNS, name, self._location, try_name.encode())
            self.wait_until_noted(name)

    def tell_away(self) -> None:
        """Tell the schedulers that this executor has no sidecar."""
        self._tell(AWAY, self._location)

    def put_elsewhere(self, scheduler: str, key: str, value: bytes, kind: bytes) -> bool:
        """Ask a scheduler to commit a value through another executor. ``False`` if none can be asked."""
        with self._lock:
            socket = self._sockets.get(scheduler) or next(iter(self._sockets.values()), None)
            return socket is not None and send(socket, kind, self._next_name(), key.encode(), value)

    def call_again(self, scheduler: str, port: int, call: bytes) -> bytes:
        """Send a call as a client does. The response is empty if the scheduler is still busy."""
        with self._lock:
            endpoint, name = f"{scheduler}:{port}", self._next_name()
            if endpoint not in self._callers:
                self._callers[endpoint] = connect(self._context, scheduler, port)
            socket = self._callers[endpoint]
            send(socket, name, b"", call)
            return _answer(socket, name, time.monotonic() + _ANSWER_S, at=0)[-1]

    def _next_name(self) -> bytes:
        self._count += 1
        return f"{self._name}-{self._count}".encode()

    def _tell(self, *frames: bytes) -> None:
        with self._lock:
            for socket in self._sockets.values():
                send(socket, *frames)

    def _ask(self, kind: bytes, name: bytes, *more: bytes) -> None:
        if self._silent:
            self._silent = {ip for ip in self._silent if not list(receive(self._sockets[ip]))}
        self._tell(kind, name, *more)


class ChildLink:
    """The link of a function's forked child. It connects at its first use."""

    def __init__(self, schedulers: Sequence[str]) -> None:
        self._schedulers = schedulers
        self._link: Optional[Link] = None

    def branch_status(self, try_name: str) -> BranchStatus:
        """See `Link.branch_status`."""
        return self._connected().branch_status(try_name)

    def tell_merge(self, try_name: str, members: Iterable[MemberDigest]) -> None:
        """See `Link.tell_merge`."""
        self._connected().tell_merge(try_name, members)

    def ask_for_session(self) -> List[str]:
        """See `Link.ask_for_session`."""
        return self._connected().ask_for_session()

    def _connected(self) -> Link:
        # The threads of the parent's context do not exist here.
        self._link = self._link or Link(self._schedulers, "", zmq.Context())
        return self._link


def _answer(socket: Any, name: bytes, until: float, at: int) -> List[bytes]:
    """Wait for the message with a name in the frame ``at``. Gives one empty frame after ``until``."""
    while True:
        # A poll would cost more than the receipt.
        socket.setsockopt(zmq.RCVTIMEO, max(0, round((until - time.monotonic()) * 1000)))
        try:
            frames: List[bytes] = socket.recv_multipart()
        except zmq.Again:
            return [b""]
        if frames[at : at + 1] == [name]:
            return frames
