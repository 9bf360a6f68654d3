"""What executors and schedulers tell each other on a port of their own, and the executor's end of it.

Each message is a list of frames. The first frame is its kind.
"""

import json
import logging
import threading
import time
import uuid
from typing import Any, Dict, Iterable, Iterator, List, NamedTuple, Optional, Sequence, Set

import zmq

from ._history import MemberDigest
from ._session import UNTOLD, united
from ._siblings import SiblingNews

#: The port of a scheduler. It follows Cloudburst's own ports.
PORT = 5012

#: To a scheduler, with a name and an `Intent`: a caller may get an answer soon, so new calls wait.
COMMITTING = b"committing"
#: To a scheduler, with a name and a session token, which is empty after a failure. The name of a try
#: may follow, in place of its `ENDED`.
COMMITTED = b"committed"
#: To an executor, with the name of a message that it waits for, and a decision or an empty frame.
NOTED = b"noted"
#: The decisions: the scheduler knows the id of the commit; an older call goes first; the try is over.
GRANTED, YIELD, ABANDONED = b"granted", b"yield", b"abandoned"
#: To a scheduler, with the name of a try: the caller has its answer.
ENDED = b"ended"
#: To a scheduler, with the name of a try and `SiblingNews`.
NEWS = b"news"
#: To a scheduler, with a name, that of a try, and `SiblingNews`. The merge waits for the answer.
MERGING = b"merging"
#: To a scheduler, with a name and that of a try. The decision has all `SiblingNews` of that try.
WANTS_NEWS = b"wants news"
#: To a scheduler, with a name. The decision has the session tokens of all calls that have answered.
WANTS_SESSION = b"wants session"
#: To a scheduler, with the name of a try: it waits for a reference.
ASIDE = b"aside"
#: To a scheduler, with ``ip:thread``: a function occupies the executor while it waits for another one.
BLOCKED = b"blocked"
#: To a scheduler, with a name, ``ip:thread``, and the try that runs there now or an empty frame.
RUNS = b"runs"
#: To a scheduler, with ``ip:thread`` and marks: the executor has a sidecar, or has none.
PRESENT, AWAY = b"present", b"away"
#: The marks: this is the watcher's regular report; the store has update-atomic.
REPORT, ISOLATION = b"report", b"isolation"
#: To an executor, with the name of a put, and its answer: it lives, and can take the put.
OFFER, TAKEN = b"offer", b"taken"
#: To a scheduler or an executor, with a name, a key and a value: commit the value through any sidecar.
#: An executor gets the session tokens in a further frame.
PUT = b"put"
#: The same, but a value that the key has stays.
PUT_IF_MISSING = b"put if missing"
#: To a scheduler, with the name of a put, and then the timestamp of its commit, or the text of an error.
STORED, NOT_STORED, REFUSED = b"stored", b"not stored", b"refused"

#: How long an executor waits for a scheduler.
_ANSWER_S = 1.0
_SILENT = "the scheduler %s is silent on port %d, so its calls may miss the latest writes"
_log = logging.getLogger("aft_cloudburst")


class Intent(NamedTuple):
    """How a sink is about to end its call."""

    try_name: str
    #: The transaction id of the commit. Empty if the caller gets an error.
    commit_id: str = ""
    #: At update-atomic: the digests of the written keys, and when the call first lost a conflict.
    written: Sequence[int] = ()
    first_lost_at: float = 0.0
    #: A direct response that the store will not have.
    response: Optional[str] = None
    #: If the sink merges sets before the commit: the digests on which that commit must not lose.
    at_stake: Sequence[int] = ()

    def encode(self) -> bytes:
        return json.dumps(self).encode()

    @staticmethod
    def decode(frame: bytes) -> "Intent":
        return Intent(*json.loads(frame.decode()))


def connect(context: Any, ip: str, port: int = PORT) -> Any:
    """Make a socket to a scheduler."""
    socket = context.socket(zmq.DEALER)
    socket.linger = 0
    socket.connect(f"tcp://{ip}:{port}")
    return socket


def send(socket: Any, *frames: bytes) -> bool:
    """Send a message, unless the receiver is gone, or too many messages wait for it."""
    try:
        # `send_multipart` would check the type of each frame.
        for frame in frames[:-1]:
            socket.send(frame, zmq.DONTWAIT | zmq.SNDMORE)
        socket.send(frames[-1], zmq.DONTWAIT)
    except zmq.ZMQError as error:
        if error.errno not in (zmq.EAGAIN, zmq.EHOSTUNREACH):
            raise
        return False
    return True


def is_connected(socket: Any, watcher: bytes) -> bool:
    """Whether a scheduler's socket still has its connection to the watcher of an executor."""
    # Only a message shows that. The watcher ignores this one.
    return send(socket, watcher, NOTED, b"")


def has_message(socket: Any) -> bool:
    """Whether a receive would not wait."""
    return bool(socket.getsockopt(zmq.EVENTS) & zmq.POLLIN)


def receive(socket: Any) -> Iterator[List[bytes]]:
    """Yield the messages that have arrived."""
    while has_message(socket):
        yield socket.recv_multipart()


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

    def tell_aside(self, try_name: str) -> None:
        """Tell the schedulers that a try waits for a reference."""
        self._tell(ASIDE, try_name.encode())

    def tell_merge(self, try_name: str, members: Iterable[MemberDigest]) -> None:
        """Return when the schedulers know these members. A crash would drop an unsent message."""
        with self._lock:
            name = self._next_name()
            self._ask(MERGING, name, try_name.encode(), SiblingNews(merged=members).encode())
            self.wait_until_noted(name)

    def tell_news(self, try_name: str, news: SiblingNews) -> None:
        """Leave news with the schedulers, for a sibling that waits."""
        self._tell(NEWS, try_name.encode(), news.encode())

    def ask_for_news(self, try_name: str) -> SiblingNews:
        """Give what all functions of a try have told so far."""
        news = SiblingNews()
        with self._lock:
            name = self._next_name()
            self._ask(WANTS_NEWS, name, try_name.encode())
            for decision in self.wait_until_noted(name):
                news.add(decision)
        return news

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

    def ask_for_news(self, try_name: str) -> SiblingNews:
        """See `Link.ask_for_news`."""
        return self._connected().ask_for_news(try_name)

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
