"""What executors and schedulers tell each other on a port of their own.

Each message is a list of frames. The first frame is its kind.
"""

import json
from typing import Any, Iterator, List, NamedTuple, Optional, Sequence

import zmq

#: The port of a scheduler. It follows Cloudburst's own ports.
PORT = 5012

#: On Cloudburst's port: the function whose call is a put. It takes the key and the value.
PUT_OBJECT = "_aft.put_object"
#: The response to a put has this text, and then the timestamp of the commit or an error.
STORED_AT = "aft:"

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
#: To a scheduler, with the name of a try and `BranchStatus`.
BRANCH_STATUS = b"news"
#: To a scheduler, with a name, that of a try, and `BranchStatus`. The merge waits for the answer.
MERGING = b"merging"
#: To a scheduler, with a name and that of a try. The decision has all `BranchStatus` of that try.
WANTS_BRANCH_STATUS = b"wants news"
#: To a scheduler, with a name. The decision has the session tokens of all calls that have answered.
WANTS_SESSION = b"wants session"
#: To a scheduler, with the name of a try: it waits for a reference.
SUSPENDED = b"aside"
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


class Intent(NamedTuple):
    """How a sink is about to end its call."""

    try_name: str
    #: The transaction id of the commit. Empty if the caller gets an error.
    commit_id: str = ""
    #: At update-atomic: the digests of the written keys, and when the call first lost a conflict.
    written: Sequence[int] = ()
    first_conflict_at: float = 0.0
    #: A direct response that the store will not have.
    response: Optional[str] = None
    #: If the sink merges sets before the commit: the digests on which that commit must not lose.
    conflict_keys: Sequence[int] = ()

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
