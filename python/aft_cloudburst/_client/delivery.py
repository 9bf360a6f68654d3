"""Brings one command to its end, through restarts and at several schedulers. There is no I/O here.

A command is repeated if it has provably had no effect, or if a second run does no harm. Otherwise its
caller is told that it may have taken effect.
"""

import logging
import math
import os
import random
import time
from typing import Any, Sequence, Union

from . import errors, messages
from .limits import Limit
from .messages import FAILED, PENDING, UNKNOWN, Command, CommandReply
from .rules import kind_of, rules_of
from .steps import Address, Ask, Connect, Link, Lost, Pause, Steps

_TICKET_BYTES = 16
#: A scheduler replies within about a second. This time doubles whenever a request has outlasted it.
_SILENCE_S = 3.0
#: A command that cannot be repeated waits this long, because its scheduler may only be paused.
_SILENCE_MAX_S = 30.0
_PAUSE_MIN_S, _PAUSE_MAX_S = 0.01, 0.5
#: A stopping scheduler refuses commands for longer than this before it closes its connections.
_ACCEPTANCE_S = 0.25
#: The store accepts the id of a write for longer than this.
_ID_LIFETIME_S = 15.0
#: A pending command is asked for its state at most this often.
_POLL_S = 0.02
_WARNING_INTERVAL_S = 10.0
#: The scheduler has looked for an earlier commit of the ``client_id`` before it reports these faults.
_CHECKED_FAULTS = messages.RAISED, messages.CONFLICT, messages.ID_REUSED
_DAG_CALLS = "invoke", "call_dag"
_log = logging.getLogger("aft_cloudburst")


class Schedulers:
    """The schedulers of one client, which uses one of them until that fails."""

    def __init__(self, addresses: Sequence[Address]) -> None:
        self.addresses = addresses
        self.current = addresses[0]
        self._warned_at = -math.inf

    def deliver(self, command: Any, limit: Limit, subject: str = "") -> Steps[Any]:
        """Give the last reply: DONE, FAILED without any effect, or UNKNOWN to ``future``.

        ``subject`` begins the text of each error.
        """
        return _Delivery(self, command, limit, subject).run()

    def leave(self, failed: Address) -> None:
        """Turn to the next scheduler, unless another operation has done so."""
        if self.current == failed:
            self.current = self.addresses[(self.addresses.index(failed) + 1) % len(self.addresses)]

    def warn(self, cause: str) -> None:
        if time.monotonic() - self._warned_at >= _WARNING_INTERVAL_S:
            self._warned_at = time.monotonic()
            _log.warning("waiting for a scheduler: %s", cause)


class _Retry(Exception):
    """Ends an attempt after which another one is safe."""


