"""Cloudburst's two kinds of call. Each places its tries with Cloudburst's own function."""

import functools
import time
import types
import uuid
from typing import Any, Collection, Dict, List, NamedTuple, Optional, Sequence, Tuple

from .._protocol.call_context import CallContext, Handover, Note
from .._protocol.future_keys import is_generated
from .._protocol.retry_policy import label_of
from .._upstream.variants import Cloudburst
from .admission.call import Call
from .dag_rewrite import RewrittenDag, serial
from .tries import Message, Step, Try
from .whereabouts.cuts import Cuts


class PlacementContext(NamedTuple):
    """What a placement needs. All calls share it."""

    cloudburst: Cloudburst
    #: Cloudburst's own functions.
    call_dag: Any
    call_function: Any
    #: The ``SidecarAwarePolicy``, and the main loop's own table of DAGs.
    policy: Any
    dags: Dict[str, Any]
    cuts: Cuts


class Placement(NamedTuple):
    """A try of which nothing is sent yet."""

    #: Cloudburst's response to the caller. ``None`` if the call must not be refused.
    response: Any
    #: ``None`` if Cloudburst has found no executors.
    placed: Optional[Try] = None
    schedules: Sequence[Message] = ()
    #: What is known of the cause if there are no executors.
    detail: str = ""


class _Recorder:
    """Stands in for Cloudburst's sockets and its policy, and notes the messages and the executors."""

    def __init__(self, shared: PlacementContext, call: Call, avoided: Sequence[Collection[str]]) -> None:
        self._policy = shared.policy
        self._cuts = shared.cuts
        self._call = call
        self._avoided = avoided
        self._endpoint = ""
        self.messages: List[Message] = []
        #: The executor of each function. A single function has the empty name.
        self.locations: Dict[str, str] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._policy, name)

    def pick_executor(self, references: Any, name: Optional[str] = None, *more: Any) -> Any:
        avoided = self._avoided
        if self._cuts:
            avoided = [self._cuts.unfit(self._call.replicas(), self.locations.values()), *avoided]
        executor = self._policy.pick_avoiding(avoided, references, name, *more)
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


class SingleCall(Call):
    """The call of a single function. Its id is the key of its future."""

    has_future = True

    def __init__(
        self, shared: PlacementContext, request: bytes, name: str, key: str, context: CallContext
    ) -> None:
        super().__init__(key, f"function {name}", context, key, len(request))
        self._shared = shared
        self._request = request
        self._name = name

    @property
    def own_future(self) -> str:
        """The key of the future, if no other call can write it."""
        return self.output_key if is_generated(self.output_key) else ""

    def label(self, context: CallContext) -> str:
        """Name a try for the logs."""
        return label_of(context, self.call_id, self._name)

    def replicas(self) -> Sequence[Collection[str]]:
        return [self._shared.policy.replicas_of(None)]

    def awaited_executors(self) -> Collection[str]:
        awaited: Collection[str] = self._shared.policy.awaited
        return awaited

    def must_wait_for_executor(self) -> bool:
        return bool(self._shared.policy.are_all_taken())

    def obstacle(self) -> str:
        """Give no reason why the call cannot run any more, since it needs no DAG."""
        return ""

    def place(self, context: CallContext, avoided: Sequence[Collection[str]]) -> Placement:
        """Choose the executor of a try."""
        responses: List[bytes] = []
        socket = types.SimpleNamespace(recv=lambda: self._request, send=responses.append)
        recorder = _Recorder(self._shared, self, avoided)
        self._shared.call_function(socket, recorder, recorder)
        response = self._shared.cloudburst.messages.GenericResponse.FromString(responses[0])
        return recorder.placement(response, self, context.with_ids(try_name=uuid.uuid4().hex), "")

    def start_message(self, placed: Try, after: Sequence[str]) -> bytes:
        """Give the message that starts a try with these session tokens."""
        note = Note(placed.context, after, dict(_addressees(placed)), time.time())
        return placed.message + note.encode()

    def addressed(self, placed: Try, schedules: Sequence[Message]) -> Sequence[Message]:
        """Give no schedules, since the first message has all that the executor needs."""
        return schedules

    def steps(self, placed: Try) -> Dict[str, Step]:
        """Give the only function of a try."""
        return {"": Step(placed.sink_location)}


