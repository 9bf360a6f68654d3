"""The executor's end of its connections to the schedulers."""

import logging
import os
import threading
import time
import uuid
from typing import Any, Dict, Iterable, List, Sequence, Set

import zmq

from .._protocol import control
from .._protocol.branch_status import BranchStatus
from .._protocol.call_context import CallContext
from .._protocol.roll_call import ANSWERED, RETURNED
from .._protocol.session_tokens import UNTOLD, united
from .._protocol.try_summary import MemberDigest
from .._transaction.sets.sets import BranchLink
from .ledger import Ledger

#: How long an executor waits for a scheduler.
_ANSWER_S = 1.0
_SILENT = "the scheduler %s is silent on port %d, so its calls may miss the latest writes"
_log = logging.getLogger("aft_cloudburst")


class _Sockets:
    """The connections of one process."""

    def __init__(self, schedulers: Sequence[str], context: Any) -> None:
        self._context = context
        self.by_scheduler = {ip: control.connect(context, ip) for ip in schedulers}
        #: The schedulers that have missed an answer. No call waits for them until they answer again.
        self.silent: Set[str] = set()
        self._for_retries: Dict[str, Any] = {}
        self._name = uuid.uuid4().hex
        self._count = 0
        #: The decisions of each scheduler on the open questions. Any thread may receive them.
        self._decided: Dict[bytes, Dict[str, bytes]] = {}
        # A function may start threads that share its library.
        self.lock = threading.RLock()

    def next_name(self) -> bytes:
        self._count += 1
        return f"{self._name}-{self._count}".encode()

    def tell(self, *frames: bytes) -> None:
        with self.lock:
            for socket in self.by_scheduler.values():
                control.send(socket, *frames)

    def hand_back(self, scheduler: str, *frames: bytes) -> None:
        """Send a message for which the queue always has room. Only a roll call makes up for its loss."""
        with self.lock:
            if scheduler not in self._for_retries:
                self._for_retries[scheduler] = control.connect(self._context, scheduler, sndhwm=0)
            control.send(self._for_retries[scheduler], *frames)

    def begin(self, kind: bytes, *more: bytes) -> bytes:
        """Send a question to all schedulers, and return its name for `decisions`."""
        with self.lock:
            if self.silent:
                self.silent = {
                    ip for ip in self.silent if not list(control.receive(self.by_scheduler[ip]))
                }
            name = self.next_name()
            self._decided[name] = {}
            self.tell(kind, name, *more)
            return name

    def decisions(self, name: bytes) -> Set[bytes]:
        with self.lock:
            until = time.monotonic() + _ANSWER_S
            for ip in self.by_scheduler.keys() - self.silent:
                if not self._await_decision(ip, name, until):
                    self.silent.add(ip)
                    _log.warning(_SILENT, ip, control.PORT)
            return set(self._decided.pop(name).values())

    def forget(self, name: bytes) -> None:
        with self.lock:
            self._decided.pop(name, None)

    def _await_decision(self, ip: str, name: bytes, until: float) -> bool:
        """Receive until a scheduler has answered a question. Gives ``False`` after ``until``."""
        socket = self.by_scheduler[ip]
        while ip not in self._decided[name]:
            # A poll would cost more than the receipt.
            socket.setsockopt(zmq.RCVTIMEO, max(0, round((until - time.monotonic()) * 1000)))
            try:
                frames = socket.recv_multipart()
            except zmq.Again:
                return False
            if frames[1] in self._decided:
                self._decided[frames[1]][ip] = frames[2]
        return True

    def ask(self, kind: bytes, *more: bytes) -> Set[bytes]:
        with self.lock:
            return self.decisions(self.begin(kind, *more))


