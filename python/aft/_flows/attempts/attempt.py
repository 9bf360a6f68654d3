"""An attempt as its client knows it. It decides when the beginning and the writes go to the sidecar.

Writes wait in a buffer. The beginning goes with the first read, and the writes go with the commit. A
write goes at once if a limit might refuse it, if a read needs it, or if the sidecar should see that the
attempt is alive.

Reads are repeatable. So after the first read, a value that was read or that waits needs no request.

The flows that read, write and end an attempt are functions of the modules beside this one.
"""

from __future__ import annotations

import functools
import threading
import time
from collections.abc import Callable, Collection, Sequence
from typing import TypeVar

from aft import _telemetry
from aft._flows.attempts import chain_step
from aft._flows.attempts.attempt_options import OF_BLOCK, AttemptOptions
from aft._flows.attempts.chain_step import ChainStep
from aft._flows.attempts.committing import Commit
from aft._flows.attempts.nested import Callbacks, NestedCalls
from aft._flows.attempts.phases import COMMITTED, RUNNING, Phase
from aft._flows.attempts.precedence import Use
from aft._flows.attempts.read_cache import ReadCache
from aft._flows.attempts.write_buffer import WriteBuffer
from aft._flows.base import dead_letters, outcomes, retries
from aft._flows.base.session import Session
from aft._flows.base.settings import Settings, session_for
from aft._flows.base.steps import Step
from aft._process import NOTED_PID, pid
from aft._protocol.encoding import (
    AGE_MS,
    ATTEMPT,
    BEGIN,
    FRESH,
    ISOLATIONS,
    ONCE,
    TRACEPARENT,
    TRIES,
    Encoded,
    field,
    get_many_step,
    joined,
    varint,
)
from aft._protocol.flow import Answer, Flow, Poll, Reply, Request
from aft._protocol.replies import error_of, values_of
from aft._protocol.sidecar import SILENCE_MAX_S, Sidecar, is_guarded
from aft._wire import v1_pb2 as v1
from aft.errors import (
    AftError,
    AlreadyCommitted,
    InvalidRequest,
    SidecarAway,
    SidecarUnavailable,
    TransactionAborted,
    quoted,
)
from aft.policy import Level, strongest_named
from aft.tokens import Token, commits_of, session_of

T = TypeVar("T")

BUSY_PAUSE_S = Poll(0.0005)
"""Pause between two looks whether another thread or task has sent the beginning or the buffer."""


