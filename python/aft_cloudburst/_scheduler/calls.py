"""A call as its scheduler keeps it, to place each of its tries with Cloudburst's own functions."""

import functools
import types
import uuid
from typing import Any, Dict, List, NamedTuple, Optional, Sequence, Set, Tuple

from .._protocol.history import EXECUTOR_DIED, History
from .._protocol.plan import BEGIN, RETRY, Handover, Note, Plan
from .._upstream.variants import Cloudburst
from .dag_rewrite import Shape, in_a_row
from .pins.placement import pin_elsewhere
from .presence import Presence
from .tries import Try

#: An endpoint, and what is sent to it.
Message = Tuple[str, bytes]


class Tools(NamedTuple):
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

    def placement(self, response: Any, call: Any, plan: Plan, last_sink: str) -> Placement:
        if not self.messages:
            return Placement(response)
        placed = Try(call, plan, self.locations, last_sink)
        placed.endpoint, placed.message = self.messages[-1]
        return Placement(response, placed, self.messages[:-1])


class SingleCall:
    """The call of a single function."""

    has_future = True
    has_continuation = False
    response_address = ""

    def __init__(self, tools: Tools, request: bytes, output_key: str, is_new_key: bool) -> None:
        self.tools = tools
        self._request = request
        self.call_id = self.output_key = output_key
        #: The key of the future, if no other call can write it.
        self.own_future = output_key if is_new_key else ""

    def place(self, plan: Plan) -> Placement:
        """Choose the executor of a try."""
        responses: List[bytes] = []
        socket = types.SimpleNamespace(recv=lambda: self._request, send=responses.append)
        recorder = _Recorder(self.tools.policy)
        self.tools.place(socket, recorder, recorder)
        response = self.tools.cloudburst.messages.GenericResponse.FromString(responses[0])
        return recorder.placement(response, self, plan._replace(try_name=uuid.uuid4().hex), "")

    def start_message(self, placed: Try, after: Sequence[str]) -> bytes:
        """Give the message that starts a try with these session tokens."""
        return placed.message + Note(placed.plan, after).encode()

    def bypass(self, placed: Try, dead: Set[str]) -> List[Message]:
        """Give no messages, since no other function waits for this one."""
        return []


class DagCall:
    """The call of a DAG."""

    def __init__(self, tools: Tools, request: Any, shape: Shape, call_id: str) -> None:
        self.tools = tools
        self._request = request
        self._shape = shape
        self.name: str = request.name
        self.call_id = call_id
        self.response_address: str = request.response_address
        self.has_continuation = bool(request.continuation.name)
        self.has_future = not (self.response_address or self.has_continuation)
        self.output_key: str = request.output_key or call_id
        #: The key of the future, if no other call can write it.
        self.own_future = call_id if self.has_future and self.output_key == call_id else ""

    def is_of(self, dags: Dict[str, Any], plan: Plan) -> bool:
        """Whether the registration that this call has used is among these."""
        # After a restart of the scheduler, only the plan knows anything of that registration.
        if plan.functions and set(plan.functions) != {
            function.name for function in self._shape.dag.functions
        }:
            return False
        return dags.get(self.name, (None,))[0] is self._shape.registered

    def place(self, plan: Plan) -> Placement:
        """Choose the executors of a try."""
        tools = self.tools
        request = self._request
        if plan.is_in_a_row:
            self._shape, plan = in_a_row(self._shape, plan)
        if plan.failures:
            plan = plan._replace(call_id=self.call_id, try_name=uuid.uuid4().hex)
        shape = self._shape
        request.client_id = shape.encoded_plan if plan is shape.plan else plan.encode()
        pin_elsewhere(tools.policy, tools.presence, shape.dag)
        recorder = _Recorder(tools.policy)
        dags = {request.name: (shape.dag, [shape.first_source])}
        schedule_id = self._schedule_id(plan)
        response = tools.place(request, recorder, dags, recorder, schedule_id)
        return recorder.placement(response, self, plan.named(schedule_id), shape.last_sink)

    def start_message(self, placed: Try, after: Sequence[str]) -> bytes:
        """Give the message that starts a try with these session tokens."""
        return placed.message + _first_handover(self.tools.cloudburst.messages.DagTrigger, *after)

    def bypass(self, placed: Try, dead: Set[str]) -> List[Message]:
        """Make the triggers by which the functions of dead executors would report a failure.

        Each function runs once in a try. So it takes either this trigger, or the real one.
        """
        first = self._shape.first_source
        lost = {name for name, location in placed.locations.items() if location in dead}
        links = [(link.source, link.sink) for link in self._shape.dag.connections if link.source in lost]
        if first in lost:
            links += [(BEGIN, source) for source in placed.plan.later_sources]
        elif not placed.is_started:
            links.append((BEGIN, first))
        failure = Handover(
            RETRY,
            text=f"{min(lost)}: its executor has died",
            history=History(causes={EXECUTOR_DIED: min(lost)} if placed.is_suspect else {}),
        )
        return [self._trigger(placed, *link, failure) for link in links if link[1] not in lost]

    def _trigger(self, placed: Try, source: str, target: str, handover: Handover) -> Message:
        cloudburst = self.tools.cloudburst
        trigger = cloudburst.messages.DagTrigger(
            id=self._schedule_id(placed.plan), source=source, target_function=target
        )
        handover.append_to(trigger)
        endpoint = cloudburst.utils.get_dag_trigger_address(placed.locations[target])
        return endpoint, trigger.SerializeToString()

    def _schedule_id(self, plan: Plan) -> str:
        # Executors match triggers by the schedule id, so each try needs its own.
        return f"{self.call_id}#{plan.try_name}" if plan.failures else self.call_id


@functools.lru_cache(maxsize=1)
def _first_handover(trigger_class: Any, *after: str) -> bytes:
    """Give the bytes that add the first handover to a serialized trigger."""
    trigger = trigger_class()
    trigger.arguments.values.add(body=Handover.at_start(after))
    encoded: bytes = trigger.SerializeToString()
    return encoded
