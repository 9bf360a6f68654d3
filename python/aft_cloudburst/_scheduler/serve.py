"""The scheduler: Cloudburst's own main loop, with admission control in front of its placement."""

import collections
import functools
import random
import sys
import time
from argparse import Namespace
from typing import Any, Callable, Collection, Counter, Dict, Tuple

from .._protocol.call_context import CallContext
from .._protocol.control import PORT
from .._protocol.pushers import Pushers, allow_many_files
from .._upstream import patches
from .._upstream.anna_failover import SchedulersAnna, refusing_without_anna
from .._upstream.compat import SetSampler
from .._upstream.continuations import checking_continuations
from .._upstream.loop_tables import raise_call_counts
from .._upstream.patches import by
from .._upstream.ports import endpoints_of
from .._upstream.scheduler_status import without_deployed
from .._upstream.variants import Cloudburst
from .admission.admission import Limits
from .calls import PlacementContext
from .dispatcher import Dispatcher, MainLoopHooks
from .future_writer import FutureWriter
from .insight.admin import AdminServer
from .insight.questions import Questions
from .insight.table import CallTable
from .intake import Intake
from .main_loop import DeferredJobs, zmq_for_main_loop
from .pins.deployments import Deployments
from .pins.policy import SidecarAwarePolicy
from .pins.spreading import SpreadingPolicy
from .placer import Placer
from .probes import Probes
from .rules import Rules
from .versions.catalog import Catalog
from .versions.deployed_dags import DeployedDags
from .versions.deployer import Deployer
from .versions.planning import Mode

#: A dead executor is forgotten this long after the deadline of its calls.
_DEAD_KEPT_S = 30.0
#: The pause between two looks for executors that lack the functions of stalled calls.
_SPREAD_S = 0.5


def serve(cloudburst: Cloudburst, store: Any, conf: Any, options: Namespace) -> None:
    """Run Cloudburst's scheduler. Only the branch aft-support uses ``store``."""
    allow_many_files()
    scheduler = _Scheduler(cloudburst, store, conf["ip"], options)
    scheduler.patch()
    if options.admin:
        _serve_admin(options.admin, conf["ip"], scheduler.table)
    own = conf["scheduler"]
    cloudburst.server.scheduler(conf["ip"], conf["mgmt_ip"], own["routing_address"], own["policy"])


def _serve_admin(address: Tuple[str, int], ip: str, table: CallTable) -> None:
    try:
        AdminServer(address, ip, table).start()
    except OSError as error:
        sys.exit(f"cannot use --admin {address[0]}:{address[1]}: {error}")


