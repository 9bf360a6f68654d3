"""The scheduler's end of the connections to executors and other schedulers: the I/O around `Rules`."""

import contextlib
import itertools
import logging
import select
import threading
import time
from typing import Callable, Collection, Dict, Iterator, List, NamedTuple, Optional, Sequence, Set, Tuple

import zmq

from .._protocol import control
from .._protocol.call_context import CallContext
from .._protocol.client_pushers import ClientPushers
from .._protocol.future_keys import may_be_plain
from .._protocol.pushers import Pushers
from .._protocol.roll_call import Sighting
from .._protocol.session_tokens import HELD_S
from .._protocol.try_summary import digest_of
from .._protocol.wakeup import Wakeup
from .._upstream.ports import endpoints_of
from .claims import ClaimSender
from .probes import Probes
from .put_relay import Relay
from .referenced_keys import ReferencedKeys
from .roster import Roster
from .rules import Question, Rules
from .versions.needed import Replies

#: How often the thread looks at the clock while a value waits for an executor.
_TICK_S = 0.005
#: How often the thread looks for dead executors and other time-outs.
_CHECK_S = 0.2
#: A flood of messages must not hold up the tries that are due.
_READ_AT_ONCE = 1000
_log = logging.getLogger("aft_cloudburst")

#: Takes the socket of the sender and the frames after the kind. Gives the decision, if one is awaited.
_Handler = Callable[..., Optional[bytes]]


class MainLoopHooks(NamedTuple):
    """What the dispatcher's thread leaves to Cloudburst's main loop."""

    wake: Callable[[], None]
    #: Gets the request for the retry of a call from before this scheduler's start.
    adopt: Callable[[bytes, CallContext, bytes], None]
    #: Gets the key and the value of a future that an executor could not write.
    write_future: Callable[[str, bytes], None]
    #: Gets the executors whose connections may be broken.
    disconnect: Callable[[Collection[str]], None]
    #: Names the executors that Cloudburst's policy can choose.
    known_executors: Callable[[], Collection[str]]
    #: Gets the kind of an operator's question about calls, and its subject. `Dispatcher.answer` follows.
    ask: Callable[[bytes, Question, bytes], None]


