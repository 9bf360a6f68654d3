"""A call as its scheduler keeps it, to place each of its tries with Cloudburst's own functions."""

import functools
import types
import uuid
from typing import Any, Dict, List, NamedTuple, Optional, Sequence, Set, Tuple

from .._protocol.call_context import BEGIN, RETRY, CallContext, Handover, Note
from .._protocol.try_summary import EXECUTOR_DIED, TrySummary
from .._upstream.variants import Cloudburst
from .dag_rewrite import RewrittenDag, serial
from .pins.placement import pin_elsewhere
from .presence import Presence
from .tries import Try

#: An endpoint, and what is sent to it.
Message = Tuple[str, bytes]


class PlacementContext(NamedTuple):
    """What a placement needs."""

    cloudburst: Cloudburst
    #: Cloudburst's own ``call_dag`` or ``call_function``.
    place: Any
    policy: Any
    pushers: Any
    presence: Presence


class Placement(NamedTuple):
    """A try of which nothing is sent yet."""

    #: Cloudburst's response to the caller.
    response: Any
    #: ``None`` if Cloudburst has found no executors.
    placed: Optional[Try] = None
    schedules: Sequence[Message] = ()


class _Recorder:
    """Stands in for Cloudburst's sockets and its policy, and notes the messages and the executors."""

    def __init__(self, policy: Any) -> None:
        self._policy = policy
        self._endpoint = ""
        self.messages: List[Message] = []
        #: The executor of each function. A single function has the empty name.
        self.locations: Dict[str, str] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._policy, name)

    def pick_executor(self, references: Any, name: Optional[str] = None, *more: Any) -> Any:
        executor = self._policy.pick_executor(references, name, *more)
        if executor is not None:
            self.locations[name or ""] = "{}:{}".format(*executor)
        return executor

    def get(self, endpoint: str) -> "_Recorder":
        self._endpoint = endpoint
        return self

    def send(self, message: bytes) -> None:
        self.messages.append((self._endpoint, message))

    def placement(self, response: Any, call: Any, context: CallContext, last_sink: str) -> Placement:
        if not self.messages:
            return Placement(response)
        placed = Try(call, context, self.locations, last_sink)
        placed.endpoint, placed.message = self.messages[-1]
        return Placement(response, placed, self.messages[:-1])


class SingleCall:
    """The call of a single function."""

    has_future = True
    has_continuation = False
    response_address = ""

    def __init__(
        self, placement_context: PlacementContext, request: bytes, output_key: str, is_new_key: bool
    ) -> None:
        self.placement_context = placement_context
        self._request = request
        self.call_id = self.output_key = output_key
        #: The key of the future, if no other call can write it.
        self.own_future = output_key if is_new_key else ""

    def place(self, context: CallContext) -> Placement:
        """Choose the executor of a try."""
        responses: List[bytes] = []
        socket = types.SimpleNamespace(recv=lambda: self._request, send=responses.append)
        recorder = _Recorder(self.placement_context.policy)
        self.placement_context.place(socket, recorder, recorder)
        response = self.placement_context.cloudburst.messages.GenericResponse.FromString(responses[0])
        return recorder.placement(response, self, context._replace(try_name=uuid.uuid4().hex), "")

    def start_message(self, placed: Try, after: Sequence[str]) -> bytes:
        """Give the message that starts a try with these session tokens."""
        return placed.message + Note(placed.context, after).encode()

    def bypass(self, placed: Try, dead: Set[str]) -> List[Message]:
        """Give no messages, since no other function waits for this one."""
        return []


class DagCall:
    """The call of a DAG."""

    def __init__(
        self, placement_context: PlacementContext, request: Any, rewritten: RewrittenDag, call_id: str
    ) -> None:
        self.placement_context = placement_context
        self._request = request
        self._rewritten = rewritten
        self.name: str = request.name
        self.call_id = call_id
        self.response_address: str = request.response_address
        self.has_continuation = bool(request.continuation.name)
        self.has_future = not (self.response_address or self.has_continuation)
        self.output_key: str = request.output_key or call_id
        #: The key of the future, if no other call can write it.
        self.own_future = call_id if self.has_future and self.output_key == call_id else ""

    def is_of(self, dags: Dict[str, Any], context: CallContext) -> bool:
        """Whether the registration that this call has used is among these."""
        # After a restart of the scheduler, only the context knows anything of that registration.
        if context.functions and set(context.functions) != {
            function.name for function in self._rewritten.dag.functions
        }:
            return False
        return dags.get(self.name, (None,))[0] is self._rewritten.registered

    def place(self, context: CallContext) -> Placement:
        """Choose the executors of a try."""
        placement_context = self.placement_context
        request = self._request
        if context.is_serial:
            self._rewritten, context = serial(self._rewritten, context)
        if context.failures:
            context = context._replace(call_id=self.call_id, try_name=uuid.uuid4().hex)
        rewritten = self._rewritten
        request.client_id = (
            rewritten.encoded_context if context is rewritten.context else context.encode()
        )
        pin_elsewhere(placement_context.policy, placement_context.presence, rewritten.dag)
        recorder = _Recorder(placement_context.policy)
        dags = {request.name: (rewritten.dag, [rewritten.first_source])}
        schedule_id = self._schedule_id(context)
        response = placement_context.place(request, recorder, dags, recorder, schedule_id)
        return recorder.placement(response, self, context.named(schedule_id), rewritten.last_sink)

    def start_message(self, placed: Try, after: Sequence[str]) -> bytes:
        """Give the message that starts a try with these session tokens."""
        return placed.message + _first_handover(
            self.placement_context.cloudburst.messages.DagTrigger, *after
        )

    def bypass(self, placed: Try, dead: Set[str]) -> List[Message]:
        """Make the triggers by which the functions of dead executors would report a failure.

        Each function runs once in a try. So it takes either this trigger, or the real one.
        """
        first = self._rewritten.first_source
        lost = {name for name, location in placed.locations.items() if location in dead}
        links = [
            (link.source, link.sink) for link in self._rewritten.dag.connections if link.source in lost
        ]
        if first in lost:
            links += [(BEGIN, source) for source in placed.context.later_sources]
        elif not placed.is_started:
            links.append((BEGIN, first))
        failure = Handover(
            RETRY,
            text=f"{min(lost)}: its executor has died",
            summary=TrySummary(causes={EXECUTOR_DIED: min(lost)} if placed.is_suspect else {}),
        )
        return [self._trigger(placed, *link, failure) for link in links if link[1] not in lost]

    def _trigger(self, placed: Try, source: str, target: str, handover: Handover) -> Message:
        cloudburst = self.placement_context.cloudburst
        trigger = cloudburst.messages.DagTrigger(
            id=self._schedule_id(placed.context), source=source, target_function=target
        )
        handover.append_to(trigger)
        endpoint = cloudburst.utils.get_dag_trigger_address(placed.locations[target])
        return endpoint, trigger.SerializeToString()

    def _schedule_id(self, context: CallContext) -> str:
        # Executors match triggers by the schedule id, so each try needs its own.
        return f"{self.call_id}#{context.try_name}" if context.failures else self.call_id


@functools.lru_cache(maxsize=1)
def _first_handover(trigger_class: Any, *after: str) -> bytes:
    """Give the bytes that add the first handover to a serialized trigger."""
    trigger = trigger_class()
    trigger.arguments.values.add(body=Handover.at_start(after))
    encoded: bytes = trigger.SerializeToString()
    return encoded
