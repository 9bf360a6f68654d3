"""`aft.dag`: plans, branches and failures, with the in-memory sidecar and with the daemon."""

from __future__ import annotations

import functools
import pickle
import random
import re
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest

import aft
from aft import dag
from aft.dag import _schedule
from aft.testing import FakeAft, Fault
from tests.world import World

PATIENCE_S = 120


@dag.function
def add(txn: aft.Transaction, key: str, amount: int = 1, *_after: object) -> int:
    total = int(txn.get(key) or b"0") + amount
    txn.put(key, b"%d" % total)
    return total


@dag.function
def echo(txn: aft.Transaction, value: Any) -> Any:
    return value


@dag.function
def fail(txn: aft.Transaction, *_after: object) -> None:
    txn.put("half", b"done")
    raise KeyError("unicorn")


@dag.function
def do(txn: aft.Transaction, action: Callable[[aft.Transaction], Any]) -> Any:
    return action(txn)


def diamond() -> dag.Branch[int]:
    source = dag.call(add, "source", 2)
    left, right = dag.call(add, "left", source), dag.call(add, "right", amount=source)
    return dag.call(add, "left", right, left)


DIAMOND = {"source": b"2", "left": b"4", "right": b"2"}


def on_all_nodes(fake: FakeAft) -> dict[str, Any]:
    return {"client": fake.client(0), "on": dag.Local(fake.client(1), fake.client(2), fake.client(0))}


@pytest.fixture
def fake() -> FakeAft:
    return FakeAft(nodes=3)


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(4) as pool:
        yield pool


def test_a_dag_takes_effect_once(world: World, threads: ThreadPoolExecutor) -> None:
    results = [dag.run(diamond, on=threads, client=world.client, id="one") for _ in range(2)]
    assert [(one.value, one.replayed) for one in results] == [(4, False), (4, True)]
    assert world.client.get_many(DIAMOND) == DIAMOND


def test_branches_on_several_nodes_are_joined(fake: FakeAft) -> None:
    assert dag.run(diamond, **on_all_nodes(fake)).value == 4
    assert (fake.values, fake.running) == (DIAMOND, [])


@pytest.mark.parametrize("seed", range(20))
def test_dags_of_any_shape_commit_all_writes(seed: int) -> None:
    fake, dice = FakeAft(nodes=4), random.Random(seed)

    def plan() -> list[dag.Branch[int]]:
        branches: list[dag.Branch[int]] = []
        for number in range(12):
            inputs = dice.sample(branches, min(dice.randrange(4), len(branches)))
            branches.append(dag.call(add, str(number), 1, *inputs))
        return branches

    nodes = dag.Local(*(fake.client(dice.randrange(4)) for _ in range(12)))
    dag.run(plan, on=nodes, client=fake.client(), retries=0)
    assert fake.values == {str(number): b"1" for number in range(12)}


def test_a_dag_commits_on_a_node_that_it_has_left_and_come_back_to(fake: FakeAft) -> None:
    def plan() -> object:
        return [dag.call(add, "b", dag.call(add, "a")), dag.call(add, "c")]

    dag.run(plan, retries=0, **on_all_nodes(fake))
    assert fake.values == {"a": b"1", "b": b"1", "c": b"1"}


def test_calls_after_a_gather_see_its_writes(fake: FakeAft) -> None:
    def plan() -> list[int]:
        dag.gather(dag.call(add, "a"), dag.call(add, "b"))
        return [dag.call(add, key).result() for key in "abab"]

    assert dag.run(plan, **on_all_nodes(fake)).value == [2, 2, 3, 3]


def test_branches_are_found_in_lists_tuples_and_dicts(fake: FakeAft) -> None:
    def plan() -> object:
        one, two = dag.call(add, "a", 1), dag.call(add, "b", 2)
        return {"echo": dag.call(echo, {"in": [one, (two,)]})}

    assert dag.run(plan, **on_all_nodes(fake)).value == {"echo": {"in": [1, (2,)]}}
    assert fake.values == {"a": b"1", "b": b"2"}


def test_functions_run_in_parallel_and_unseen(world: World, threads: ThreadPoolExecutor) -> None:
    both = threading.Barrier(2, timeout=PATIENCE_S)

    def plan() -> None:
        dag.call(add, "a").result()
        dag.gather(*(dag.call(do, lambda _: both.wait()) for _ in range(2)))
        assert threads.submit(world.client.get, "a").result() is None

    dag.run(plan, on=threads, client=world.client)
    assert world.client.get("a") == b"1"


def test_an_exception_aborts_all_functions(fake: FakeAft) -> None:
    with pytest.raises(KeyError, match="unicorn"):
        dag.run(lambda: dag.call(fail, dag.call(add, "a")), **on_all_nodes(fake))
    assert (fake.values, fake.running) == ({}, [])


def test_a_plan_cannot_ignore_a_failed_function(world: World, threads: ThreadPoolExecutor) -> None:
    def plan() -> str:
        try:
            dag.call(fail).result()
        except KeyError:
            return "all is well"
        return ""

    with pytest.raises(KeyError):
        dag.run(plan, on=threads, client=world.client)
    assert world.client.get("half") is None


