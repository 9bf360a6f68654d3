"""One run of the history test: the clients call continuously, through faults and deployments."""

from __future__ import annotations

import contextlib
import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass

from cloudburst_faults import faults
from cloudburst_faults.clients import Clients
from cloudburst_faults.deployment import Deployment
from cloudburst_faults.faults import Kind, Victims
from cloudburst_faults.history import Fault, History, Outcome
from cloudburst_faults.judge import LOST_AFTER_S
from cloudburst_faults.workload import Workload

#: The time without faults between two rounds.
_CALM_S = 1.5
#: A short run makes at most 40 calls a second, and a longer one as many as it needs to end in this time.
_INTERVAL_MAX_S = 0.025
_CALLS_WITHIN_S = 100


@dataclass(frozen=True)
class Plan:
    """The seed fixes the operations and the faults, but not how the processes interleave."""

    seed: int
    #: The run lasts until it has made this many calls, and each kind of fault has occurred.
    calls: int
    kinds: Sequence[Kind]
    faults_at_once: int


class Run:
    """Use it on the machine of the clients."""

    def __init__(self, deployment: Deployment, plan: Plan) -> None:
        self._deployment = deployment
        self._plan = plan
        self._random = random.Random(f"faults {plan.seed}")
        self._began = time.monotonic()
        self._clients = Clients(deployment.clients.ip, deployment.scheduler_ips, self._now, plan.seed)
        self._stepping: Future[None] = Future()
        #: It has all that has happened, also if `execute` fails.
        self.history = History(self._clients.calls)

    def execute(self) -> None:
        workload = Workload(self._plan.seed, self._plan.calls)
        clients = self._clients
        with contextlib.closing(clients), self._calling():
            self._deploy()
            clients.submit(workload.opening())
            self._wait_for_answers()
            assert all(call.has(Outcome.RESULT) for call in clients.calls), clients.calls
            clients.draw_from(workload.next, min(_INTERVAL_MAX_S, _CALLS_WITHIN_S / self._plan.calls))
            self._inject_faults()
            clients.draw_from(None)
            self._wait_for_answers()
            clients.submit(workload.closing())
            self._wait_for_answers()
            clients.read_futures_again()

    def _deploy(self) -> None:
        self._deployment.deploy()
        self.history.deployments.append(self._now())

    def _now(self) -> float:
        return time.monotonic() - self._began

    @contextlib.contextmanager
    def _calling(self) -> Iterator[None]:
        ended = threading.Event()

        def call() -> None:
            while not ended.is_set():
                self._clients.step()

        with ThreadPoolExecutor(1) as pool:
            self._stepping = pool.submit(call)
            try:
                yield
            finally:
                ended.set()
        self._stepping.result()

    def _wait_while(self, condition: Callable[[], bool]) -> None:
        while condition():
            # The clients end early only with an exception.
            if self._stepping.done():
                self._stepping.result()
            time.sleep(0.02)

    def _let_pass(self, seconds: float) -> None:
        end = self._now() + seconds
        self._wait_while(lambda: self._now() < end)

    def _wait_for_answers(self, until: float = float("inf")) -> None:
        """Wait until each call that began before this time has an answer, or counts as lost."""
        self._wait_while(lambda: self._clients.awaits_a_call(self._now() - LOST_AFTER_S, until))

    def _inject_faults(self) -> None:
        plan = self._plan
        rounds = faults.rounds(plan.kinds, plan.faults_at_once, self._random)
        while True:
            self._let_pass(_CALM_S)
            occurred = {fault.kind for fault in self.history.faults}
            if len(occurred) == len(plan.kinds) and len(self.history.calls) >= plan.calls:
                return
            # Only now, because a restarted scheduler must serve the DAGs by itself.
            self._deploy()
            missed = self._round(next(rounds))
            # The other fault of a pair may have ended the process that this one was meant for.
            for kind in missed:
                self._let_pass(_CALM_S)
                self._round([kind])

    def _round(self, kinds: Sequence[Kind]) -> list[Kind]:
        """Inject faults, repair them, and wait for the cluster. Return those that hit nothing."""
        if any(kind.kills_scheduler for kind in kinds):
            # Otherwise this death would excuse the direct calls that earlier faults have lost.
            self._wait_for_answers(until=self._now())
        with contextlib.ExitStack() as repairs:
            injected = [self._inject(kind, repairs) for kind in kinds]
            self._let_pass(max(self._random.uniform(*kind.seconds) for kind in kinds))
        self._deployment.wait_until_ready()
        for scheduler in {number for fault in injected for number in fault.dead}:
            self._clients.reconnect(scheduler)
        for fault in injected:
            fault.ended = self._now()
        return [kind for kind, fault in zip(kinds, injected, strict=True) if not fault.target]

    def _inject(self, kind: Kind, repairs: contextlib.ExitStack) -> Fault:
        victims = Victims(self._deployment, self._random)
        self._let_pass(self._random.random())
        dead = frozenset([victims.scheduler_number] if kind.kills_scheduler else [])
        fault = Fault(kind.name, self._now(), is_crash=kind.is_crash, dead=dead)
        fault.target = repairs.enter_context(kind.inject(victims))
        if fault.target:
            self.history.faults.append(fault)
        return fault
