"""The scheduler: gives each call a context, and places its tries until the caller has an answer."""

import hashlib
import logging
import time
import uuid
from argparse import Namespace
from importlib import import_module
from typing import Any, Dict, Optional, Union

from .._protocol import future_keys, wire
from .._protocol.call_context import CallContext, Note, transaction_id
from .._protocol.control import PORT, PUT_OBJECT, STORED_AT
from .._protocol.errors import Refused
from .._protocol.session_tokens import encode
from .._upstream.anna_failover import change_scheduler
from .._upstream.compat import repair_policy
from .._upstream.continuations import Unregistered, check_continuations
from .._upstream.variants import Cloudburst, error_tuple
from .calls import DagCall, PlacementContext, SingleCall
from .dag_rewrite import RewrittenDag, with_branches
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
        self._rewritten_dags: Dict[str, RewrittenDag] = {}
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
        placement_context = PlacementContext(
            self._cloudburst, self._call_function, policy, pushers, self.presence
        )
        call = SingleCall(placement_context, request, key, future_keys.is_generated(key))
        context = Note.of(request).context._replace(scheduler=self._ip)
        if not context.failures:
            context = context._replace(registration=self.deployments.mark_of(parsed.name))
        response = self._place_again(call, context) if context.failures else self._place(call, context)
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
        rewritten = self._rewritten(call.name, dags)
        placement_context = PlacementContext(
            self._cloudburst, self._call_dag, policy, pushers, self.presence
        )
        context = CallContext.decode(call.client_id) if call.client_id else None
        if context is not None:
            return self._place_again(
                DagCall(placement_context, call, rewritten, context.call_id), context
            )
        context = self._first_context(call, rewritten.context)
        if context.fingerprint and not self._dispatcher.has_room_for(context.transaction_id):
            return self._messages.GenericResponse(error=self._messages.EXECUTION_ERROR)
        if request_id:
            # A continuation has the schedule id of the call before it.
            context = context._replace(try_name=uuid.uuid4().hex)
        # Without an output key, the id of a call is the key of its future.
        lifetime_s = None if call.response_address else self._future_lifetime_s
        call_id = request_id or future_keys.new_key(lifetime_s)
        # A refusal travels through each function to the sink, which answers the caller.
        call.consistency = self._messages.NORMAL
        response = self._place(
            DagCall(placement_context, call, rewritten, call_id), context, is_accepted=bool(request_id)
        )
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
            self._send_error(
                call, continuation.id, pushers, error_tuple(self._cloudburst, CallContext(), why)
            )

    def _place(self, call: _Call, context: CallContext, is_accepted: bool = False) -> Any:
        """Start a try, and return Cloudburst's response. ``is_accepted``: no caller reads a refusal."""
        if self._dispatcher.has_isolation:
            context = context._replace(needs_commit_permission=True)
        placement = call.place(context)
        placed = placement.placed
        if placed is not None and self._dispatcher.add(placed):
            for endpoint, schedule in placement.schedules:
                call.placement_context.pushers.get(endpoint).send(schedule)
            self._dispatcher.start(placed)
        elif placed is not None or is_accepted:
            # Nothing is sent: the full queue of a dead executor would block the main loop.
            self._retry(call, context, "no living executor can take the call")
        return placement.response

    def _place_again(self, call: _Call, asked: CallContext) -> Any:
        """Place the try that an executor asks for."""
        earlier = self._dispatcher.call_of(asked.try_name)
        context = self._dispatcher.hand_back(asked)
        # A try from before this scheduler's start has run earlier code, which may take other arguments.
        if (
            context is not None
            and earlier is None
            and self.deployments.registered.keys() & set(context.functions)
        ):
            self._give_up(
                call, context, "one of its functions was registered again before the call had ended"
            )
        elif context is not None and not self._fails_by_deletion(earlier or call, context):
            self._place(call, context._replace(functions=()), is_accepted=True)
        return self._messages.GenericResponse(success=True)

    def _take_over(self, abandoned: Try) -> None:
        """Run the call of a dead executor again if that is safe, or else answer it."""
        why = "an executor of the call has died"
        context = abandoned.context_of_successor()
        if context is None:
            self._fail(abandoned.call, abandoned.context._replace(is_in_doubt=True), why)
        else:
            self._retry(abandoned.call, context, why)

    def _retry(self, call: _Call, failed: CallContext, why: str) -> None:
        context = failed.next_try(self._deadline_s)
        if context is None:
            self._give_up(call, failed, failed.giving_up(why))
            return
        _log.warning("try %d of the call %s has failed: %s", context.failures, call.call_id, why)
        unpaused = context._replace(pause_s=0.0)
        self._main_loop.add(lambda: self._rescue(call, unpaused), context.pause_s)

    def _rescue(self, call: _Call, context: CallContext) -> None:
        if not self._fails_by_deletion(call, context):
            self._place(call, context, is_accepted=True)

    def _fails_by_deletion(self, call: _Call, context: CallContext) -> bool:
        """Answer a call whose DAG is gone. A new DAG of that name may take other arguments."""
        if not isinstance(call, DagCall) or call.is_of(self._dags, context):
            return False
        self._give_up(call, context, f"the DAG {call.name!r} was deleted before the call had ended")
        return True

    def _give_up(self, call: _Call, context: CallContext, why: str) -> None:
        # An executor that only seems dead can commit for as long as the id has no outcome.
        self._fail(
            call, context._replace(is_in_doubt=context.is_in_doubt or bool(context.transaction_id)), why
        )

    def _fail(self, call: _Call, context: CallContext, why: str) -> None:
        _log.error("the call %s has failed: %s", call.call_id, why)
        self._dispatcher.end_call(context.transaction_id, call.call_id)
        self._send_error(
            call,
            call.call_id,
            call.placement_context.pushers,
            error_tuple(self._cloudburst, context, why),
        )

    def _send_error(self, call: Any, call_id: str, pushers: Any, error: bytes) -> None:
        if call.response_address:
            note = wire.Note(text=call_id).SerializeToString()
            pushers.get(call.response_address).send(error + note)
        else:
            # No executor may be left. And with the lowest timestamp, the error replaces no result.
            lattice = import_module("anna.lattices").LWWPairLattice(0, error)
            self._anna.put(call.output_key or call_id, lattice)

    def _first_context(self, call: Any, context: CallContext) -> CallContext:
        if call.consistency != self._messages.NORMAL:
            why = "transactions replace causal consistency; call the DAG with the consistency NORMAL"
            context = context._replace(refusal=why)
        if call.client_id and self._ids_name_calls:
            once = transaction_id("dag", call.name, call.client_id)
            return context._replace(transaction_id=once, fingerprint=_fingerprint(call))
        return context

    def _rewritten(self, name: str, dags: Dict[str, Any]) -> RewrittenDag:
        rewritten = self._rewritten_dags.get(name)
        if rewritten is None or rewritten.registered is not dags[name][0]:
            self._rewritten_dags = {
                other: one for other, one in self._rewritten_dags.items() if other in dags
            }
            rewritten = self._rewritten_dags[name] = with_branches(
                self._messages, dags[name][0], self._ip
            )
        return rewritten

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
