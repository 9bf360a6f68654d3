"""What the callers of our client see when a scheduler stops or dies."""

import asyncio
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import aft_cloudburst
import pytest
from aft_cloudburst import AsyncClient, Client

from cloudburst_cluster import PATIENCE_S, Installation, at_gate, gate, running
from daemon import until

THREADS = 4


@pytest.fixture(scope="module")
def cloudburst():
    with running(Installation(), "--deadline", str(PATIENCE_S), schedulers=2) as started:
        yield started


@pytest.fixture(scope="module")
def dag(cloudburst):
    return cloudburst.dag("a")


def arguments(dag, *steps):
    return {dag.function("a"): [{"steps": steps}]}


class Load:
    """Threads and a task that call and put until the block ends, and check each answer."""

    def __init__(self, schedulers, dag, key, has_ids):
        self.rounds = [0] * (THREADS + 1)
        self._schedulers, self._dag, self._key, self._has_ids = schedulers, dag, key, has_ids
        self._client = Client(schedulers, timeout=PATIENCE_S)
        self._is_over = threading.Event()
        self._threads = ThreadPoolExecutor(THREADS + 1)

    def __enter__(self):
        self._callers = [self._threads.submit(self._call_on_thread, number) for number in range(THREADS)]
        self._callers.append(self._threads.submit(asyncio.run, self._call_in_task()))
        return self

    def __exit__(self, *_):
        self._is_over.set()
        with self._client, self._threads:
            for caller in self._callers:
                caller.result()
            counts = self._client.get_objects(f"{self._key}{number}" for number in range(THREADS + 1))
        assert list(counts.values()) == self.rounds

    def wait_for_progress(self):
        goals = [rounds + 3 for rounds in self.rounds]
        states = list(zip(self._callers, goals, itertools.count(), strict=False))
        until(
            lambda: all(caller.done() or self.rounds[at] >= goal for caller, goal, at in states),
            PATIENCE_S,
        )

    def _calls(self, caller):
        """Yield the options of each call, and the result that it must have."""
        while not self._is_over.is_set():
            name = f"{self._key}{caller} {self.rounds[caller]}"
            options = {
                "arguments": arguments(self._dag, ["count", f"{self._key}{caller}"], ["return", name]),
                "direct_response": bool(self.rounds[caller] % 2),
                "client_id": name if self._has_ids else None,
            }
            yield options, name
            self.rounds[caller] += 1

    def _call_on_thread(self, caller):
        for options, name in self._calls(caller):
            answer = self._client.call_dag(self._dag.name, **options)
            assert (answer if options["direct_response"] else answer.get()) == name
            self._client.put_object(f"{self._key}last{caller}", name)
            assert self._client.get_object(f"{self._key}last{caller}") == name

    async def _call_in_task(self):
        async with AsyncClient(self._schedulers, timeout=PATIENCE_S) as client:
            for options, name in self._calls(THREADS):
                answer = await client.call_dag(self._dag.name, **options)
                assert (answer if options["direct_response"] else await answer.get()) == name


def test_an_ordinary_restart_gives_no_caller_an_error(cloudburst, dag, prefix):
    with Load(cloudburst.ip, dag, prefix, has_ids=False) as load:
        load.wait_for_progress()
        cloudburst.scheduler().terminate()
        assert cloudburst.scheduler().wait(PATIENCE_S) == 0
        cloudburst.restart_scheduler()
        load.wait_for_progress()


def test_calls_with_ids_go_on_at_another_scheduler_after_a_crash(cloudburst, dag, prefix):
    with Load(cloudburst.schedulers, dag, prefix, has_ids=True) as load:
        load.wait_for_progress()
        with cloudburst.without_executor(cloudburst.scheduler().pid):
            load.wait_for_progress()


def test_a_crash_leaves_a_direct_call_without_an_id_in_doubt(cloudburst, dag, tmp_path):
    with Client(cloudburst.ip, timeout=PATIENCE_S) as client, ThreadPoolExecutor() as threads:
        direct = threads.submit(client.call_dag, dag.name, arguments(dag, *gate(tmp_path)), True)
        with at_gate(tmp_path):
            future = client.call_dag(dag.name, arguments(dag, *gate(tmp_path), ["return", "kept"]))
            waiting = threads.submit(future.get)
            cloudburst.restart_scheduler()
            with pytest.raises(aft_cloudburst.OutcomeUnknown, match="may have taken effect"):
                direct.result()
        assert waiting.result() == "kept"
