"""Places the calls that the rules admit, and answers those that they give up."""

import logging
import math
import time
from typing import Any, Collection, NamedTuple, Optional, Sequence

from .._protocol import wire
from .._protocol.call_context import CallContext
from .._protocol.call_errors import CallError
from .._upstream.variants import Cloudburst, error_tuple
from .dispatcher import Dispatcher
from .future_writer import FutureWriter
from .rules import Rules

#: The main loop serves its sockets after this many placements or errors.
_AT_ONCE = 64
#: How often the duplicates are looked at, and how often the log tells of a full backlog.
_DUPLICATES_S, _FULL_S = 0.2, 10.0
_NO_EXECUTOR = "the scheduler has refused the call, because no executor can take it"
_FULL = (
    "%d calls with %d MiB wait in this scheduler, so new callers wait until some have run; "
    "the limits are --backlog-calls %d and --backlog-mib %d"
)
_log = logging.getLogger("aft_cloudburst")


class _Due(NamedTuple):
    call: Any
    avoided: Sequence[Collection[str]]


class Placer:
    """Only Cloudburst's main loop uses this object."""

    def __init__(
        self, cloudburst: Cloudburst, dispatcher: Dispatcher, rules: Rules, futures: FutureWriter
    ) -> None:
        self._cloudburst = cloudburst
        self._dispatcher = dispatcher
        #: Without the dispatcher's lock, only single values may be read here.
        self._rules = rules
        self._futures = futures
        self._duplicates_at = 0.0
        self._full_logged_at = -math.inf

    def enter(self, call: Any) -> Any:
        """Take a call that its caller still waits for. Gives Cloudburst's refusal, or ``None``."""
        with self._dispatcher.rules() as rules:
            rules.admission.enter(call)
        for _ in range(_AT_ONCE):
            due = self._take_next()
            if due is None:
                break
            refusal = self._place(due, may_refuse=due.call is call)
            if due.call is call:
                return refusal
        return None

    def accept(self, call: Any) -> None:
        """Take a call that can no longer be refused: a continuation, or a retry."""
        with self._dispatcher.rules() as rules:
            rules.admission.enter(call)

    def work(self) -> float:
        """Do what is due, and return the time at which more is due without a further event."""
        admission = self._rules.admission
        if not (admission.waiting_calls or self._rules.failures):
            return math.inf
        if time.monotonic() >= self._duplicates_at:
            self._duplicates_at = time.monotonic() + _DUPLICATES_S
            with self._dispatcher.rules() as rules:
                rules.admission.release_duplicates(rules.membership.silent)
        for _ in range(_AT_ONCE):
            if self._rules.failures:
                self._fail(*self._rules.failures.popleft())
                continue
            due = self._take_next()
            if due is None:
                with self._dispatcher.rules():
                    return admission.next_pause_ends()
            self._place(due, may_refuse=False)
        return 0.0

    def takes_calls(self) -> bool:
        """Whether the backlog has room, and no operator waits for the last call."""
        admission = self._rules.admission
        if not admission.is_open():
            return False
        if not admission.is_full:
            return True
        if time.monotonic() >= self._full_logged_at + _FULL_S:
            self._full_logged_at = time.monotonic()
            limits = admission.limits
            _log.warning(
                _FULL,
                admission.waiting_calls,
                admission.waiting_size >> 20,
                limits.calls,
                limits.size >> 20,
            )
        return False

    def send_error(self, call: Any, call_id: str, label: str, context: CallContext, why: str) -> None:
        """Answer a call, or Cloudburst's request for one, with the error tuple."""
        _log.error("%s has failed, and the caller gets an error: %s", label, why)
        error = error_tuple(self._cloudburst, context, why)
        if call.response_address:
            note = wire.Note(text=call_id).SerializeToString()
            self._dispatcher.respond(call.response_address, error + note)
        else:
            self._futures.write(call.output_key or call_id, error)

    def _take_next(self) -> Optional[_Due]:
        with self._dispatcher.rules() as rules:
            call = rules.admission.take_next()
            return None if call is None else _Due(call, rules.avoided_by(call))

    def _place(self, due: _Due, may_refuse: bool) -> Any:
        """Start a try. The lock is free while Cloudburst chooses executors, since a pin takes long."""
        call = due.call
        context = call.context
        if self._rules.has_isolation and not context.needs_commit_permission:
            context = context._replace(needs_commit_permission=True)
        placement: Optional[Any] = None
        obstacle = call.obstacle()
        try:
            placement = None if obstacle else call.place(context, due.avoided)
        except Exception as error:
            # Cloudburst's main loop would end, and all waiting calls with it.
            _log.exception("%s cannot be placed", call.label(context))
            obstacle = f"Cloudburst's scheduler cannot place the call: {error!r}"
        with self._dispatcher.rules() as rules:
            if placement is None:
                rules.give_up(call, context, obstacle)
            elif placement.placed is not None:
                rules.place(placement.placed, placement.schedules)
            elif may_refuse and placement.response is not None:
                call.error = CallError(_NO_EXECUTOR)
                rules.end_call(call)
                return placement.response
            else:
                rules.retry_unplaced(call, placement.detail)
        return None

    def _fail(self, call: Any, context: CallContext, why: str) -> None:
        self.send_error(call, call.call_id, call.label(context), context, why)
        with self._dispatcher.rules() as rules:
            rules.end_call(call)