def test_a_failure_is_not_hidden_by_a_parallel_function(fake: FakeAft) -> None:
    late: list[Callable[[], None]] = []

    class FirstReplyIsLate:
        def start(self, task: dag.Task) -> Future[dag.Reply]:
            future: Future[dag.Reply] = Future()
            late.append(functools.partial(future.set_result, task.run(fake.client(1))))
            if task.number > 1:
                late.pop()()
            return future

    def plan() -> object:
        branches = [dag.call(fail), dag.call(add, "a")]
        late.pop()()
        return branches

    with pytest.raises(KeyError):
        dag.run(plan, on=FirstReplyIsLate(), client=fake.client(), retries=0)


def test_a_branch_that_is_joined_nowhere_is_named(fake: FakeAft) -> None:
    tries = []

    def plan() -> dag.Branch[int]:
        tries.append(1)
        source = dag.call(add, "a")
        dag.call(echo, source)
        return dag.call(add, "b", source)

    with pytest.raises(dag.UnjoinedBranch, match=r"test_plans\.echo \(call 2\) on node 127\.0\.0\.3"):
        dag.run(plan, **on_all_nodes(fake))
    assert (tries, fake.values, fake.running) == ([1], {}, [])


def test_the_error_names_few_branches(fake: FakeAft) -> None:
    def plan() -> None:
        for _ in range(100):
            dag.call(echo, 1)

    with pytest.raises(dag.UnjoinedBranch, match=r"\(call 5\) on node \S+ and 95 more"):
        dag.run(plan, client=fake.client())


@pytest.mark.parametrize("kind", ["start", "continue", "get", "put", "commit"])
@pytest.mark.parametrize("fault", [Fault.ABORT, Fault.STORE_DOWN, Fault.LOSE_ANSWER, Fault.NO_SIDECAR])
def test_each_fault_is_outlasted(kind: str, fault: Fault) -> None:
    for after in range(6):
        fake = FakeAft(nodes=3)
        fake.fail_next(kind, fault, after=after)
        assert dag.run(diamond, id="one", **on_all_nodes(fake)).value == 4
        assert fake.values == DIAMOND


def test_a_silent_function_is_given_up(fake: FakeAft) -> None:
    futures: list[Future[dag.Reply]] = []

    class Silent:
        def start(self, task: dag.Task) -> Future[dag.Reply]:
            futures.append(Future())
            return futures[-1]

    with pytest.raises(dag.FunctionLost, match=r"add gave no reply within timeout=0\.01"):
        dag.run(diamond, on=Silent(), client=fake.client(), timeout=0.01, retries=1)
    assert [future.cancelled() for future in futures] == [True, True]


def test_the_isolation_covers_all_functions(fake: FakeAft) -> None:
    others = iter([lambda: fake.client().put("a", b"10")])

    def plan() -> int:
        total = dag.call(add, "a").result()
        next(others, lambda: None)()
        return total

    result = dag.run(plan, isolation="update-atomic", **on_all_nodes(fake))
    assert (result.value, result.attempts) == (11, 2)


def test_a_function_cannot_commit_a_part(fake: FakeAft) -> None:
    def plan() -> object:
        return [dag.call(add, "a").result(), dag.call(do, lambda txn: txn.commit())]

    with pytest.raises(aft.InvalidRequest, match="may not commit"):
        dag.run(plan, client=fake.client())
    assert fake.values == {}


def test_a_function_uses_the_client_that_marked_it(fake: FakeAft) -> None:
    @fake.client(2).function
    def where(txn: aft.Transaction) -> str:
        return txn.node

    with dag.Invoker(dag.Handler(where)) as platform:
        assert dag.run(lambda: dag.call(where), on=platform, client=fake.client()).value == "127.0.0.3"


def test_mistakes_are_explained(fake: FakeAft, monkeypatch: pytest.MonkeyPatch) -> None:
    def generator(txn: aft.Transaction) -> Iterator[int]:
        yield 1

    kept: list[dag.Branch[int]] = []

    def keep() -> object:
        kept.append(dag.call(add, "a"))
        return kept

    dag.run(keep, client=fake.client())
    monkeypatch.setattr(_schedule, "CALLS_MAX", 3)
    mistakes: list[tuple[Callable[[], object], str]] = [
        (lambda: dag.call(aft.Transaction.abort), "add @client.function"),
        (lambda: dag.function(generator), "generator function"),
        (lambda: bool(dag.call(echo, 1)), r"use its result\(\)"),
        (lambda: pickle.dumps({dag.call(echo, 1)}), "only in a plain list"),
        (lambda: dag.gather(iter([])), r"gather\(\*branches\)"),  # type: ignore[arg-type]
        (lambda: dag.call(do, lambda _: dag.call(echo, 1)), "only a plan can call"),
        (lambda: kept[0].result(), "belongs to another DAG"),
        (lambda: [dag.call(echo, 1) for _ in range(4)], "at most 3 calls"),
        (lambda: dag.run(diamond, timeout=float("nan")), "timeout must be"),
        (lambda: dag.run(diamond, on=object()), "cannot run on 'object'"),  # type: ignore[arg-type]
    ]
    for plan, says in mistakes:
        with pytest.raises((TypeError, aft.InvalidRequest), match=says):
            dag.run(plan, client=fake.client())
    with pytest.raises(aft.InvalidRequest, match="only a plan can call"):
        dag.call(echo, 1)


