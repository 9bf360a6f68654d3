"""The scheduler: gives each call a plan, and each DAG one first source and one last sink."""

import functools
import hashlib
import types
from argparse import Namespace
from typing import Any, Dict, List, NamedTuple, Optional, Tuple

from . import _futures
from ._client import PUT_OBJECT, STORED_AT
from ._dispatcher import Dispatcher, Start
from ._errors import Refused
from ._link import PORT
from ._placement import avoiding, pin_elsewhere
from ._plan import Handover, Note, Plan, transaction_id
from ._repairs import repair_policy
from ._replicas import change_scheduler
from ._session import encode
from ._store import Store
from ._variants import Cloudburst


def serve(cloudburst: Cloudburst, store: Store, conf: Any, options: Namespace) -> None:
    """Run Cloudburst's scheduler."""
    repair_policy()
    server, own = cloudburst.server, conf["scheduler"]
    dispatcher = Dispatcher(cloudburst.utils.BIND_ADDR_TEMPLATE % PORT, options.deadline)
    calls = _Calls(cloudburst, dispatcher, conf["ip"], options)
    server.call_dag, server.call_function = calls.call_dag, calls.call_function
    change_scheduler(server, cloudburst.messages, store)
    policy = server.DefaultCloudburstSchedulerPolicy
    server.DefaultCloudburstSchedulerPolicy = lambda *given, **named: avoiding(
        policy(*given, **named), dispatcher.presence
    )
    server.scheduler(conf["ip"], conf["mgmt_ip"], own["routing_address"], own["policy"])


class _Shape(NamedTuple):
    """A DAG as the executors run it."""

    registered: Any
    dag: Any
    first_source: str
    plan: Plan
    encoded_plan: str


class _Outbox:
    """Stands in for Cloudburst's sockets, and holds back the last message, which starts the call."""

    def __init__(self, pushers: Any) -> None:
        self._pushers = pushers
        self._endpoint = ""
        self.first = b""
        self.last: Optional[Tuple[str, bytes]] = None

    def get(self, endpoint: str) -> "_Outbox":
        self._endpoint = endpoint
        return self

    def send(self, message: bytes) -> None:
        if self.last is not None:
            self._pushers.get(self.last[0]).send(self.last[1])
        self.first = self.first or message
        self.last = self._endpoint, message