class Dispatcher:
    """Has a thread of its own. No send waits, so neither it nor the main loop stalls for an executor."""

    def __init__(
        self,
        address: str,
        ip: str,
        rules: Rules,
        deadline_s: float,
        hooks: MainLoopHooks,
        probes: Probes,
    ) -> None:
        self._rules = rules
        self._probes = probes
        self._hooks = hooks
        self._socket = control.shared_context().socket(zmq.ROUTER)
        # A message to an executor that has ended must fail.
        self._socket.router_mandatory = 1
        self._socket.heartbeat_ivl = control.HEARTBEAT_MS
        self._socket.heartbeat_timeout = control.HEARTBEAT_TIMEOUT_MS
        self._socket.bind(address)
        self._wakeup = Wakeup()
        self._check_at = 0.0
        #: Guards the rules, and all fields below.
        self._lock = threading.Lock()
        self._pushers = Pushers()
        self._to_clients = ClientPushers(deadline_s)
        self._claims = ClaimSender(ip, rules.admission.reservations)
        self._relay = Relay(self._socket, rules.membership)
        self._roster = Roster(rules)
        self._referenced = ReferencedKeys()
        self._answers: List[Tuple[Question, bytes]] = []
        #: ``None`` until the scheduler knows which versions of deployed DAGs it needs.
        self._replies: Optional[Replies] = None
        self._are_replies_new = False
        self._handlers = self._make_handlers()

    def start(self) -> None:
        """Start the thread."""
        threading.Thread(target=self._run, name="aft dispatcher", daemon=True).start()

    @contextlib.contextmanager
    def rules(self) -> Iterator[Rules]:
        """Lock the rules, and afterwards send what they have decided."""
        with self._lock:
            yield self._rules
            outbox, self._rules.outbox = self._rules.outbox, []
            for endpoint, message in outbox:
                _push(self._pushers, endpoint, message)
            self._claims.send_changes()

    def respond(self, address: str, response: bytes) -> None:
        """Send a direct response."""
        with self._lock:
            _push(self._to_clients, address, response)

    def answer(self, question: Question, decision: bytes) -> None:
        """Answer a question on the scheduler's port."""
        with self._lock:
            self._answers.append((question, decision))
        self._wakeup.set()

    def put_eventually(self, key: str, value: bytes) -> None:
        """Give a future its value through the sidecar of any executor, unless it has one."""
        with self._lock:
            self._relay.add(key, value, is_awaited=False, kind=control.PUT_IF_MISSING)
        self._wakeup.set()

    def put(self, key: str, value: bytes, kind: bytes = control.PUT) -> int:
        """Commit a value through the sidecar of any executor, and return the timestamp."""
        with self._lock:
            job = self._relay.add(key, value, is_awaited=True, kind=kind)
        self._wakeup.set()
        return job.wait()

    def can_put(self) -> bool:
        """Whether an executor with a sidecar has reported."""
        with self._lock:
            return bool(self._rules.membership.present())

    def session(self, digests: Sequence[int]) -> List[str]:
        """Give the session tokens of all calls that have answered, and have written these keys."""
        with self._lock:
            return self._session(digests)

    def other_schedulers(self) -> List[str]:
        """Name the other schedulers that the executors know."""
        with self._lock:
            return self._claims.others()

    def set_replies(self, replies: Replies) -> None:
        """Answer the reports of executors with these needs. Those that it concerns hear of it now."""
        with self._lock:
            if replies == self._replies:
                return
            self._replies, self._are_replies_new = replies, True
        self._wakeup.set()

    def busy_executors(self) -> Set[str]:
        """Name the executors that are not known to be slow, but could keep a pin waiting."""
        with self._lock:
            return self._rules.rescue.working_executors()

    def _run(self) -> None:
        # ZeroMQ's own poller makes further system calls for each wait.
        poller = select.poll()
        poller.register(self._socket.getsockopt(zmq.FD), select.POLLIN)
        poller.register(self._wakeup.fd, select.POLLIN)
        admission = self._rules.admission
        while True:
            # A send can use up the signal of a message that has arrived.
            timeout_s = 0 if control.has_message(self._socket) else self._timeout_s()
            if self._wakeup.fd in dict(poller.poll(round(1000 * timeout_s))):
                self._wakeup.clear()
            version = admission.version
            try:
                self.handle_arrived()
                self._send_due()
            except Exception:
                _log.exception("cannot handle a message on the port %d", control.PORT)
            if self._rules.failures or (admission.waiting_calls and admission.version != version):
                self._hooks.wake()

    def _timeout_s(self) -> float:
        if self._relay.has_jobs():
            return _TICK_S
        return _CHECK_S if self._rules.barrier.is_open else HELD_S

    def handle_arrived(self) -> None:
        """In the thread: handle the messages that have arrived, and answer them."""
        # After a stall of this process, an executor whose report is still unread would count as dead.
        for sender, kind, *frames in itertools.islice(control.receive(self._socket), _READ_AT_ONCE):
            with self._lock:
                decision = self._handlers[kind](sender, *frames)
            if decision is not None:
                control.send(self._socket, sender, control.NOTED, frames[0], decision)

    def _send_due(self) -> None:
        with self.rules() as rules:
            if time.monotonic() >= self._check_at:
                self._check_at = time.monotonic() + _CHECK_S
                rules.check(self._may_be_connected, self._probes.is_reachable)
                self._probes.keep_only(rules.membership.unreported.locations())
                self._claims.repeat()
                self._referenced.expire()
                self._pushers.close_idle()
                self._to_clients.close_idle()
            if self._relay.has_jobs():
                self._relay.send_due()
            rules.start_due()
            self._send_roll_calls()
            while rules.sessions:
                question, tokens = rules.sessions.pop()
                control.send(self._socket, question.socket, control.NOTED, question.name, _frame(tokens))
            self._send_future_states()
            if self._are_replies_new:
                self._are_replies_new = False
                for process in rules.membership.processes():
                    self._send_needs(process.socket, process.location, process.deployed)
            while self._answers:
                question, decision = self._answers.pop()
                control.send(self._socket, question.socket, control.NOTED, question.name, decision)
            while rules.recalls:
                location, recall = rules.recalls.pop()
                socket = rules.membership.socket_of(location)
                if socket is not None:
                    control.send(self._socket, socket, control.RECALL, control.pack(recall))

    def _send_needs(self, socket: Optional[bytes], location: str, deployed: Collection[str]) -> None:
        replies = self._replies
        if socket is not None and replies is not None and (deployed or location in replies.orders):
            control.send(self._socket, socket, control.NEEDS, control.pack(replies.to(location)))

    def _send_future_states(self) -> None:
        due = self._rules.admission.future_waits.due
        while due:
            question, is_unfinished = due.pop()
            state = control.UNFINISHED if is_unfinished else _frame(self._session(()))
            control.send(self._socket, question.socket, control.NOTED, question.name, state)

    def _send_roll_calls(self) -> None:
        rescue = self._rules.rescue
        questions, rescue.roll_calls.questions = rescue.roll_calls.questions, []
        for socket, name, question in questions:
            control.send(self._socket, socket, control.ROLL_CALL, name, control.pack(question))
        if rescue.unreached:
            unreached, rescue.unreached = rescue.unreached, set()
            for location in unreached:
                self._pushers.disconnect(endpoints_of(location))
            self._hooks.disconnect(unreached)

    def _may_be_connected(self, socket: bytes) -> bool:
        # The last messages of a process must be handled before its death is.
        return control.is_connected(self._socket, socket) or control.has_message(self._socket)

    def _make_handlers(self) -> Dict[bytes, _Handler]:
        rules = self._rules
        relay = self._relay
        unpack = control.unpack
        return {
            control.AWAY: self._on_away,
            control.BLOCKED: lambda _, location: rules.note_blocked(location.decode()),
            control.BRANCH_STATUS: lambda _, name, status: rules.tries.note_branch_status(
                name.decode(), status
            ),
            control.CANCEL: lambda sender, name, subject: self._hooks.ask(
                control.CANCEL, Question(sender, name), subject
            ),
            control.CLAIMS: self._on_claims,
            control.COMMITTED: self._on_outcome,
            control.COMMITTING: lambda _, name, intent: rules.decide(
                name, control.Intent(*unpack(intent))
            ),
            control.DRAIN: self._on_drain,
            control.ENDED: lambda _, name: rules.end_try(name.decode()),
            control.FINISH: self._on_finish,
            control.MERGING: self._on_merge,
            control.NOT_STORED: lambda _, *frames: relay.answered(control.NOT_STORED, *frames),
            control.PRESENT: lambda sender, location, *_: rules.membership.refuse(
                location.decode(), "", sender
            ),
            control.PUT: lambda _, *frames: self._on_answer(control.PUT, *frames),
            control.PUT_IF_MISSING: lambda _, *frames: self._on_answer(control.PUT_IF_MISSING, *frames),
            control.REFERENCES: lambda _, location, keys: self._referenced.note(
                location.decode(), unpack(keys)
            ),
            control.REFUSED: lambda _, *frames: relay.answered(control.REFUSED, *frames),
            control.REPORT: self._on_report,
            control.RETRY_DAG: lambda _, *frames: self._on_retry(control.RETRY_DAG, *frames),
            control.RETRY_FUNCTION: lambda _, *frames: self._on_retry(control.RETRY_FUNCTION, *frames),
            control.RETURNED: lambda _, name: rules.take_back(name.decode()),
            control.RUNS: self._on_run,
            control.SIGHTINGS: lambda _, name, sightings: rules.rescue.roll_calls.note_answer(
                name, [Sighting(*one) for one in unpack(sightings)]
            ),
            control.STORED: lambda _, *frames: relay.answered(control.STORED, *frames),
            control.SUSPENDED: lambda _, name, keys: rules.suspend(name.decode(), unpack(keys)),
            control.TAKEN: lambda sender, name: relay.taken(name, sender, self._session_frame),
            control.WANTS_BRANCH_STATUS: lambda _, __, name: rules.tries.branch_status(
                name.decode()
            ).encode(),
            control.WANTS_CALLS: lambda sender, name, subject: self._hooks.ask(
                control.WANTS_CALLS, Question(sender, name), subject
            ),
            control.WANTS_EXECUTORS: lambda *_: self._executors_frame(),
            control.WANTS_FUTURE: lambda sender, name, key, waits: rules.admission.future_waits.ask(
                Question(sender, name), key.decode(), bool(waits)
            ),
            control.WANTS_FUTURES: lambda _, __, query: control.pack(
                rules.admission.futures.coming(*unpack(query))
            ),
            control.WANTS_REFERENCES: lambda _, __, ip: control.pack(
                self._referenced.of_node(ip.decode())
            ),
            control.WANTS_SCHEDULERS: lambda *_: control.pack(self._claims.others()),
            control.WANTS_SESSION: lambda sender, name, digests: rules.ask_for_session(
                Question(sender, name), unpack(digests)
            ),
        }

    def _session(self, digests: Sequence[int]) -> List[str]:
        barrier = self._rules.barrier
        return barrier.tokens_after(barrier.writers_of(digests))

    def _session_frame(self, key: str) -> bytes:
        return _frame(self._session([digest_of(key)]))

    def _executors_frame(self) -> bytes:
        states = self._roster.states(
            lambda socket: control.is_connected(self._socket, socket), self._hooks.known_executors()
        )
        return control.pack(states)

    def _on_drain(self, _sender: bytes, _name: bytes, ip: bytes) -> bytes:
        self._rules.membership.drain(ip.decode())
        return self._executors_frame()

    def _on_finish(self, _sender: bytes, _name: bytes) -> bytes:
        self._rules.admission.close_for(control.CLOSED_S)
        self._hooks.wake()
        return control.pack(self._roster.unfinished_calls() + self._relay.has_jobs())

    def _on_claims(self, _sender: bytes, scheduler: bytes, claims: bytes) -> None:
        # Executors may know this scheduler under a second address.
        if scheduler != self._claims.name:
            self._rules.admission.note_claims(scheduler, dict(control.unpack(claims)))

    def _on_outcome(
        self, _sender: bytes, name: bytes, token: bytes, ended_try: bytes = b""
    ) -> Optional[bytes]:
        was_announced = self._rules.note_outcome(name, token, ended_try.decode())
        return None if was_announced else b""

    def _on_merge(self, _sender: bytes, _name: bytes, try_name: bytes, status: bytes) -> bytes:
        self._rules.tries.note_branch_status(try_name.decode(), status)
        return b""

    def _on_run(self, _sender: bytes, _name: bytes, location: bytes, try_name: bytes) -> bytes:
        self._rules.note_running(location.decode(), try_name.decode())
        return b""

    def _on_away(self, sender: bytes, location: bytes, *marks_of_earlier_release: bytes) -> None:
        if marks_of_earlier_release:
            self._rules.membership.refuse(location.decode(), "", sender)
        else:
            self._rules.membership.note_away(location.decode())

    def _on_report(self, sender: bytes, frame: bytes) -> None:
        # The report of a later release may have further fields.
        report = control.Report(*control.unpack(frame)[: len(control.Report._fields)])
        if report.release != control.RELEASE:
            if not report.is_committer:
                self._rules.membership.refuse(report.location, report.release, sender)
            return
        self._claims.meet(report.schedulers)
        self._roster.note_report(report)
        if self._rules.note_report(report, sender):
            control.send(self._socket, sender, control.DISMISSED)
        if not report.is_committer:
            self._send_needs(sender, report.location, report.deployed)

    def _on_answer(self, kind: bytes, try_name: bytes, key: bytes, value: bytes) -> None:
        """Take the answer of a try whose executor has no sidecar, or whose sidecar has no store."""
        if self._rules.tries.is_abandoned(try_name.decode()):
            return
        # Nothing else writes such a key, so the answer need not wait for a sidecar.
        if may_be_plain(key.decode()):
            self._hooks.write_future(key.decode(), value)
        else:
            self._relay.add(key.decode(), value, is_awaited=False, kind=kind)
        self._rules.end_try(try_name.decode())

    def _on_retry(self, kind: bytes, encoded: bytes, call: bytes) -> None:
        asked = CallContext.decode(encoded.decode())
        if asked is None:
            raise ValueError("start all executors and schedulers with the same release")
        unknown = self._rules.hand_back(asked)
        if unknown is not None:
            self._hooks.adopt(kind, unknown, call)


def _push(pushers: Pushers, endpoint: str, message: bytes) -> None:
    try:
        pushers.get(endpoint).send(message, zmq.DONTWAIT)
    except zmq.ZMQError as error:
        _log.error("cannot send to %r: %s", endpoint, error)


def _frame(tokens: Sequence[str]) -> bytes:
    return " ".join(tokens).encode()