class Attempt:
    """The state of an attempt, and its requests. Threads and tasks may share it."""

    # Defaults of the class cost nothing, and each transaction makes an object.

    id = ""
    """The transaction id in use. Empty until the attempt has begun, or `tell_id` has chosen one."""
    name = ""
    """The attempt id. Empty until the attempt has begun."""
    node = ""
    traceparent = ""
    chain: ChainStep | None = None
    """The attempt as a function of a chain. ``None`` in a plain transaction."""
    nested: NestedCalls | None = None
    """The calls that have joined the attempt, from the first one on."""
    callbacks: Callbacks | None = None
    keeps_open = False
    """Whether a failure ends only this run of a function, so that its tokens serve another run."""
    phase = Phase.RUNNING
    once: v1.Once | None = None
    """Names the work, if the caller or an earlier try has chosen the id."""
    after: Sequence[bytes] = ()
    """The commits that the beginning names, beside those of the client."""
    waits_until: float | None = None
    """A beginning waits for a sidecar that restarts until this time."""
    replay: Reply | None = None
    """The reply which said that the id has taken effect in another attempt."""
    _has_waited = False
    send_at_s = float("inf")
    """From this time on, each get and put makes a request."""
    name_field = b""
    """Names the attempt in a request."""
    once_field = b""
    """`once`, as the beginning has sent it."""
    is_fresh = False
    """Whether the attempt sees all commits that were acknowledged before its beginning."""
    _in_each_request = b""
    """Fields that each request of the attempt has."""
    sessions: tuple[Token, ...] = ()
    """The sessions that the attempt reads."""
    known_level = Level.READ_ATOMIC
    """The level that tokens or steps have given the attempt. The sidecar knows it, so it is not sent."""
    commit: Commit | None = None
    """The commit, once it may have been sent."""
    objection: AftError | None = None
    """Why the failure or the abort of the function does not stand."""

    def __init__(
        self,
        settings: Settings,
        sidecar: Sidecar,
        isolation: Level | None,
        options: AttemptOptions = OF_BLOCK,
        after: tuple[Token, ...] = (),
    ) -> None:
        self.options = options
        self.settings = settings
        self.sidecar = sidecar
        #: The level that the requests name. With ``None``, the sidecar's default applies.
        self.isolation = isolation
        self.pid = NOTED_PID[0] or pid()
        self._entered_s = time.monotonic()
        self.writes = WriteBuffer()
        self.reads = ReadCache()
        #: Held by the request that carries the beginning or the buffer. Never waited for.
        self.sending = threading.Lock()
        if after:
            self.sessions = (Token.merge(after),)
            self.after = commits_of(after)

    @property
    def is_running(self) -> bool:
        """Whether the attempt takes reads and writes."""
        return self.phase is RUNNING

    @property
    def first(self) -> str:
        """In a later function of a chain: the attempt id of the first function. Otherwise empty."""
        return "" if self.chain is None else self.chain.first

    @property
    def function(self) -> Step | None:
        """The function of a chain that the attempt runs. ``None`` in a plain transaction."""
        return None if self.chain is None else self.chain.function

    @property
    def is_of_this_process(self) -> bool:
        """Whether this process may continue the attempt. A process forked from this one may not."""
        return self.pid == pid()

    def tell_id(self) -> str:
        """Give the transaction id. If the attempt has not begun, it will begin under this id or fail."""
        if not self.id:
            self.once = self.once or v1.Once(id=self.sidecar.take_id(), is_generated=True)
            self.id = self.once.id
        return self.id

    def can_begin_later(self) -> bool:
        """Whether the beginning may wait: the sidecar is known, and would accept the isolation."""
        limits = self.sidecar.limits
        return limits is not None and (self.isolation is None or self.isolation <= limits.isolation)

    def note_tries(self, tries: int) -> None:
        """Tell the sidecar how often the work has failed: its advice depends on that."""
        self._in_each_request += TRIES + varint(tries)

    def read_fresh_from_now(self) -> None:
        """Let the further reads of an attempt that others have begun be fresh."""
        if not self._in_each_request.endswith(FRESH):
            self._in_each_request += FRESH
        if self.name:
            self.note_name(self.name)
        self.reads.forget_missing()

    def begin(self, keys: Sequence[str] = (), wait_s: float = 0.0, fence: bytes = b"") -> Flow[None]:
        """Begin now, unless that has happened. Take the step ``fence``, and read ``keys`` ahead."""
        steps = [fence] if fence else []
        reply = yield from self.send([*steps, get_many_step(keys)] if keys else steps, wait_s=wait_s)
        if keys:
            self.reads.note_read_ahead(values_of(reply.results[-1]))

    def note_nested(self, keys: Collection[str], kind: Use, relies_on_sum: bool = False) -> None:
        """Keep the attempt from committing if no order of its nested calls explains this use of keys."""
        calls = self.nested
        if calls is not None and (error := calls.note_use(keys, kind, relies_on_sum)) is not None:
            self.writes.doubtful[calls] = error

    def send(
        self,
        steps: list[bytes],
        with_buffer: bool = False,
        end: bytes = b"",
        wait_s: float = 0.0,
        longer_s: float = 0.0,
        seals: bool = False,
    ) -> Flow[Reply]:
        """Send fields that do not commit. They take along what has to go before them.

        A beginning waits up to ``wait_s`` for a duplicate. The answer may take ``longer_s`` more.
        """
        is_exclusive = not self.name or (with_buffer and bool(self.writes.waiting))
        if is_exclusive and not self.sending.acquire(False):
            yield from self.wait_for_sender()
        try:
            writes = len(self.writes.waiting) if is_exclusive and with_buffer else 0
            if writes:
                steps = self.writes.step(writes) + steps
            if self.name and not steps:
                return Reply()
            request = joined([self.address(wait_s), *steps, end, self._side_commits(seals)])
            return (yield from self.await_reply(request, writes, wait_s + longer_s))
        finally:
            if is_exclusive:
                self.sending.release()

    def _side_commits(self, seals: bool) -> bytes:
        autonomous = None if self.chain is None else self.chain.commits
        if autonomous is None or not (seals or autonomous.concern_reads):
            return b""
        # A beginning names the whole session anyway.
        return autonomous.field() if self.name else b""

    def await_reply(
        self, request: Encoded, writes: int, wait_s: float, first: Answer | None = None
    ) -> Flow[Reply]:
        """Send a request with some writes of the buffer. ``first`` is its answer if it was sent."""
        while True:
            answer, first = first, None
            try:
                if isinstance(answer, BaseException):
                    raise answer
                reply: Reply = answer or (yield request, self.settings.deadline_s + wait_s)
                if not (reply.HasField("error") or reply.replayed):
                    break
                raise self.failure_in(reply)
            except BaseException as error:
                is_answered = isinstance(error, AftError) and not isinstance(error, SidecarUnavailable)
                if writes and self.name and not is_answered:
                    # The writes may still arrive, and after later ones.
                    self.writes.doubtful[object()] = error
                pause_s = self.pause_for_restart(error)
            yield pause_s
        self.log_warnings(reply)
        begins, told_id = not self.name, "" if self.name else self.id
        self.note_reply(reply, writes)
        if (told_id and told_id != self.id) or (begins and self.phase is Phase.ABORTED):
            yield from self.abort_quietly(None)
            raise TransactionAborted("the transaction was aborted while it began", told_id or self.id)
        return reply

    def pause_for_restart(self, error: BaseException) -> float:
        """Give the pause before a beginning is sent to the next sidecar. Raises any other error."""
        if isinstance(error, SidecarUnavailable) and self.id:
            error.id = self.id
        if self.name or self.waits_until is None:
            raise error
        wait_s = retries.restart_pause_s(self.settings, error, self.waits_until, self._has_waited)
        self._has_waited = True
        return wait_s

    def failure_in(self, reply: Reply) -> AftError:
        """Make the error for a reply with a failure or a replay."""
        if not reply.replayed or reply.error.code == "ID_REUSED":
            return self.error_of(reply, reply.id or self.id or (self.once.id if self.once else None))
        dead_letters.note_replay(self.once.id if self.once else reply.id)
        self.id, self.replay = reply.id or self.id, None if reply.HasField("error") else reply
        return outcomes.already_committed(self.settings, reply, self.id)

    def error_of(self, reply: Reply, id: str | None) -> AftError:  # noqa: A002
        """Make the error for the failure in a reply."""
        is_named = self.function is not None and self.function.is_named
        return error_of(reply, id, self.name or None, is_named)

    def log_warnings(self, reply: Reply) -> None:
        """Log the sidecar's warnings."""
        for warning in reply.warnings:
            _telemetry.report_warning(self.id or reply.id, warning.reason, warning.detail, warning.key)

    def function_field(self) -> v1.Function | None:
        """Give the field that names the attempt's step, if it is one."""
        return None if self.function is None else self.function.message()

    def wait_for_sender(self) -> Flow[None]:
        """Acquire `sending`, which another thread or task holds."""
        until = time.monotonic() + self.settings.outcome_s
        while not self.sending.acquire(False):
            if time.monotonic() > until:
                raise SidecarAway("another request of the transaction got no answer", self.id or None)
            yield BUSY_PAUSE_S

    def address(self, wait_s: float = 0.0) -> bytes:
        """Give the fields with which a request names the attempt, or begins it."""
        if not self.name:
            return self.beginning(wait_s)
        fields = self.name_field + ISOLATIONS[self.isolation]
        if self.traceparent:
            fields += field(TRACEPARENT, self.traceparent.encode())
        return fields

    def beginning(self, wait_s: float) -> bytes:
        """Give the fields that begin the attempt. It waits up to ``wait_s`` for a duplicate."""
        fields = (_waiting_begin(int(wait_s * 1000)) if wait_s else BEGIN) + ISOLATIONS[self.isolation]
        fields += self._in_each_request + FRESH if self.is_fresh else self._in_each_request
        # The attempt reads the values that were alive when its block began.
        if age_ms := int((time.monotonic() - self._entered_s) * 1000):
            fields += AGE_MS + varint(min(age_ms, 0xFFFFFFFF))
        if self.once is not None:
            self.once_field = field(ONCE, self.once.SerializeToString())
            fields += self.once_field
        if self.traceparent:
            fields += field(TRACEPARENT, self.traceparent.encode())
        function = None if self.chain is None else self.chain.function
        if function is not None and function.name:
            fields += Request(function=function.message()).SerializeToString()
        if self.after:
            after = session_for(self.settings, self.after)
            return fields + Request(after=after).SerializeToString()
        return fields + self.settings.session.fields(self.options.stays and self.sidecar.is_local)

    def note_name(self, name: str) -> None:
        """Take the attempt id."""
        self.name_field = field(ATTEMPT, name.encode()) + self._in_each_request
        self.name = name

    def note_reply(self, reply: Reply, sent_writes: int = 0) -> None:
        """Take the successful reply to a request that has carried the first writes of the buffer."""
        if sent_writes:
            self.writes.note_sent(sent_writes)
        if not self.name:
            self.id, self.node = reply.id, reply.node
            # Without the name of its node, the attempt id is the same on all ways.
            self.note_name(reply.attempt.partition("@")[0])
        elif self.reads.has_missing:
            self.reads.forget_missing()
        self.note_request()

    def note_request(self) -> None:
        """Note that the sidecar has seen the attempt alive."""
        limits = self.sidecar.limits
        self.send_at_s = time.monotonic() + (SILENCE_MAX_S if limits is None else limits.silence_s)

    def abort_quietly(self, error: BaseException | None) -> Flow[None]:
        """End the attempt after an error, and raise nothing."""
        # Only the process that began the attempt may end it.
        if self.is_of_this_process:
            if self.phase in (RUNNING, Phase.RETURNED):
                self.phase = Phase.ABORTED
            yield from outcomes.abort_quietly(
                self.name, self.id, error, self.keeps_open, self.function_field()
            )

    def check_running(self) -> None:
        """Raise unless the attempt takes reads and writes in this process."""
        if self.phase is not RUNNING:
            if self.phase is Phase.RETURNED:
                why = "the function has returned before its calls: await each call inside of it"
                late = self.writes.doubtful[object()] = InvalidRequest(why, self.id)
                raise late
            raise InvalidRequest(f"the transaction {self.phase.value}; it is over here", self.id)
        if self.pid != NOTED_PID[0]:
            raise InvalidRequest(
                "the transaction belongs to the process that began it, and this process was forked from "
                "that one: begin a transaction here, or hand on a token at the end of a step",
                self.id,
            )

    def lock(self, make: Callable[[], T]) -> T:
        """Give the lock by which the calls that write take turns. ``make`` makes one for the caller."""
        self.check_running()
        # Most attempts need none. Threads and tasks have different ones, and `setdefault` is atomic.
        locks = vars(self).setdefault("_locks", {})
        lock: T = locks.get(make) or locks.setdefault(make, make())
        return lock

    def name_level(self, level: Level | None) -> None:
        """Name a level in the further requests, unless they name a stronger one."""
        self.isolation = strongest_named(self.isolation, level)

    def raise_level(self, level: Level | None) -> None:
        """Let the attempt commit with at least this level, and never with less than it has."""
        # A name would replace the default, which checks more than update-atomic does.
        keeps_default = self.isolation is None and not self.sidecar.lacks_levels
        if not keeps_default or level is Level.SERIALIZABLE:
            self.name_level(level)
        elif level is Level.UPDATE_ATOMIC:
            # The operator, or another function of the chain, may have chosen read-atomic.
            self.writes.needs_guards = True
            self.note_level(level)

    def note_level(self, level: Level) -> None:
        """Note that the attempt has at least this level, whatever its requests name."""
        self.known_level = max(self.known_level, level)

    @property
    def relies_on_reads(self) -> bool:
        """Whether the attempt is known to run above read-atomic, as it does by default."""
        if self.known_level > Level.READ_ATOMIC:
            return True
        return is_guarded(self.isolation, self.sidecar)

    def note_autonomous(self, session: Session, commit: bytes | None, checked_key: str) -> None:
        """Let a step see what a call in its context has committed or checked apart."""
        chain = self.chain
        if chain is None or chain.function is None or chain.commits is None or not self.is_running:
            return
        # Fresh reads can keep branches from agreeing. Only a plan cures that, by running serially.
        needs_fresh_reads = chain.function.call > 0
        has_failed_check = session is self.settings.session and checked_key and not commit
        if has_failed_check and not chain.commits.note_check(checked_key):
            needs_fresh_reads = True
        if needs_fresh_reads:
            self.read_fresh_from_now()

    def note_call(self) -> object:
        """Refuse to commit until `note_return`: a write that waits for its turn belongs to the work."""
        call = object()
        self.writes.doubtful[call] = None
        return call

    def note_return(self, call: object) -> None:
        """Note that a call of `note_call` has ended."""
        del self.writes.doubtful[call]

    @property
    def has_committed(self) -> bool:
        """Whether the transaction id has taken effect."""
        return self.phase is COMMITTED

    def give_up(self) -> None:
        """End the attempt of a function that has failed, so that a task of it begins nothing later."""
        if self.phase is RUNNING and not self.name:
            self.phase = Phase.ABORTED

    @property
    def token(self) -> Token:
        """The token for the next function, or the session after a commit."""
        if self.phase is Phase.HANDED_ON:
            return chain_step.token_to_hand_on(self)
        if self.phase is COMMITTED:
            own = session_of(b"" if self.commit is None else self.commit.token)
            return Token.merge((*self.sessions, own)) if self.sessions else own
        if self.phase is Phase.ABORTED and self.keeps_open:
            why = "this step has failed or was aborted, so there is nothing to hand on"
            raise InvalidRequest(why, self.id)
        if self.phase is RUNNING:
            why = "still runs here: take its token after the `with` block"
        else:
            why = f"{self.phase.value}, so there is nothing to hand on"
        raise InvalidRequest(f"the transaction {why}", self.id)

    def once_in_use(self) -> v1.Once:
        """Name the work by the id in use, which may be a successor of the chosen one."""
        once = self.once or v1.Once()
        return v1.Once(
            id=self.id,
            operation=once.operation,
            fingerprint=once.fingerprint,
            remember_ms=once.remember_ms,
        )

    def doubts(self) -> tuple[BaseException | None, ...]:
        """List the error of each write and nested call that has failed, or ``None`` while it runs."""
        calls = () if self.nested is None else self.nested.doubtful.values()
        return (*self.writes.doubtful.values(), *calls)

    def check_writes(self) -> None:
        """Raise if a write or a nested call has failed or is still in progress."""
        for error in self.doubts():
            if isinstance(error, AlreadyCommitted) and error.id == self.id:
                raise error
        if self.nested is not None and self.nested.interleaving is not None:
            raise self.nested.interleaving
        for error in self.writes.doubtful.values():
            why = error.message if isinstance(error, AftError) else error and quoted(error)
            why = why or "the write has not ended"
            raise InvalidRequest(
                f"a write failed, so the transaction cannot commit the others: {why}", self.id
            )
        for error in () if self.nested is None else self.nested.doubtful.values():
            why = f"failed after a write ({quoted(error)})" if error else "still runs"
            raise InvalidRequest(f"a nested call {why}, so the transaction cannot commit", self.id)


@functools.lru_cache(16)
def _waiting_begin(wait_ms: int) -> bytes:
    return Request(begin=v1.Begin(wait_ms=wait_ms)).SerializeToString()