class DagCall(Call):
    """The call of a DAG."""

    #: Whether executors may know the id of the call as that of another schedule.
    is_id_used = False

    def __init__(
        self,
        shared: PlacementContext,
        request: Any,
        dag: RewrittenDag,
        call_id: str,
        context: CallContext,
    ) -> None:
        # A parsed message takes several times the memory.
        self._request: bytes = request.SerializeToString()
        super().__init__(call_id, dag.group, context, request.output_key or call_id, len(self._request))
        self._shared = shared
        self._dag = dag
        self.response_address = request.response_address
        self.has_continuation = bool(request.continuation.name)
        if request.client_id:
            self.client_id = request.client_id

    @property
    def has_future(self) -> bool:
        """Whether the result belongs under the output key, and not into a message."""
        return not (self.response_address or self.has_continuation)

    @property
    def own_future(self) -> str:
        """The key of the future, if no other call can write it."""
        return self.call_id if self.has_future and self.output_key == self.call_id else ""

    def label(self, context: CallContext) -> str:
        """Name a try for the logs."""
        return label_of(context, self.call_id, self._dag.dag.name, self.output_key)

    def replicas(self) -> Sequence[Collection[str]]:
        return [self._shared.policy.replicas_of(name) for name in self.pinned_functions()]

    def possible_executors(self) -> Sequence[Collection[str]]:
        return [self._shared.policy.possible_executors(function) for function in self._dag.dag.functions]

    def pinned_functions(self) -> List[str]:
        return [function.name for function in self._dag.dag.functions]

    def obstacle(self) -> str:
        """Say why the call cannot run any more. A new DAG of its name may take other arguments."""
        dag = self._dag.dag
        # After a restart of the scheduler, only the context knows anything of the call's registration.
        ran = self.context.shape.functions
        has_same_functions = not ran or set(ran) == {function.name for function in dag.functions}
        if has_same_functions and self._shared.dags.get(dag.name, (None,))[0] is self._dag.registered:
            return ""
        return f"the DAG {dag.name!r} was deleted before the call had ended"

    def place(self, context: CallContext, avoided: Sequence[Collection[str]]) -> Placement:
        """Choose the executors of a try."""
        shared = self._shared
        dag = self._dag
        if context.retry.is_serial:
            dag, context = serial(dag, context)
        if self.is_id_used:
            context = context.with_ids(call_id=self.call_id, try_name=uuid.uuid4().hex).with_shape(
                functions=()
            )
        self.is_id_used = True
        request = shared.cloudburst.messages.DagCall.FromString(self._request)
        request.client_id = dag.encoded_context if context is dag.context else context.encode()
        self.add_missing_pins()
        recorder = _Recorder(shared, self, avoided)
        schedule_id = self._schedule_id(context)
        dags = {request.name: (dag.dag, [dag.first_source])}
        response = shared.call_dag(request, recorder, dags, recorder, schedule_id)
        return recorder.placement(response, self, context.named(schedule_id), dag.last_sink)

    def start_message(self, placed: Try, after: Sequence[str]) -> bytes:
        """Give the message that starts a try with these session tokens."""
        return placed.message + _first_handover(self._shared.cloudburst.messages.DagTrigger, *after)

    def addressed(self, placed: Try, schedules: Sequence[Message]) -> Sequence[Message]:
        """Name the process of each executor in the schedules, so that no later one runs the try."""
        added = _as_locations(self._shared.cloudburst.messages.DagSchedule, _addressees(placed))
        return [(endpoint, schedule + added) for endpoint, schedule in schedules]

    def steps(self, placed: Try) -> Dict[str, Step]:
        """Give the functions of a try."""
        dag = serial(self._dag, placed.context)[0] if placed.context.retry.is_serial else self._dag
        return {
            name: Step(
                location,
                [link.source for link in dag.dag.connections if link.sink == name],
                [dag.first_source] if name in placed.context.shape.later_sources else [],
            )
            for name, location in placed.locations.items()
        }

    def add_missing_pins(self) -> None:
        self._shared.policy.pin_elsewhere(self._dag.dag)

    def _schedule_id(self, context: CallContext) -> str:
        # Executors match triggers by the schedule id, so each try needs its own.
        return f"{self.call_id}#{context.ids.try_name}" if context.ids.call_id else self.call_id


def _addressees(placed: Try) -> Tuple[Tuple[str, str], ...]:
    return tuple([process.addressee for process in placed.processes.values() if process])


@functools.lru_cache(maxsize=1024)
def _as_locations(schedule_class: Any, addressees: Tuple[Tuple[str, str], ...]) -> bytes:
    """Give the bytes that add entries to the locations of a serialized schedule."""
    encoded: bytes = schedule_class(locations=dict(addressees)).SerializeToString()
    return encoded


@functools.lru_cache(maxsize=1)
def _first_handover(trigger_class: Any, *after: str) -> bytes:
    """Give the bytes that add the first handover to a serialized trigger."""
    trigger = trigger_class()
    trigger.arguments.values.add(body=Handover.at_start(after))
    encoded: bytes = trigger.SerializeToString()
    return encoded
