"""What executors and schedulers tell each other on a port of their own.

Each message is a list of frames. The first frame is its kind.
"""

import json
from typing import Any, Iterable, Iterator, List, Mapping, NamedTuple, Optional, Sequence

import zmq

from . import releases

#: The port of a scheduler. It follows Cloudburst's own ports.
PORT = 5012
RELEASE = releases.RELEASE
#: A dead machine closes no connection. So ZeroMQ closes it if heartbeats get no answer for this long.
HEARTBEAT_MS, HEARTBEAT_TIMEOUT_MS = 1000, 5000
CONNECT_TIMEOUT_MS = 2000
#: A closed socket counts until it has delivered its messages, or has given them up.
_SOCKETS_MAX = 16_384
#: A newer pyzmq has these as members of enumerations, whose operators are functions in Python.
_LAST_FRAME, _FRAME = int(zmq.DONTWAIT), int(zmq.DONTWAIT | zmq.SNDMORE)
_READABLE = int(zmq.POLLIN)

#: On Cloudburst's port: the function whose call is a put. It takes the key and the value.
PUT_OBJECT = "_aft.put_object"
#: The same for the members of a set, as Anna serializes them.
PUT_SET = "_aft.put_set"
#: The response to a put has this text, and then the timestamp of the commit or an error.
STORED_AT = "aft:"
#: Or the response has only this text: the scheduler serves Anna's protocol, where each put is a commit.
PUT_DIRECTLY = "aft put directly"

#: To a scheduler, with a name and an `Intent`: a caller may get an answer soon, from the sender.
COMMITTING = b"committing"
#: To a scheduler, with a name and a session token, which is empty after a failure. The name of a try
#: may follow, in place of its `ENDED`.
COMMITTED = b"committed"
#: To an executor, with the name of a message that it waits for, and a decision or an empty frame.
NOTED = b"noted"
#: The decisions: the scheduler knows the id of the commit; the try is over. Or see `Conflict`.
GRANTED, ABANDONED = b"granted", b"abandoned"
_YIELD = b"yield"
#: To a scheduler, with the name of a try: the caller has its answer.
ENDED = b"ended"
#: To the scheduler of a try that has failed, with the `CallContext` of the next try, and the call.
RETRY_DAG, RETRY_FUNCTION = b"retry dag", b"retry function"
#: To an executor, with a `Recall`. To a scheduler, with the name of a try that has not run for that.
RECALL, RETURNED = b"recall", b"returned"
#: To a scheduler, with a name and a `FuturesQuery`. The decision lists the keys that calls will write.
WANTS_FUTURES = b"wants futures"
#: Between schedulers, with the name of the sender, and all pairs of a digest and a ticket that it has.
CLAIMS = b"claims"
#: To a scheduler, with the name of a try and `BranchStatus`.
BRANCH_STATUS = b"news"
#: To a scheduler, with a name, that of a try, and `BranchStatus`. The merge waits for the answer.
MERGING = b"merging"
#: To a scheduler, with a name and that of a try. The decision has all `BranchStatus` of that try.
WANTS_BRANCH_STATUS = b"wants news"
#: To a scheduler, with a name and digests. The decision has the session tokens of all calls that have
#: answered and have written these keys.
WANTS_SESSION = b"wants session"
#: To a scheduler, with the name of a try and the references that it waits for. None: it goes on.
SUSPENDED = b"aside"
#: To a scheduler, with ``ip:thread``: a function occupies the executor while it waits for another one.
BLOCKED = b"blocked"
#: To a scheduler, with a name, ``ip:thread``, and the try that runs there now or an empty frame.
RUNS = b"runs"
#: To a scheduler, with the regular `Report` of an executor or of its committer.
REPORT = b"report"
#: The report of 0.7.0 and earlier releases, with ``ip:thread``. Their `AWAY` has further frames.
PRESENT = b"present"
#: To an executor that has or should load deployed functions, with `Needs`.
NEEDS = b"needs"
#: To an executor or a committer, with a name and a `RollCall`. To a scheduler, with that name and the
#: sightings.
ROLL_CALL, SIGHTINGS = b"roll call", b"sightings"
#: To the committer of an executor that has exited: the scheduler has no further question.
DISMISSED = b"dismissed"
#: To a scheduler, with ``ip:thread``: a function has just found that the executor has no sidecar.
AWAY = b"away"
#: To an executor, with the name of a put, and its answer: it lives, and can take the put.
OFFER, TAKEN = b"offer", b"taken"
#: To a scheduler or an executor, with a name, a key and a value: commit the value through any sidecar.
#: An executor gets the session tokens in a further frame. For a scheduler, the name is that of a try,
#: and the value is its answer.
PUT = b"put"
#: The same, but a value that the key has stays.
PUT_IF_MISSING = b"put if missing"
#: To an executor: the same, but the value has members for a set.
MERGE = b"merge"
#: To a scheduler, with the name of a put, and then the timestamp of its commit, or the text of an error.
STORED, NOT_STORED, REFUSED = b"stored", b"not stored", b"refused"
#: To a scheduler, from a front, with a name. The decision lists the other schedulers.
WANTS_SCHEDULERS = b"wants schedulers"
#: The same, with a name, the key of a future, and `UNTIL_END` or an empty frame. The decision has the
#: session tokens, or is `UNFINISHED`. `UNTIL_END` holds it back until the call ends, or for this long.
WANTS_FUTURE, UNTIL_END, UNFINISHED = b"wants future", b"until end", b"unfinished"
FUTURE_HELD_S = 0.5
#: To a scheduler, with ``ip:thread`` and the keys that the executor has last got as references.
REFERENCES = b"references"
#: To a scheduler, from a front, with a name and the address of a node. The decision lists its keys.
WANTS_REFERENCES = b"wants references"
#: To a scheduler, from an operator, with a name. The decision maps each ``ip:thread`` to its state.
WANTS_EXECUTORS = b"wants executors"
#: The same, with a name and the address of a node, whose executors get no calls until they restart.
DRAIN = b"drain"
#: The same, with a name: take no new calls for this long. The decision counts the unfinished ones.
FINISH, CLOSED_S = b"finish", 5.0
#: The same, with a name and a packed text. The decision sums up all calls, or has those with this id.
WANTS_CALLS = b"wants calls"
#: The same, but the scheduler first begins to cancel the unfinished call with this id.
CANCEL = b"cancel"
#: The states. An executor that has none is dead, has no sidecar, or has not reported yet.
READY, DRAINING, DRAINED = "ready", "draining", "drained"


