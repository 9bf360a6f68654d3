"""Turns the requests of clients, sinks and executors into calls."""

import logging
import time
from argparse import Namespace
from typing import Any, Callable, Dict, Optional

from .._protocol import fingerprints, future_keys, output_keys
from .._protocol.call_context import CallContext, CallId, transaction_id
from .._protocol.control import MERGE, PUT, PUT_DIRECTLY, PUT_OBJECT, PUT_SET, RETRY_FUNCTION, STORED_AT
from .._protocol.errors import Refused
from .._protocol.releases import RELEASE
from .._protocol.retry_policy import label_of
from .._protocol.versions import version_of
from .._upstream.continuations import Unregistered
from .admission.call import Call
from .calls import DagCall, PlacementContext, SingleCall
from .dag_rewrite import RewrittenDag, with_branches
from .dispatcher import Dispatcher
from .main_loop import DeferredJobs
from .pins.deployments import Deployments
from .placer import Placer
from .versions import deployed_call
from .versions.deployed_call import DeployedCall
from .versions.deployed_dags import DeployedDags
from .versions.needed import Version

#: How often a call that cannot be refused looks for its DAG.
_REGISTRATION_POLL_S = 0.25
#: The logs have this much of a caller's id.
_CLIENT_ID_CHARACTERS_MAX = 100
_log = logging.getLogger("aft_cloudburst")