def test_an_exception_that_pickle_cannot_restore_is_replaced() -> None:
    class Local(Exception):
        pass

    error = pickle.loads(pickle.dumps(dag.Reply.failed(Local("oh")))).error
    assert (type(error), error.kind, error.message) == (dag.FunctionFailed, "Local", "Local: oh")


def test_a_function_keeps_its_codec_on_another_node(fake: FakeAft) -> None:
    @FakeAft().client().with_codec(aft.JSON).function
    def store(txn: aft.Transaction[Any]) -> None:
        txn.put("a", [1])

    dag.run(lambda: dag.call(store), **on_all_nodes(fake))
    assert fake.values == {"a": b"[1]"}


def test_a_decorated_function_becomes_a_part_of_the_dag(fake: FakeAft) -> None:
    inner = aft.transactional(lambda txn: txn.put("inner", b"1"))

    def plan(last: Any) -> object:
        return dag.call(last, dag.call(do, lambda _: inner()))

    with aft.use(fake.client()):
        with pytest.raises(KeyError):
            dag.run(plan, fail)
        assert fake.values == {}
        dag.run(plan, echo)
    assert fake.values == {"inner": b"1"}


def output_of(program: str) -> str:
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert not done.stderr
    return done.stdout


FROM_A_NOTEBOOK = """
import aft, cloudpickle, pickle
from aft import dag

@aft.Client("/there").function
def double(txn, number):
    return 2 * number

frozen = cloudpickle.dumps(dag.Task(double, (), {}, (), 1))
del double
function = pickle.loads(frozen).function
print(function(None, 2), dag.Handler(function).names, vars(function))
"""


def test_a_function_of_the_main_script_travels_with_its_client() -> None:
    pytest.importorskip("cloudpickle")
    assert re.match(r"4 \['__main__.double'\] .*Client\('/there'", output_of(FROM_A_NOTEBOOK))


# A process can set the provider of OpenTelemetry only once.
TRACED = """
from aft import dag
from aft.testing import FakeAft
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

fake, exporter, provider = FakeAft(nodes=2), InMemorySpanExporter(), TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)

@dag.function
def work(txn, *before):
    pass

# The threads of an invoker have no context, and its events are text: only the token links the spans.
with dag.Invoker(dag.Handler(work, client=fake.client(1))) as platform:
    dag.run(lambda: dag.call(work, dag.call(work)), on=platform, client=fake.client())
spans = exporter.get_finished_spans()
names = {span.context.span_id: span.name for span in spans}
print(len({span.context.trace_id for span in spans}), "trace")
print(*(span.parent and names[span.parent.span_id] for span in spans if span.name == "__main__.work"))
"""


def test_a_dag_is_one_trace() -> None:
    pytest.importorskip("opentelemetry.sdk")
    assert output_of(TRACED) == "1 trace\naft.run_dag aft.run_dag\n"


class Lossy:
    """A platform that runs each call, and loses the first replies."""

    def __init__(self, client, losses):
        self.local, self.losses, self.runs = dag.Local(client), losses, []

    def start(self, task):
        future = self.local.start(task)
        self.runs.append(task.number)
        if self.losses.get(task.number):
            self.losses[task.number] -= 1
            future = Future()
            future.set_exception(dag.FunctionLost("the reply is lost"))
        return future


@dag.function
def charge(txn, *_after):
    return txn.increment("charged", 30)


def test_a_lost_function_runs_again_alone_and_counts_once(world):
    def plan():
        return dag.call(charge, dag.call(charge, dag.call(charge)))

    platform = Lossy(world.client, {2: 2})
    result = dag.run(plan, client=world.client, on=platform)
    assert (result.value, result.attempts, platform.runs) == (90, 1, [1, 2, 2, 2, 3])
    platform = Lossy(world.client, {1: 100})
    with pytest.raises(dag.FunctionLost):
        dag.run(plan, client=world.client, on=platform, retries=2)
    assert (platform.runs, world.client.get("charged")) == ([1, 1, 1], b"90")


def test_a_function_gets_few_tokens_after_a_wide_gather(world):
    sizes = []

    class Counting(dag.Local):
        def start(self, task):
            sizes.append(len(task.tokens))
            return super().start(task)

    def plan():
        return dag.call(charge, [dag.call(charge) for _ in range(40)])

    # At the default level, the increments would run serially.
    result = dag.run(plan, client=world.client, on=Counting(world.client), isolation="update-atomic")
    assert result.value == 41 * 30
    assert max(sizes) == 1