class _Scheduler:
    """Connects the parts."""

    def __init__(self, cloudburst: Cloudburst, store: Any, ip: str, options: Namespace) -> None:
        self._cloudburst = cloudburst
        self._ip = ip
        self._options = options
        self._originals = cloudburst.server.call_dag, cloudburst.server.call_function
        self._anna = SchedulersAnna(store)
        self._deployments = Deployments(cloudburst.server, cloudburst.messages, ip)
        self._jobs = DeferredJobs()
        limits = Limits(
            options.backlog_calls or Limits().calls, (options.backlog_mib or 0) << 20 or Limits().size
        )
        self._rules = Rules(options.deadline, limits, time.monotonic, time.time, random.random())
        address = cloudburst.utils.BIND_ADDR_TEMPLATE % PORT
        probes = Probes(cloudburst.utils.get_dag_trigger_address)
        hooks = MainLoopHooks(
            self._jobs.wakeup.set,
            self._adopt,
            lambda key, value: self._jobs.add(lambda: futures.write(key, value)),
            lambda locations: self._jobs.add(lambda: self._disconnect(locations)),
            self._deployments.reporters,
            lambda *question: questions.add(*question),
        )
        self._dispatcher = Dispatcher(address, ip, self._rules, options.deadline, hooks, probes)
        futures = FutureWriter(self._anna, self._dispatcher)
        self._placer = Placer(cloudburst, self._dispatcher, self._rules, futures)
        self.table = CallTable(ip, self._dispatcher.rules, self._callable_dags)
        questions = Questions(self.table, self._dispatcher.answer)
        #: The main loop's own table, once it has one.
        self._dags: Dict[str, Any] = {}
        #: The main loop's own sockets, such as those for pins.
        self._pushers = Pushers()
        #: These exist once the main loop has made its policy, which it does before it takes a message.
        self._shared: PlacementContext
        self._intake: Intake
        self._deployed: DeployedDags
        self._deployer: Deployer
        store.session = self._dispatcher.session
        self._dispatcher.start()

    def patch(self) -> None:
        messages = self._cloudburst.messages
        deployments = self._deployments
        ports = self._cloudburst.ports
        gates = {
            ports.DAG_CALL_PORT: self._takes_dag_calls,
            ports.FUNC_CALL_PORT: self._placer.takes_calls,
        }
        patches.apply(
            patches.SCHEDULER,
            {
                "AnnaTcpClient": self._anna.with_failover,
                "Continuation": lambda original: checking_continuations(
                    original, lambda: self._shared.dags
                ),
                "DefaultCloudburstSchedulerPolicy": lambda base: functools.partial(
                    self._make_policy, base
                ),
                "SocketCache": by(lambda *_: self._pushers),
                "call_dag": by(self._call_dag),
                "call_function": by(lambda socket, *_: self._intake.call_function(socket)),
                "SchedulerStatus": lambda original: without_deployed(
                    original, lambda: self._deployed.needed.current
                ),
                "create_dag": lambda create: refusing_without_anna(
                    lambda *given: self._deployer.register_dag(create, *given), messages
                ),
                "create_function": self._creating_functions,
                "delete_dag": self._deleting_dags,
                "get_ip_set": deployments.peers.noting_lists,
                "sys_random": by(SetSampler()),
                "zmq": by(zmq_for_main_loop(self._jobs.wakeup, self._work, gates)),
            },
        )

    def _creating_functions(self, create: Callable[..., None]) -> Callable[..., None]:
        register = self._deployments.noting_registrations(
            refusing_without_anna(create, self._cloudburst.messages)
        )
        return lambda *given: self._deployer.register_function(register, *given)

    def _deleting_dags(self, delete_dag: Callable[..., None]) -> Callable[..., None]:
        delete = self._deployments.noting_deletions(delete_dag)
        return lambda *given: self._deployer.delete_dag(delete, *given)

    def _takes_dag_calls(self) -> bool:
        return not self._deployed.is_awaited and self._placer.takes_calls()

    def _make_policy(
        self, base: type, pin_socket: Any, pushers: Any, _anna: Any, *given: Any, **named: Any
    ) -> Any:
        own = SpreadingPolicy if self._options.pin_everywhere else SidecarAwarePolicy
        members = {"busy_executors": self._dispatcher.busy_executors, "after_update": self._tidy}
        subclass = type(own.__name__, (own, base), members)
        policy = subclass(
            self._rules.membership, self._deployments, pin_socket, pushers, self._anna, *given, **named
        )
        self._dags = patches.dags_of_main_loop()
        self._shared = PlacementContext(
            self._cloudburst, *self._originals, policy, self._dags, self._rules.rescue.cuts
        )
        self._follow_deployments(Mode(policy.local, bool(self._options.pin_everywhere)))
        self._intake = Intake(
            self._shared,
            self._dispatcher,
            self._placer,
            self._jobs,
            self._deployments,
            self._deployed,
            self._ip,
            self._options,
        )
        if self._options.pin_everywhere:
            self._jobs.add(self._spread_for_stalled_calls)
        return policy

    def _spread_for_stalled_calls(self) -> None:
        """Give the calls behind a slow function somewhere to go, also if no new call adds the pins."""
        self._jobs.add(self._spread_for_stalled_calls, _SPREAD_S)
        with self._dispatcher.rules() as rules:
            calls = {placed.call.group: placed.call for placed in rules.rescue.stalled()}
        for call in calls.values():
            if not call.obstacle():
                call.add_missing_pins()

    def _follow_deployments(self, mode: Mode) -> None:
        catalog = Catalog(self._anna, lambda name: self._cloudburst.utils.get_func_kvs_name(name))
        self._deployed = DeployedDags(
            self._shared, self._dispatcher, self._jobs, catalog, mode, self._options.deadline
        )
        peers = self._deployments.peers
        peers.named_by_executors = self._dispatcher.other_schedulers
        self._deployer = Deployer(
            self._shared, self._deployed, self._jobs, peers, self._options.deadline
        )

    def _callable_dags(self) -> Dict[str, int]:
        # The main loop has a DAG only when it also has its other parts.
        return {**dict.fromkeys(list(self._dags), 0), **self._deployed.numbers()} if self._dags else {}

    def _call_dag(
        self, call: Any, _pushers: Any, _dags: Any, _policy: Any, request_id: Any = None
    ) -> Any:
        return self._intake.call_dag(call, request_id)

    def _adopt(self, kind: bytes, context: CallContext, call: bytes) -> None:
        self._jobs.add(lambda: self._intake.adopt(kind, context, call))

    def _disconnect(self, locations: Collection[str]) -> None:
        for location in locations:
            self._pushers.disconnect(endpoints_of(location))

    def _tidy(self) -> None:
        """Do the regular work, just before Cloudburst sends its statistics to the management server."""
        self._pushers.close_idle()
        self._shared.policy.forget_dead(self._options.deadline + _DEAD_KEPT_S)
        # Cloudburst counts only the calls that have arrived, so a burst would seem to be over at once.
        unfinished: Counter[str] = collections.Counter()
        with self._dispatcher.rules() as rules:
            for call, count in rules.admission.demand():
                unfinished.update(dict.fromkeys(call.pinned_functions(), count))
        raise_call_counts(unfinished)

    def _work(self) -> float:
        return min(self._jobs.run_due(), self._placer.work())