class Intake:
    """Replaces Cloudburst's two functions that place calls. Only its main loop uses this object."""

    def __init__(
        self,
        shared: PlacementContext,
        dispatcher: Dispatcher,
        placer: Placer,
        jobs: DeferredJobs,
        deployments: Deployments,
        deployed: DeployedDags,
        ip: str,
        options: Namespace,
    ) -> None:
        self._shared = shared
        self._messages = shared.cloudburst.messages
        self._dispatcher = dispatcher
        self._placer = placer
        self._jobs = jobs
        self._deployments = deployments
        self._deployed = deployed
        self._ip = ip
        self._options = options
        #: By the name of each registered DAG, and by the id of each version.
        self._rewritten: Dict[str, RewrittenDag] = {}
        self._of_versions: Dict[str, RewrittenDag] = {}

    def call_function(self, socket: Any) -> None:
        """Take the call of a single function, or a ``put_object``."""
        request = socket.recv()
        parsed = self._messages.FunctionCall.FromString(request)
        if parsed.name in (PUT_OBJECT, PUT_SET):
            socket.send(self._put_object(parsed).SerializeToString())
            return
        why = output_keys.refusal_of_key(parsed.response_key)
        if why:
            socket.send(self._refused(parsed.name, why).SerializeToString())
            return
        key = parsed.response_key or future_keys.new_key(self._options.future_lifetime)
        if not parsed.response_key:
            request += self._messages.FunctionCall(response_key=key).SerializeToString()
        context = CallContext(
            CallId(
                scheduler=self._ip, registration=self._deployments.mark_of(parsed.name), release=RELEASE
            )
        )
        refusal = self._placer.enter(SingleCall(self._shared, request, parsed.name, key, context))
        socket.send((refusal or self._accepted(key)).SerializeToString())

    def call_dag(self, request: Any, continued_id: Optional[str] = None) -> Any:
        """Take the call of a DAG, and give the response. ``continued_id``: it is a continuation."""
        dags = self._shared.dags
        if isinstance(dags[request.name][0], Unregistered):
            self._continue_later(dags.pop(request.name)[0].continuation)
            return None
        why = "" if continued_id else output_keys.refusal_of(request)
        if why:
            return self._refused(request.name, why)
        version = self._deployed.needed.current.get(request.name)
        dag = self._rewrite_version(version) if version else self._rewrite(request.name)
        # The fingerprint has the user's names, so that it is the same in each version.
        context = self._first_context(request, dag.context)
        # Without an output key, the id of a call is the key of its future.
        lifetime_s = None if request.response_address else self._options.future_lifetime
        call_id = continued_id or future_keys.new_key(lifetime_s)
        # A refusal travels through each function to the sink, which answers the caller.
        request.consistency = self._messages.NORMAL
        if version:
            deployed_call.rename_arguments(request, version)
            self._deployed.count_call(version)
        call = self._make_call(request, dag, call_id, context, version)
        if continued_id:
            call.is_id_used = call.is_continuation = True
            self._placer.accept(call)
            return None
        # A direct response names its call by the id. An output key may serve many calls.
        return self._placer.enter(call) or self._accepted(
            call_id if call.response_address else call.output_key
        )

    def adopt(self, kind: bytes, context: CallContext, encoded: bytes) -> None:
        """Take the retry of a call from before this scheduler's start."""
        if kind == RETRY_FUNCTION:
            single = self._messages.FunctionCall.FromString(encoded)
            self._accept_adopted(
                SingleCall(self._shared, encoded, single.name, single.response_key, context)
            )
            return
        request = self._messages.DagCall.FromString(encoded)
        call_id = context.ids.call_id

        def fail(why: str) -> None:
            label = label_of(context, call_id, request.name, request.output_key)
            self._placer.send_error(request, call_id, label, context.with_retry(is_in_doubt=True), why)

        version_id = version_of(next(iter(context.shape.functions), ""))

        def find_dag() -> bool:
            if version_id:
                return self._deployed.version_named(version_id) is not None
            return request.name in self._shared.dags

        def go_on() -> None:
            version = self._deployed.needed.versions.get(version_id)
            # The failed try has run earlier code, which may take other arguments.
            if self._deployments.registered.keys() & set(context.shape.functions):
                fail("one of its functions was registered again before the call had ended")
            elif version is None and request.name in self._deployed.needed.current:
                fail(f"the DAG {request.name!r} was deleted before the call had ended")
            else:
                dag = self._rewrite_version(version) if version else self._rewrite(request.name)
                call = self._make_call(request, dag, call_id, context, version)
                call.is_id_used = True
                self._accept_adopted(call)
                self._deployed.look()

        why = "the scheduler has refused the next try: register the DAG, and repeat the call"
        if version_id:
            why = "the restarted scheduler cannot read the call's version from the store"
        self._await_dag(find_dag, go_on, lambda: fail(why), time.monotonic() + self._options.deadline)

    def _make_call(
        self,
        request: Any,
        dag: RewrittenDag,
        call_id: str,
        context: CallContext,
        version: Optional[Version],
    ) -> DagCall:
        if version is None:
            return DagCall(self._shared, request, dag, call_id, context)
        obstacle_of = self._deployed.obstacle_of
        return DeployedCall(self._shared, request, dag, call_id, context, version, obstacle_of)

    def _accept_adopted(self, call: Call) -> None:
        call.is_adopted = True
        call.client_id = call.context.ids.client_id
        self._placer.accept(call)

    def _continue_later(self, continuation: Any) -> None:
        request = continuation.call
        label = label_of(CallContext(), continuation.id, request.name, request.output_key)
        _log.warning("%s is a continuation, and waits for the registration of its DAG", label)

        def go_on() -> None:
            for source in self._shared.dags[request.name][1]:
                request.function_args[source].values.add().ParseFromString(continuation.result)
            self.call_dag(request, continuation.id)

        def fail() -> None:
            why = (
                f"the call has taken effect, but its continuation {request.name!r} is no registered DAG"
            )
            self._placer.send_error(request, continuation.id, label, CallContext(), why)

        until = time.monotonic() + self._options.deadline
        self._await_dag(lambda: request.name in self._shared.dags, go_on, fail, until)

    def _await_dag(
        self, find: Callable[[], bool], go_on: Callable[[], None], fail: Callable[[], None], until: float
    ) -> None:
        if find():
            go_on()
        elif time.monotonic() < until:
            self._jobs.add(lambda: self._await_dag(find, go_on, fail, until), _REGISTRATION_POLL_S)
        else:
            fail()

    def _accepted(self, response_id: str) -> Any:
        return self._messages.GenericResponse(success=True, response_id=response_id)

    def _refused(self, name: str, why: str) -> Any:
        _log.error("a call of %r is refused: %s", name, why)
        # Cloudburst's client logs the whole response.
        return self._messages.GenericResponse(error=self._messages.EXECUTION_ERROR, response_id=why)

    def _first_context(self, request: Any, context: CallContext) -> CallContext:
        if request.consistency != self._messages.NORMAL:
            why = "transactions replace causal consistency; call the DAG with the consistency NORMAL"
            context = context._replace(refusal=why)
        if request.client_id and self._options.client_id != "client":
            return context.with_ids(
                transaction_id=transaction_id("dag", request.name, request.client_id),
                fingerprint=fingerprints.by_value(request),
                byte_fingerprint=fingerprints.by_bytes(request),
                client_id=request.client_id[:_CLIENT_ID_CHARACTERS_MAX],
            )
        return context

    def _rewrite(self, name: str) -> RewrittenDag:
        dags = self._shared.dags
        dag = self._rewritten.get(name)
        if dag is None or dag.registered is not dags[name][0]:
            self._rewritten = {other: one for other, one in self._rewritten.items() if other in dags}
            dag = self._rewritten[name] = with_branches(self._messages, dags[name][0], self._ip)
        return dag

    def _rewrite_version(self, version: Version) -> RewrittenDag:
        if version.id not in self._of_versions:
            needed = self._deployed.needed.versions
            self._of_versions = {
                other: one for other, one in self._of_versions.items() if other in needed
            }
            self._of_versions[version.id] = deployed_call.rewritten(self._messages, version, self._ip)
        return self._of_versions[version.id]

    def _put_object(self, call: Any) -> Any:
        # The front needs no executor, and outlasts an outage of the store without blocking this loop.
        if self._options.serve_anna:
            return self._messages.GenericResponse(success=False, response_id=PUT_DIRECTLY)
        # A client can fill a set before any executor runs. It then writes to Anna itself.
        if call.name == PUT_SET and not self._dispatcher.can_put():
            return self._messages.GenericResponse(success=False)
        try:
            key, value = (argument.body for argument in call.arguments.values)
            timestamp = self._dispatcher.put(key.decode(), value, MERGE if call.name == PUT_SET else PUT)
        except (Refused, ValueError) as error:
            return self._messages.GenericResponse(success=False, response_id=f"{STORED_AT}{error}")
        return self._accepted(f"{STORED_AT}{timestamp}")