class Intent(NamedTuple):
    """How a sink is about to end its call."""

    try_name: str
    #: The transaction id of the commit. Empty if the caller gets an error.
    commit_id: str = ""
    #: The digests of the written keys, and the call's ticket if it has one.
    written: Sequence[int] = ()
    ticket: float = 0.0
    #: A direct response that the store will not have.
    response: Optional[str] = None
    #: Whether the scheduler refuses the commit if another call must go first, as at update-atomic.
    takes_turns: bool = True
    #: If the caller gets an error: the fields of its `CallError`.
    error: Sequence[Any] = ()


class Conflict(NamedTuple):
    """The decision that another call goes first, and on which digests."""

    digests: Sequence[int]
    #: The key of one of them, if the scheduler knows it.
    key: str = ""

    def encode(self) -> bytes:
        return _YIELD + pack(self)

    @staticmethod
    def among(decisions: Iterable[bytes]) -> Optional["Conflict"]:
        for decision in decisions:
            if decision.startswith(_YIELD):
                return Conflict(*unpack(decision[len(_YIELD) :]))
        return None


class Report(NamedTuple):
    """The sign of life of an executor or of its committer."""

    location: str
    has_sidecar: bool
    #: Whether the store has update-atomic.
    has_isolation: bool = False
    #: The addresses of all schedulers that the executor knows. So these find each other.
    schedulers: Sequence[str] = ()
    #: The sender's `RELEASE`, and the name that an executor keeps from its start to its exit.
    release: str = ""
    incarnation: str = ""
    #: For how long the executor has been running one function, and its oldest message has waited.
    busy_s: float = 0.0
    queued_s: float = 0.0
    #: Only a committer sets this field and the next three.
    is_committer: bool = False
    #: Why the sidecar cannot serve calls, although it runs.
    obstacle: str = ""
    #: Whether the executor begins no further function, and whether it has left by itself.
    has_exited: bool = False
    is_orderly: bool = False
    #: Only an executor sets this: the state of each of its deployed functions.
    deployed: Mapping[str, str] = {}


class Recall(NamedTuple):
    """Tries that were placed before their scheduler knew of a hot key."""

    try_names: Sequence[str]
    #: The digests that a conflicted call of the same DAG or function has reserved.
    reserved: Sequence[int]


class FuturesQuery(NamedTuple):
    """The missing keys of waits that have reached the deadline."""

    keys: Sequence[str]
    #: Whether the waiting function occupies its executor.
    is_polling: bool


def pack(fields: object) -> bytes:
    """Make a frame of one of these messages, or of a list."""
    return json.dumps(fields).encode()


def unpack(frame: bytes) -> Any:
    """Give the fields in a frame."""
    return json.loads(frame.decode())


def shared_context() -> Any:
    """Give the context of this process. Its limit on sockets can only be set before the first one."""
    context: Any = zmq.Context.instance()
    context.set(zmq.MAX_SOCKETS, _SOCKETS_MAX)
    return context


def connect(context: Any, ip: str, **options: int) -> Any:
    """Make a socket to a scheduler, with further options of ZeroMQ."""
    socket = context.socket(zmq.DEALER)
    # Without these, TCP's backoff would keep the socket silent for long after a partition has healed.
    socket.heartbeat_ivl = HEARTBEAT_MS
    socket.heartbeat_timeout = HEARTBEAT_TIMEOUT_MS
    socket.connect_timeout = CONNECT_TIMEOUT_MS
    for name, value in {"linger": 0, **options}.items():
        setattr(socket, name, value)
    socket.connect(f"tcp://{ip}:{PORT}")
    return socket


def send(socket: Any, *frames: bytes) -> bool:
    """Send a message, unless the receiver is gone, or too many messages wait for it."""
    try:
        # `send_multipart` would check the type of each frame.
        for frame in frames[:-1]:
            socket.send(frame, _FRAME)
        socket.send(frames[-1], _LAST_FRAME)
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
    return bool(socket.getsockopt(zmq.EVENTS) & _READABLE)


def receive(socket: Any) -> Iterator[List[bytes]]:
    """Yield the messages that have arrived."""
    while has_message(socket):
        yield socket.recv_multipart()
