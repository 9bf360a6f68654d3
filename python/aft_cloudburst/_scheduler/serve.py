"""The scheduler: gives each call a plan, and places its tries until the caller has an answer."""

import hashlib
import logging
import time
import uuid
from argparse import Namespace
from importlib import import_module
from typing import Any, Dict, Optional, Union

from .._protocol import future_keys, wire
from .._protocol.control import PORT, PUT_OBJECT, STORED_AT
from .._protocol.errors import Refused
from .._protocol.plan import Note, Plan, transaction_id
from .._protocol.session_tokens import encode
from .._upstream.anna_failover import change_scheduler
from .._upstream.compat import repair_policy
from .._upstream.continuations import Unregistered, check_continuations
from .._upstream.variants import Cloudburst, error_tuple
from .calls import DagCall, SingleCall, Tools
from .dag_rewrite import Shape, with_branches
from .deferred_jobs import RUN_JOBS, MainLoop
from .dispatcher import Dispatcher
from .pins.deployments import Deployments
from .pins.placement import avoiding
from .tries import Try

_Call = Union[DagCall, SingleCall]
#: How often a continuation looks for its DAG.
_REGISTRATION_POLL_S = 0.25
_log = logging.getLogger("aft_cloudburst")


def serve(cloudburst: Cloudburst, store: Any, conf: Any, options: Namespace) -> None:
    """Run Cloudburst's scheduler."""
    repair_policy()
    server, own = cloudburst.server, conf["scheduler"]
    anna = change_scheduler(server, cloudburst.messages, store)
    check_continuations(server, cloudburst.messages)
    calls = _Calls(cloudburst, anna, conf["ip"], options)
    store.session = calls.session
    server.call_dag, server.call_function = calls.call_dag, calls.call_function
    policy = server.DefaultCloudburstSchedulerPolicy
    server.DefaultCloudburstSchedulerPolicy = lambda *given, **named: avoiding(
        policy(*given, **named), calls.presence, calls.deployments
    )
    server.scheduler(conf["ip"], conf["mgmt_ip"], own["routing_address"], own["policy"])


