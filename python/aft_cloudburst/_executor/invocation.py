"""One function in one try, as an executor gets it. A single function is a DAG of one."""

import functools
import logging
from typing import Any, List, NamedTuple, Sequence

from .._protocol import wire
from .._protocol.call_context import BEGIN, CallContext, Note, addressee_key
from .._protocol.future_keys import is_generated
from .._protocol.releases import RELEASE, mismatch
from .._protocol.retry_policy import label_of
from .answers import Answer
from .ledger import SINK

_NO_CONTEXT = CallContext(refusal="start the scheduler with `python -m aft_cloudburst scheduler`, too")
_CAUSAL = "transactions replace causal consistency; use the consistency NORMAL"
_log = logging.getLogger("aft_cloudburst")


class Origin(NamedTuple):
    """The message that has brought a function to its executor."""

    #: A ``DagSchedule``, or a ``FunctionCall`` with its note.
    message: bytes
    #: For a single function: the executor's port for such calls.
    endpoint: str = ""


class Invocation(NamedTuple):
    """A function with what it needs to send its result."""

    schedule: Any
    context: CallContext
    schedulers: Sequence[str]
    #: Empty unless the function is a single one.
    single: Origin = Origin(b"")

    @staticmethod
    def of_schedule(schedule: Any, schedulers: Sequence[str]) -> "Invocation":
        """Take a function of a DAG."""
        context = CallContext.decode(schedule.client_id) or _NO_CONTEXT
        return Invocation(schedule, _checked(context).named(schedule.id), schedulers)

    @staticmethod
    def of_single(messages: Any, origin: Origin, note: Note, schedulers: Sequence[str]) -> "Invocation":
        """Make a DAG with a future of the call of a single function."""
        call = messages.FunctionCall.FromString(origin.message)
        schedule = messages.DagSchedule(
            id=call.response_key,
            target_function=call.name,
            triggers=[BEGIN],
            locations=note.addressees,
            start_time=note.placed_at,
        )
        schedule.dag.name = call.name
        schedule.arguments[call.name].CopyFrom(call.arguments)
        context = _checked(note.context).named(call.response_key)
        if call.consistency != messages.NORMAL:
            context = context._replace(refusal=_CAUSAL)
        return Invocation(schedule, context, schedulers, origin)

    @staticmethod
    def of(messages: Any, origin: Origin, schedulers: Sequence[str]) -> "Invocation":
        """Undo `origin`."""
        if origin.endpoint:
            return Invocation.of_single(messages, origin, Note.of(origin.message), schedulers)
        return Invocation.of_schedule(messages.DagSchedule.FromString(origin.message), schedulers)

    def origin(self) -> Origin:
        """Give what the committer needs to end the try after a failure."""
        return self.single if self.is_single else Origin(self.schedule.SerializeToString())

    @property
    def is_single(self) -> bool:
        return bool(self.single.endpoint)

    def followers(self) -> List[str]:
        """List the functions that take this one's result. The last sink has none."""
        name = self.schedule.target_function
        return [link.sink for link in self.schedule.dag.connections if link.source == name]

    def ledger_name(self) -> str:
        """Give the function's name in the ledger."""
        return self.schedule.target_function if self.followers() else SINK

    def is_for_earlier_process(self, location: str, incarnation: str) -> bool:
        """Whether the try was sent to an executor that has exited. Its scheduler has moved it then."""
        addressee: str = self.schedule.locations.get(addressee_key(location), incarnation)
        return addressee != incarnation

    @property
    def call_id(self) -> str:
        """The schedule id of the first try."""
        return self.context.ids.call_id or self.schedule.id

    @property
    def label(self) -> str:
        """The name of the try in the logs."""
        return label_of(self.context, self.call_id, self.schedule.dag.name, self.schedule.output_key)

    @property
    def output_key(self) -> str:
        """The key of the caller's future."""
        return self.schedule.output_key or self.call_id

    @property
    def has_future(self) -> bool:
        """Whether the result belongs under the output key, and not into a message."""
        return not (self.schedule.continuation.name or self.schedule.response_address)

    @property
    def has_chosen_key(self) -> bool:
        """Whether the result belongs under a key that other calls may use, too."""
        if self.is_single:
            return not is_generated(self.call_id)
        return self.has_future and self.output_key != self.call_id

    @property
    def may_have_result(self) -> bool:
        """Whether a value under the output key may be the result of a commit that is in doubt."""
        # A refused call has not asked for its id.
        return self.context.retry.is_in_doubt or bool(
            self.context.ids.fingerprint and self.context.refusal
        )

    def answer(self, endpoint: str, message: bytes) -> Answer:
        """Make the message that ends this try."""
        return Answer(self.context.ids.try_name, self.call_id, endpoint, message)

    def response(self, result: bytes) -> Answer:
        """Make a direct response. It names the call in a field that Cloudburst's own client skips."""
        note = wire.Note(text=self.call_id).SerializeToString()
        return self.answer(self.schedule.response_address, result + note)


def _checked(context: CallContext) -> CallContext:
    """Refuse the call of a scheduler that has another release of the adapter."""
    ids = context.ids
    if ids.release == RELEASE or not ids.scheduler:
        return context
    # That scheduler would not understand the request for a retry, nor grant an answer.
    return context.with_ids(scheduler="")._replace(refusal=_refusal_of(ids.scheduler, ids.release))


@functools.lru_cache(maxsize=100)
def _refusal_of(scheduler: str, release: str) -> str:
    """Give the error for the callers, and log it once."""
    why = mismatch(f"the scheduler {scheduler}", release, "executor")
    _log.error("this executor refuses calls, because %s", why)
    return why