class _Calls:
    """Wraps Cloudburst's two functions that place calls."""

    def __init__(
        self, cloudburst: Cloudburst, dispatcher: Dispatcher, ip: str, options: Namespace
    ) -> None:
        self._messages, self._trigger_class = cloudburst.messages, cloudburst.messages.DagTrigger
        self._call_dag, self._call_function = cloudburst.server.call_dag, cloudburst.server.call_function
        self._dispatcher = dispatcher
        self._ip = ip
        self._ids_name_calls = options.client_id != "client"
        self._future_lifetime_s: Optional[float] = options.future_lifetime
        self._shapes: Dict[str, _Shape] = {}

    def call_function(self, socket: Any, pushers: Any, policy: Any) -> None:
        request = socket.recv()
        call = self._messages.FunctionCall.FromString(request)
        if call.name == PUT_OBJECT:
            socket.send(self._put_object(call).SerializeToString())
            return
        if not call.response_key:
            named = self._messages.FunctionCall(response_key=_futures.new_key(self._future_lifetime_s))
            request += named.SerializeToString()
        plan, outbox = Note.of(request).plan._replace(scheduler=self._ip), _Outbox(pushers)
        responses: List[bytes] = []
        self._call_function(
            types.SimpleNamespace(recv=lambda: request, send=responses.append), outbox, policy
        )
        if outbox.last is not None:
            endpoint, message = outbox.last
            start = Start(endpoint, lambda after: message + Note(plan, after).encode())
            self._dispatcher.start(start, plan.pause_s, pushers)
        socket.send(responses[0])

    def call_dag(
        self,
        call: Any,
        pushers: Any,
        dags: Dict[str, Any],
        policy: Any,
        request_id: Optional[str] = None,
    ) -> Any:
        shape = self._shape(call.name, dags)
        plan = Plan.decode(call.client_id) if call.client_id else None
        if plan is None:
            plan = self._first_plan(call, shape.plan)
            # Without an output key, the id of a call is the key of its future.
            lifetime_s = None if call.response_address else self._future_lifetime_s
            request_id = request_id or _futures.new_key(lifetime_s)
            if plan.fingerprint and not self._dispatcher.has_room_for(plan.transaction_id):
                return self._messages.GenericResponse(error=self._messages.EXECUTION_ERROR)
        else:
            # Executors match triggers by the schedule id, so each try needs its own.
            request_id = f"{plan.call_id}#{plan.failures}"
        call.client_id = shape.encoded_plan if plan is shape.plan else plan.encode()
        # A refusal travels through each function to the sink, which answers the caller.
        call.consistency = self._messages.NORMAL
        pin_elsewhere(policy, self._dispatcher.presence, shape.dag)
        outbox = _Outbox(pushers)
        response = self._call_dag(
            call, outbox, {call.name: (shape.dag, [shape.first_source])}, policy, request_id
        )
        if outbox.last is not None:
            endpoint, trigger = outbox.last
            start = Start(endpoint, lambda after: trigger + _handover(self._trigger_class, *after))
            if plan.fingerprint:
                self._start_in_turn(start, plan, plan.call_id or request_id, outbox.first)
            else:
                self._dispatcher.start(start, plan.pause_s, pushers)
        if call.response_address:
            # A direct response names its call by this id. An output key may serve many calls.
            response.response_id = request_id
        return response

    def _start_in_turn(self, start: Start, plan: Plan, call_id: str, schedule: bytes) -> None:
        locations = list(self._messages.DagSchedule.FromString(schedule).locations.values())
        self._dispatcher.start_in_turn(start, plan.pause_s, (plan.transaction_id, call_id), locations)

    def _first_plan(self, call: Any, plan: Plan) -> Plan:
        if call.consistency != self._messages.NORMAL:
            why = "transactions replace causal consistency; call the DAG with the consistency NORMAL"
            return plan._replace(refusal=why)
        if call.client_id and self._ids_name_calls:
            once = transaction_id("dag", call.name, call.client_id)
            return plan._replace(transaction_id=once, fingerprint=_fingerprint(call))
        return plan

    def _shape(self, name: str, dags: Dict[str, Any]) -> _Shape:
        shape = self._shapes.get(name)
        if shape is None or shape.registered is not dags[name][0]:
            self._shapes = {other: one for other, one in self._shapes.items() if other in dags}
            shape = self._shapes[name] = self._new_shape(dags[name][0])
        return shape

    def _new_shape(self, registered: Any) -> _Shape:
        dag = self._messages.Dag()
        dag.CopyFrom(registered)
        names = [function.name for function in dag.functions]
        sinks = [name for name in names if all(link.source != name for link in dag.connections)]
        # Only one function can commit, and only after all others have ended.
        for sink in sinks[:-1]:
            dag.connections.add(source=sink, sink=sinks[-1])
        conditional = [one for one in dag.functions if one.type == self._messages.MULTIEXEC]
        for function in conditional:
            # Cloudburst then brings all triggers at once. It mixes up those of a batch, and the last
            # sink must wait for the others.
            if function.batching or (len(sinks) > 1 and function.name == sinks[-1]):
                function.ClearField("type")
        sources = [name for name in names if all(link.sink != name for link in dag.connections)]
        plan = Plan(
            scheduler=self._ip,
            has_branches=len({link.sink for link in dag.connections}) < len(dag.connections),
            later_sources=sources[1:],
            earlier_sinks=sinks[:-1],
            conditional=[function.name for function in conditional],
        )
        return _Shape(registered, dag, sources[0], plan, plan.encode())

    def _put_object(self, call: Any) -> Any:
        try:
            key, value = (argument.body for argument in call.arguments.values)
            timestamp = self._dispatcher.put(key.decode(), value)
        except (Refused, ValueError) as error:
            return self._messages.GenericResponse(success=False, response_id=f"{STORED_AT}{error}")
        return self._messages.GenericResponse(success=True, response_id=f"{STORED_AT}{timestamp}")


@functools.lru_cache(maxsize=1)
def _handover(trigger_class: Any, *after: str) -> bytes:
    """Give the bytes that add the first handover to a serialized trigger."""
    trigger = trigger_class()
    Handover(after=after).append_to(trigger)
    encoded: bytes = trigger.SerializeToString()
    return encoded


def _fingerprint(call: Any) -> str:
    digest = hashlib.sha256()
    for name in sorted(call.function_args):
        for value in call.function_args[name].values:
            digest.update(f"{name!r} {value.type} {len(value.body)} ".encode() + value.body)
    return encode(digest.digest())