class _Delivery:
    """The attempts of one command. Each call pays for a generator, so the usual course enters few."""

    #: That of the current attempt.
    _link: Link
    _silence_s = _SILENCE_S
    #: Why the command has not ended.
    _cause = ""
    #: The command has effects, and the end of an attempt is unknown.
    _is_in_doubt = False
    #: The scheduler of such an attempt has only been silent, and so may still run it.
    _may_still_run = False
    #: The current attempt has a connection on which it can send the command.
    _has_reached_scheduler = False
    _call_id = ""

    def __init__(self, schedulers: Schedulers, command: Any, limit: Limit, subject: str) -> None:
        self._schedulers = schedulers
        self._command = command
        self._limit = limit
        self._subject = subject
        self._kind = kind_of(command)
        self._rules = rules_of(self._kind)
        self._is_repeatable = self._rules.is_repeatable

    def run(self) -> Steps[Any]:
        began = time.monotonic()
        pause_s = _PAUSE_MIN_S
        while True:
            address = self._schedulers.current
            try:
                return (yield from self._attempt(address))
            except _Retry:
                pass
            # A client whose timeout is shorter than any silence must leave a dead scheduler, too.
            if self._limit.left_s() or not self._has_reached_scheduler:
                self._schedulers.leave(address)
            if self._limit.left_s():
                if time.monotonic() - began >= _SILENCE_S:
                    self._schedulers.warn(self._cause)
                # The jitter keeps the clients of a restarted scheduler from arriving at once.
                yield Pause(min(self._limit.left_s(), random.uniform(pause_s / 2, pause_s)))
                pause_s = min(2 * pause_s, _PAUSE_MAX_S)
            if not self._limit.left_s():
                raise self._timeout()

    def _attempt(self, address: Address) -> Steps[Any]:
        self._has_reached_scheduler = False
        if not self._take_link(address, (yield self._connection_to(address))):
            raise _Retry
        # A command with effects would be in doubt at a dead or stopping scheduler.
        if self._rules.doubt and time.monotonic() - self._link.accepted_at > _ACCEPTANCE_S:
            yield from self._ping()
        if self._kind in _DAG_CALLS:
            self._prepare_call()
        # Only the same id keeps a repeated write from taking effect twice.
        elif self._kind == "write" and not self._is_in_doubt:
            self._command.write.id = yield from self._take_id()
        self._has_reached_scheduler = True
        if self._rules.has_ticket:
            self._command.ticket = os.urandom(_TICKET_BYTES)
        sent_at = time.monotonic()
        reply = yield from self._ask(self._command)
        if isinstance(reply, Lost):
            if not reply.was_sent:
                raise _Retry
        elif _is_refused_for_now(reply):
            raise self._retry_because(reply.text)
        elif self._kind in _DAG_CALLS:
            self._link.accepted_at = sent_at
        if isinstance(reply, Lost) or reply.state == PENDING:
            reply = yield from self._follow(reply, sent_at)
        self._check_end(reply)
        if self._kind == "invoke" and reply.result.HasField("fault"):
            yield from self._check_fault(reply.result.fault)
        return reply

    def _prepare_call(self) -> None:
        call = getattr(self._command, self._kind)
        self._is_repeatable = self._link.deduplicates and bool(call.client_id)
        if self._is_in_doubt and not self._is_repeatable:
            raise self._unknown("the next scheduler does not deduplicate calls")
        # The error of the copy whose future the caller gets must end the earlier copies, too.
        if self._is_repeatable and self._kind == "call_dag":
            call.submission = call.submission or os.urandom(_TICKET_BYTES)
            call.is_repeated = self._is_in_doubt

    def _ping(self) -> Steps[None]:
        sent_at = time.monotonic()
        reply = yield from self._ask_aside(_command_of("ping"))
        self._link.accepted_at = sent_at
        self._link.deduplicates = reply.deduplicates

    def _take_id(self) -> Steps[str]:
        link = self._link
        spare = link.next_id
        link.next_id = None
        if spare and time.monotonic() - link.next_id_at < _ID_LIFETIME_S:
            return spare
        reply = yield from self._ask_aside(_command_of("new_id", os.urandom(_TICKET_BYTES)))
        return str(reply.next_id)

    def _ask_aside(self, question: Any) -> Steps[Any]:
        """Run a command without effects in front of the caller's one."""
        reply = yield from self._ask(question)
        while not isinstance(reply, Lost) and reply.state == PENDING:
            self._cause = reply.text or "the store does not respond"
            reply = yield from self._ask(_command_of("follow", question.ticket))
        if isinstance(reply, Lost) or reply.state == UNKNOWN:
            raise _Retry
        if _is_refused_for_now(reply):
            raise self._retry_because(reply.text)
        if reply.state == FAILED and self._is_in_doubt:
            raise self._unknown(reply.text)
        if reply.state == FAILED:
            raise errors.of_refusal(reply, self._subject)
        return reply

    def _follow(self, reply: Any, asked_at: float) -> Steps[Any]:
        """Ask for the state of the command until it has ended."""
        while isinstance(reply, Lost) or reply.state == PENDING:
            if isinstance(reply, Lost):
                reply = yield from self._recover(reply)
                continue
            self._limit.note_progress()
            self._call_id = reply.call_id or self._call_id
            self._cause = reply.text or "the request has not ended"
            # Most commands are held by the scheduler, which replies as soon as they have ended.
            pause_s = min(asked_at + _POLL_S - time.monotonic(), self._limit.left_s())
            if pause_s > 0:
                yield Pause(pause_s)
            if not self._limit.left_s():
                raise self._abandon()
            asked_at = time.monotonic()
            follows = self._rules.has_ticket and self._kind != "future"
            request = _command_of("follow", self._command.ticket) if follows else self._command
            reply = yield from self._ask(request)
        return reply

    def _recover(self, lost: Lost) -> Steps[Any]:
        """Give the command's state if only its connection has failed, and not its scheduler."""
        is_silent = lost.cause is None
        # A repetition is quicker than a second wait for a silent scheduler.
        should_ask = bool(self._rules.doubt) and not (is_silent and self._is_repeatable)
        cause = self._cause
        address = self._link.address
        may_ask = should_ask and self._limit.left_s()
        if may_ask and self._take_link(address, (yield self._connection_to(address))):
            reply = yield from self._ask(_command_of("follow", self._command.ticket))
            if not isinstance(reply, Lost):
                return reply
        self._cause = cause
        self._may_still_run = self._may_still_run or is_silent
        raise self._abandon()

    def _abandon(self) -> Exception:
        """End an attempt whose outcome is unknown."""
        self._is_in_doubt = bool(self._rules.doubt)
        if self._is_repeatable or not self._limit.left_s():
            return _Retry()
        return self._unknown(self._cause)

    def _check_end(self, reply: Any) -> None:
        """Raise unless the end of an attempt is that of the command."""
        state = reply.state
        if state == UNKNOWN and self._kind != "future":
            self._cause = f"the scheduler {self._link.address.host} has restarted"
            raise self._abandon()
        if reply.next_id:
            self._link.next_id = reply.next_id
            self._link.next_id_at = time.monotonic()
        if state == FAILED:
            self._check_refusal(reply)

    def _check_refusal(self, reply: Any) -> None:
        if reply.fault.kind == messages.UNAVAILABLE:
            raise self._retry_because(reply.text)
        if reply.fault.kind == messages.IN_DOUBT:
            self._cause = reply.text
            raise self._abandon()
        # A refusal speaks only for its own attempt.
        if self._is_in_doubt:
            raise self._unknown(f"its repetition was refused: {reply.text}")

    def _check_fault(self, fault: Any) -> Steps[None]:
        """Raise unless the error of a direct call is the caller's answer."""
        # The DAG that was called has taken effect, and so nothing is in doubt.
        if fault.is_continuation or fault.kind == messages.RESULT_LOST:
            return
        if fault.kind == messages.UNAVAILABLE and (yield from self._is_stopping()):
            raise self._retry_because(fault.text)
        if fault.kind == messages.IN_DOUBT and self._is_repeatable and (yield from self._is_stopping()):
            self._cause = fault.text
            raise self._abandon()
        is_checked = fault.kind in _CHECKED_FAULTS and not self._may_still_run
        if self._is_in_doubt and not is_checked:
            raise self._unknown(f"its repetition has failed: {fault.text}")

    def _is_stopping(self) -> Steps[bool]:
        """Otherwise the call has failed at the scheduler's deadline, as a repetition would, too."""
        try:
            yield from self._ping()
        except _Retry:
            return True
        return False

    def _connection_to(self, address: Address) -> Connect:
        return Connect(address, min(self._silence_s, self._limit.left_s()))

    def _take_link(self, address: Address, link: Union[Link, Lost]) -> bool:
        if isinstance(link, Lost):
            self._note_loss(address, link)
            return False
        self._link = link
        return True

    def _ask(self, request: Any) -> Steps[Any]:
        """Give the ``CommandReply``, or ``Lost``."""
        address = self._link.address
        is_wrapped = address.port != messages.COMMANDS_PORT
        body = (messages.Registration(command=request) if is_wrapped else request).SerializeToString()
        is_own = request is self._command or request.ticket == self._command.ticket != b""
        is_patient = is_own and not self._is_repeatable
        silence_s = _SILENCE_MAX_S if is_patient else self._silence_s
        answer = yield Ask(body, self._limit.left_s(), silence_s)
        if isinstance(answer, Lost):
            self._link.accepted_at = -math.inf
            self._note_loss(address, answer)
            return answer
        reply = CommandReply.FromString(answer)
        if reply.state == messages.NONE:
            why = "the scheduler is Cloudburst's own, or of an older aft; start that of this release"
            raise errors.ForeignScheduler(self._subject + why)
        return reply

    def _note_loss(self, address: Address, lost: Lost) -> None:
        is_silent = lost.cause is None
        # The end of the caller's own time is no news about the scheduler.
        is_late = is_silent and not self._limit.left_s()
        if is_late and self._cause:
            return
        self._cause = f"the scheduler {address.host} does not answer on port {address.port}"
        # A healthy scheduler holds its first reply for a second, which may be all of that time.
        if is_late and self._has_reached_scheduler:
            self._cause = f"the request has not ended, or {self._cause}"
        elif is_silent:
            self._silence_s = min(2 * self._silence_s, _SILENCE_MAX_S)
        else:
            self._cause += f" ({lost.cause})"

    def _retry_because(self, cause: str) -> _Retry:
        self._link.accepted_at = -math.inf
        self._cause = cause
        return _Retry()

    def _timeout(self) -> errors.Error:
        text = f"{self._subject}after {self._limit.seconds:g} s, {self._cause}"
        if self._is_in_doubt:
            return self._with_call(errors.Timeout(self._with_doubt(text)))
        if self._rules.doubt:
            return errors.Unavailable(f"{text}; nothing has taken effect")
        return errors.Timeout(text)

    def _unknown(self, cause: str) -> errors.Error:
        return self._with_call(errors.OutcomeUnknown(self._with_doubt(self._subject + cause)))

    def _with_doubt(self, text: str) -> str:
        return text if text.endswith("may have taken effect") else f"{text}; {self._rules.doubt}"

    def _with_call(self, error: errors.Error) -> errors.Error:
        error.call_id = self._call_id or None
        return error


def _is_refused_for_now(reply: Any) -> bool:
    return bool(reply.state == FAILED and reply.fault.kind == messages.UNAVAILABLE)


def _command_of(kind: str, ticket: bytes = b"") -> Any:
    """Make a command whose message has no fields."""
    command = Command(ticket=ticket or None)
    getattr(command, kind).SetInParent()
    return command