class _Calls:
    """Wraps Cloudburst's two functions that place calls. Only its main loop uses this object."""

    def __init__(self, cloudburst: Cloudburst, anna: Any, ip: str, options: Namespace) -> None:
        self._cloudburst = cloudburst
        self._messages = cloudburst.messages
        self._call_dag, self._call_function = cloudburst.server.call_dag, cloudburst.server.call_function
        self._anna = anna
        self._ip = ip
        self._deadline_s: float = options.deadline
        self._ids_name_calls = options.client_id != "client"
        self._future_lifetime_s: Optional[float] = options.future_lifetime
        self._shapes: Dict[str, Shape] = {}
        #: The main loop's own table, from the first call on.
        self._dags: Dict[str, Any] = {}
        self._main_loop = MainLoop(cloudburst, ip)
        address = cloudburst.utils.BIND_ADDR_TEMPLATE % PORT
        self._dispatcher = Dispatcher(address, options.deadline, self._main_loop, self._take_over)
        self.presence = self._dispatcher.presence
        self.session = self._dispatcher.session
        self.deployments = Deployments(cloudburst.server, cloudburst.messages, ip)

    def call_function(self, socket: Any, pushers: Any, policy: Any) -> None:
        request = socket.recv()
        parsed = self._messages.FunctionCall.FromString(request)
        if parsed.name == RUN_JOBS:
            socket.send(b"")
            self._main_loop.run_due()
            return
        if parsed.name == PUT_OBJECT:
            socket.send(self._put_object(parsed).SerializeToString())
            return
        key = parsed.response_key or future_keys.new_key(self._future_lifetime_s)
        if not parsed.response_key:
            request += self._messages.FunctionCall(response_key=key).SerializeToString()
        tools = Tools(self._cloudburst, self._call_function, policy, pushers, self.presence)
        call = SingleCall(tools, request, key, future_keys.is_generated(key))
        plan = Note.of(request).plan._replace(scheduler=self._ip)
        if not plan.failures:
            plan = plan._replace(registration=self.deployments.mark_of(parsed.name))
        response = self._place_again(call, plan) if plan.failures else self._place(call, plan)
        socket.send(response.SerializeToString())

    def call_dag(
        self,
        call: Any,
        pushers: Any,
        dags: Dict[str, Any],
        policy: Any,
        request_id: Optional[str] = None,
    ) -> Any:
        self._dags = dags
        if isinstance(dags[call.name][0], Unregistered):
            continuation = dags.pop(call.name)[0].continuation
            _log.warning("a continuation waits for the registration of the DAG %r", call.name)
            self._await_dag(continuation, pushers, dags, policy, time.monotonic() + self._deadline_s)
            return None
        shape = self._shape(call.name, dags)
        tools = Tools(self._cloudburst, self._call_dag, policy, pushers, self.presence)
        plan = Plan.decode(call.client_id) if call.client_id else None
        if plan is not None:
            return self._place_again(DagCall(tools, call, shape, plan.call_id), plan)
        plan = self._first_plan(call, shape.plan)
        if plan.fingerprint and not self._dispatcher.has_room_for(plan.transaction_id):
            return self._messages.GenericResponse(error=self._messages.EXECUTION_ERROR)
        if request_id:
            # A continuation has the schedule id of the call before it.
            plan = plan._replace(try_name=uuid.uuid4().hex)
        # Without an output key, the id of a call is the key of its future.
        lifetime_s = None if call.response_address else self._future_lifetime_s
        call_id = request_id or future_keys.new_key(lifetime_s)
        # A refusal travels through each function to the sink, which answers the caller.
        call.consistency = self._messages.NORMAL
        response = self._place(DagCall(tools, call, shape, call_id), plan, is_accepted=bool(request_id))
        if call.response_address:
            # A direct response names its call by this id. An output key may serve many calls.
            response.response_id = call_id
        return response

    def _await_dag(
        self, continuation: Any, pushers: Any, dags: Dict[str, Any], policy: Any, until: float
    ) -> None:
        call = continuation.call
        if call.name in dags:
            for source in dags[call.name][1]:
                call.function_args[source].values.add().ParseFromString(continuation.result)
            self.call_dag(call, pushers, dags, policy, continuation.id)
        elif time.monotonic() < until:
            self._main_loop.add(
                lambda: self._await_dag(continuation, pushers, dags, policy, until), _REGISTRATION_POLL_S
            )
        else:
            why = f"the call has taken effect, but its continuation {call.name!r} is no registered DAG"
            _log.error("the call %s has failed: %s", continuation.id, why)
            self._send_error(call, continuation.id, pushers, error_tuple(self._cloudburst, Plan(), why))

    def _place(self, call: _Call, plan: Plan, is_accepted: bool = False) -> Any:
        """Start a try, and return Cloudburst's response. ``is_accepted``: no caller reads a refusal."""
        if self._dispatcher.has_isolation:
            plan = plan._replace(asks_first=True)
        placement = call.place(plan)
        placed = placement.placed
        if placed is not None and self._dispatcher.add(placed):
            for endpoint, schedule in placement.schedules:
                call.tools.pushers.get(endpoint).send(schedule)
            self._dispatcher.start(placed)
        elif placed is not None or is_accepted:
            # Nothing is sent: the full queue of a dead executor would block the main loop.
            self._retry(call, plan, "no living executor can take the call")
        return placement.response

    def _place_again(self, call: _Call, asked: Plan) -> Any:
        """Place the try that an executor asks for."""
        earlier = self._dispatcher.call_of(asked.try_name)
        plan = self._dispatcher.hand_back(asked)
        # A try from before this scheduler's start has run earlier code, which may take other arguments.
        if (
            plan is not None
            and earlier is None
            and self.deployments.registered.keys() & set(plan.functions)
        ):
            self._give_up(
                call, plan, "one of its functions was registered again before the call had ended"
            )
        elif plan is not None and not self._fails_by_deletion(earlier or call, plan):
            self._place(call, plan._replace(functions=()), is_accepted=True)
        return self._messages.GenericResponse(success=True)

    def _take_over(self, abandoned: Try) -> None:
        """Run the call of a dead executor again if that is safe, or else answer it."""
        why = "an executor of the call has died"
        plan = abandoned.plan_of_successor()
        if plan is None:
            self._fail(abandoned.call, abandoned.plan._replace(is_in_doubt=True), why)
        else:
            self._retry(abandoned.call, plan, why)

    def _retry(self, call: _Call, failed: Plan, why: str) -> None:
        plan = failed.next_try(self._deadline_s)
        if plan is None:
            self._give_up(call, failed, failed.giving_up(why))
            return
        _log.warning("try %d of the call %s has failed: %s", plan.failures, call.call_id, why)
        unpaused = plan._replace(pause_s=0.0)
        self._main_loop.add(lambda: self._rescue(call, unpaused), plan.pause_s)

    def _rescue(self, call: _Call, plan: Plan) -> None:
        if not self._fails_by_deletion(call, plan):
            self._place(call, plan, is_accepted=True)

    def _fails_by_deletion(self, call: _Call, plan: Plan) -> bool:
        """Answer a call whose DAG is gone. A new DAG of that name may take other arguments."""
        if not isinstance(call, DagCall) or call.is_of(self._dags, plan):
            return False
        self._give_up(call, plan, f"the DAG {call.name!r} was deleted before the call had ended")
        return True

    def _give_up(self, call: _Call, plan: Plan, why: str) -> None:
        # An executor that only seems dead can commit for as long as the id has no outcome.
        self._fail(call, plan._replace(is_in_doubt=plan.is_in_doubt or bool(plan.transaction_id)), why)

    def _fail(self, call: _Call, plan: Plan, why: str) -> None:
        _log.error("the call %s has failed: %s", call.call_id, why)
        self._dispatcher.end_call(plan.transaction_id, call.call_id)
        self._send_error(
            call, call.call_id, call.tools.pushers, error_tuple(self._cloudburst, plan, why)
        )

    def _send_error(self, call: Any, call_id: str, pushers: Any, error: bytes) -> None:
        if call.response_address:
            note = wire.Note(text=call_id).SerializeToString()
            pushers.get(call.response_address).send(error + note)
        else:
            # No executor may be left. And with the lowest timestamp, the error replaces no result.
            lattice = import_module("anna.lattices").LWWPairLattice(0, error)
            self._anna.put(call.output_key or call_id, lattice)

    def _first_plan(self, call: Any, plan: Plan) -> Plan:
        if call.consistency != self._messages.NORMAL:
            why = "transactions replace causal consistency; call the DAG with the consistency NORMAL"
            plan = plan._replace(refusal=why)
        if call.client_id and self._ids_name_calls:
            once = transaction_id("dag", call.name, call.client_id)
            return plan._replace(transaction_id=once, fingerprint=_fingerprint(call))
        return plan

    def _shape(self, name: str, dags: Dict[str, Any]) -> Shape:
        shape = self._shapes.get(name)
        if shape is None or shape.registered is not dags[name][0]:
            self._shapes = {other: one for other, one in self._shapes.items() if other in dags}
            shape = self._shapes[name] = with_branches(self._messages, dags[name][0], self._ip)
        return shape

    def _put_object(self, call: Any) -> Any:
        try:
            key, value = (argument.body for argument in call.arguments.values)
            timestamp = self._dispatcher.put(key.decode(), value)
        except (Refused, ValueError) as error:
            return self._messages.GenericResponse(success=False, response_id=f"{STORED_AT}{error}")
        return self._messages.GenericResponse(success=True, response_id=f"{STORED_AT}{timestamp}")


def _fingerprint(call: Any) -> str:
    digest = hashlib.sha256()
    for name in sorted(call.function_args):
        for value in call.function_args[name].values:
            digest.update(f"{name!r} {value.type} {len(value.body)} ".encode() + value.body)
    return encode(digest.digest())