class Link(BranchLink):
    """How the calls of an executor reach the schedulers. The forked child of a function may use it."""

    def __init__(self, schedulers: Sequence[str], location: str, ledger: Ledger) -> None:
        self.schedulers = schedulers
        #: Has the end of each try, too, because any message to a scheduler can be lost.
        self.ledger = ledger
        self._location = location.encode()
        self._by_pid = {os.getpid(): _Sockets(schedulers, control.shared_context())}

    @property
    def _sockets(self) -> _Sockets:
        pid = os.getpid()
        if pid not in self._by_pid:
            # The threads of the parent's context do not exist in a child.
            self._by_pid.setdefault(pid, _Sockets(self.schedulers, zmq.Context()))
        return self._by_pid[pid]

    def tell_commit(self, token: bytes) -> None:
        """Return when all schedulers make new calls read a commit."""
        if token:
            self._sockets.ask(control.COMMITTED, token)

    def announce(self, intent: bytes) -> bytes:
        """Send a packed `Intent`, and return its name. `tell_outcome` must follow."""
        return self._sockets.begin(control.COMMITTING, intent)

    def wait_until_noted(self, name: bytes) -> Set[bytes]:
        """Return the decisions of all schedulers that answer an announcement."""
        return self._sockets.decisions(name)

    def tell_outcome(self, name: bytes, token: bytes, ended_try: str = "") -> None:
        """Send the session token of an announced commit, or an empty one after a failure."""
        sockets = self._sockets
        sockets.tell(control.COMMITTED, name, token, ended_try.encode())
        sockets.forget(name)
        if ended_try:
            self.ledger.note_outcome(ended_try, ANSWERED)

    def is_silent(self, scheduler: str) -> bool:
        """Whether a scheduler has missed its last answer."""
        return scheduler in self._sockets.silent

    def ask_for_session(self, digests: Iterable[int]) -> List[str]:
        """Give the session tokens of all calls that have answered, and have written these keys."""
        decisions = self._sockets.ask(control.WANTS_SESSION, control.pack(list(digests)))
        # Without an answer, only the store's log has these commits.
        return united(b" ".join(decisions).decode().split()) if decisions else [UNTOLD]

    def coming_futures(self, keys: Sequence[str], is_polling: bool) -> Set[str]:
        """Name the keys that are the futures of calls which are queued or running."""
        query = control.pack(control.FuturesQuery(keys, is_polling))
        decisions = self._sockets.ask(control.WANTS_FUTURES, query)
        return {key for decision in decisions for key in control.unpack(decision)}

    def is_polled_future_coming(self, key: str) -> bool:
        """Whether a function should poll on. A scheduler that is slow once must not end that."""
        was_silent = self.has_silent_scheduler
        is_coming = key in self.coming_futures([key], is_polling=True)
        return is_coming or (self.has_silent_scheduler and not was_silent)

    @property
    def has_silent_scheduler(self) -> bool:
        """Whether the last question lacks an answer."""
        return bool(self._sockets.silent)

    def tell_end(self, try_name: str) -> None:
        """Tell the schedulers that a try has answered its caller."""
        self._sockets.tell(control.ENDED, try_name.encode())
        self.ledger.note_outcome(try_name, ANSWERED)

    def ask_for_retry(self, kind: bytes, context: CallContext, call: bytes) -> None:
        """Ask for the next try, without a wait. Only a restarted scheduler needs the call itself."""
        self._sockets.hand_back(context.ids.scheduler, kind, context.encode().encode(), call)
        self.ledger.note_outcome(context.ids.try_name, RETURNED)

    def tell_returned(self, context: CallContext) -> None:
        """Give a recalled try back to its scheduler."""
        self._sockets.hand_back(context.ids.scheduler, control.RETURNED, context.ids.try_name.encode())
        self.ledger.note_outcome(context.ids.try_name, RETURNED)

    def tell_suspended(self, try_name: str, keys: Sequence[str]) -> None:
        """Tell the schedulers which references a try waits for. Without any, it goes on."""
        self._sockets.tell(control.SUSPENDED, try_name.encode(), control.pack(keys))

    def tell_merge(self, try_name: str, members: Iterable[MemberDigest]) -> None:
        """Return when the schedulers know these members. A crash would drop an unsent message."""
        self._sockets.ask(control.MERGING, try_name.encode(), BranchStatus(merged=members).encode())

    def tell_branch_status(self, try_name: str, status: BranchStatus) -> None:
        """Leave a status with the schedulers, for a sibling that waits."""
        self._sockets.tell(control.BRANCH_STATUS, try_name.encode(), status.encode())

    def branch_status(self, try_name: str) -> BranchStatus:
        status = BranchStatus()
        for decision in self._sockets.ask(control.WANTS_BRANCH_STATUS, try_name.encode()):
            status.add(decision)
        return status

    def tell_blocked(self) -> None:
        """Tell the schedulers that the running function waits for another one."""
        self._sockets.tell(control.BLOCKED, self._location)

    def tell_running(self, try_name: str) -> None:
        """Return when the schedulers know which try or pin runs here. A crash would drop the message."""
        self._sockets.ask(control.RUNS, self._location, try_name.encode())

    def tell_away(self) -> None:
        """Tell the schedulers that this executor has no sidecar."""
        self._sockets.tell(control.AWAY, self._location)

    def put_elsewhere(self, context: CallContext, key: str, value: bytes, kind: bytes) -> bool:
        """Let a scheduler store the answer of a try, and end the try. ``False`` if none can be asked."""
        scheduler = context.ids.scheduler or next(iter(self.schedulers), "")
        if scheduler:
            self._sockets.hand_back(scheduler, kind, context.ids.try_name.encode(), key.encode(), value)
            self.ledger.note_outcome(context.ids.try_name, RETURNED)
        return bool(scheduler)
