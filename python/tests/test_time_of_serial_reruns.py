"""A serial rerun happens before the plan goes on from its calls, or else the plan is called again."""

import contextlib
import contextvars
import io
import queue
import random
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import aft
from aft import dag
from aft.testing import FakeAft
from tests.world import ON_ONE_WAY

PATIENCE_S = 120

tenant = contextvars.ContextVar("tenant", default="nobody")


@dag.function
def count(txn, key="count", *_after):
    number = int(txn.get(key) or 0) + 1
    txn.put(key, b"%d" % number)
    return number


@dag.function
def tick(txn, *_after):
    count(txn)


@dag.function
def look(txn, key="count"):
    return int(txn.get(key) or 0)


@dag.function
def store(txn, key, number):
    txn.put(key, b"%d" % (number + 1))


@dag.function
def load(txn, folder):
    for file in Path(folder).iterdir() if Path(folder).exists() else ():
        txn.put(file.name, b"loaded")
    count(txn)


@dag.function
def mark_tenant(txn):
    txn.put(tenant.get(), b"%d" % count(txn))


class Invoice:
    number = 0


@dag.function
def number_invoice(txn, invoice):
    invoice.number = count(txn)


@contextlib.contextmanager
def folder_with(name):
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, name).touch()
        yield folder


@pytest.fixture
def threads():
    with ThreadPoolExecutor(4) as pool:
        yield pool


@pytest.fixture(params=["inline", "threads", "events"])
def run(request, world, threads):
    """Run a plan without retries, on each kind of platform."""
    handler = dag.Handler(count, tick, look, store, load, client=world.client)
    with dag.Invoker(handler) as events:
        on = {"inline": None, "threads": threads, "events": events}[request.param]
        yield lambda plan, *args: dag.run(plan, *args, client=world.client, on=on, retries=0).value


@ON_ONE_WAY
@pytest.mark.parametrize(
    "wait",
    [
        dag.gather,
        lambda both: [one.result() for one in both],
        lambda both: both[1].result() or both[0].result(),
    ],
    ids=["together", "in order", "in reverse"],
)
def test_calls_find_the_files_of_the_block_in_which_the_plan_waits(world, run, wait):
    def plan():
        with folder_with("a") as a, folder_with("b") as b:
            wait([dag.call(load, a), dag.call(load, b)])

    run(plan)
    assert world.client.get_many(["a", "b", "count"]) == {"a": b"loaded", "b": b"loaded", "count": b"2"}


@ON_ONE_WAY
@pytest.mark.parametrize("end", [dag.gather, list])
def test_calls_in_the_thread_of_the_plan_need_their_block_only_until_they_return(world, end):
    def plan(names):
        branches = []
        while names:
            with folder_with(names.pop()) as folder:
                branches.append(dag.call(load, folder))
        return end(branches)

    dag.run(plan, list("abc"), client=world.client, retries=0)
    assert world.client.get_many([*"abc", "count"]) == dict.fromkeys("abc", b"loaded") | {"count": b"3"}


@ON_ONE_WAY
def test_a_replayed_call_gets_the_context_variables_of_its_first_run(world):
    def plan():
        # The look has missed the store, so the calls from the look on are replayed.
        branches = [dag.call(store, "other", 0), dag.call(look, "other")]
        for name in "ab":
            before = tenant.set(name)
            branches.append(dag.call(mark_tenant))
            tenant.reset(before)
        return branches

    assert dag.run(plan, client=world.client).value[1] == 1
    assert dict(world.client.items("")) == {"a": b"1", "b": b"2", "count": b"2", "other": b"1"}


@ON_ONE_WAY
def test_a_plan_finds_the_results_of_the_serial_run_in_its_objects(world, threads):
    def plan():
        invoices = [Invoice(), Invoice()]
        dag.gather([dag.call(number_invoice, invoice) for invoice in invoices])
        return [invoice.number for invoice in invoices]

    assert dag.run(plan, client=world.client).value == [1, 2]
    assert dag.run(plan, client=world.client, on=threads).value == [3, 4]


@ON_ONE_WAY
def test_a_gather_replays_no_call_of_an_earlier_gather(world, threads):
    runs = []

    @dag.function
    def prepare(txn, key):
        runs.append(key)
        return count(txn, key)

    def plan(rows):
        runs.append("plan")
        first = dag.gather(dag.call(prepare, "a"), dag.call(prepare, "b"))
        return first + dag.gather(*(dag.call(count) for _ in rows))

    for on, values in ((None, [1, 1, 1, 2]), (threads, [2, 2, 3, 4])):
        runs.clear()
        result = dag.run(plan, iter("xy"), client=world.client, on=on, retries=0)
        assert (result.value, result.attempts, sorted(runs)) == (values, 2, ["a", "b", "plan"])


@ON_ONE_WAY
@pytest.mark.parametrize("width", [1, 2])
def test_a_gather_replays_a_call_that_has_updated_an_old_version(world, run, width):
    rival = world.client_with()
    rival.put("0", b"0")

    def plan(rows):
        dag.call(look, "unrelated").result()
        rival.put("0", b"10")
        world.client.get("0")
        return dag.gather(*(dag.call(count, row) for row in rows))

    assert run(plan, iter("01"[:width])) == [11, 1][:width]


@ON_ONE_WAY
def test_a_replay_loses_no_update_that_rests_on_a_gathered_read(world, run):
    def two_writers():
        number = dag.call(look).result()
        return dag.gather(dag.call(store, "count", number), dag.call(store, "count", number))

    def missed_writer():
        first = dag.call(count)
        return dag.gather(first, dag.call(store, "count", dag.call(look).result()))

    with pytest.raises(aft.Conflict, match="parallel"):
        run(two_writers)
    run(missed_writer)
    assert world.client.get("count") == b"2"


def test_a_replay_waits_for_the_discarded_run_of_its_call(threads):
    has_begun, is_replaying, runs = threading.Event(), threading.Event(), []

    @dag.function
    def slow(txn):
        runs.append("begins")
        has_begun.set()
        assert is_replaying.wait(PATIENCE_S)
        runs.append("ends")

    def plan():
        both, last = [dag.call(count), dag.call(count)], dag.call(slow)
        assert has_begun.wait(PATIENCE_S)
        dag.gather(both)
        is_replaying.set()
        return last

    dag.run(plan, client=FakeAft().client(), on=threads)
    assert runs == ["begins", "ends"] * 2


class Late:
    """A platform on which a plan gathers its second call before its first one has started."""

    def __init__(self, client, threads):
        self.client, self.threads, self.has_gathered = client, threads, threading.Event()

    def start(self, task):
        def run():
            assert task.number > 1 or self.has_gathered.wait(PATIENCE_S)
            return task.run(self.client)

        return self.threads.submit(run)

    def gather_in_reverse(self, branches):
        first, *others = branches
        if not self.has_gathered.is_set():
            dag.gather(others)
            self.has_gathered.set()
        return dag.gather(first, *others)


@pytest.fixture
def late(world, threads):
    return Late(world.client, threads)


@ON_ONE_WAY
@pytest.mark.parametrize("wrap", [list, lambda names: io.StringIO("\n".join(names)), iter])
def test_an_overlap_with_an_earlier_gather_is_cured_inside_of_the_blocks(world, late, wrap):
    def plan(names):
        with contextlib.ExitStack() as blocks:
            folders = [blocks.enter_context(folder_with(name.strip())) for name in names]
            late.gather_in_reverse([dag.call(load, folder) for folder in folders])

    dag.run(plan, wrap("ab"), client=world.client, on=late, retries=0)
    assert world.client.get_many(["a", "b", "count"]) == {"a": b"loaded", "b": b"loaded", "count": b"2"}


class Inbox:
    def __init__(self):
        self.rows = [1, 2, 3, 4]
        self.waiting = queue.SimpleQueue()
        for row in self.rows:
            self.waiting.put(row)


def drained(inbox):
    """The search for a plan's input does not enter a global function."""
    return [inbox.rows.pop() for _ in range(len(inbox.rows))][:2]


@ON_ONE_WAY
@pytest.mark.parametrize("source", ["iterator", "argument", "attribute", "queue", "hidden"])
def test_a_late_overlap_replays_a_plan_that_has_used_up_its_input(world, late, source):
    inbox, rows = Inbox(), iter([1, 2])

    def calls(taken):
        late.gather_in_reverse([dag.call(tick) for _ in taken] or [dag.call(look)])

    plans = {
        "iterator": lambda _: calls(rows),
        "argument": lambda left: calls([left.pop(), left.pop()]),
        "attribute": lambda _: calls([inbox.rows.pop(), inbox.rows.pop()]),
        "queue": lambda _: calls([inbox.waiting.get(), inbox.waiting.get()]),
        "hidden": lambda _: calls(drained(inbox)),
    }
    dag.run(plans[source], left := [1, 2, 3, 4], client=world.client, on=late, retries=0)
    assert world.client.get("count") == b"2"
    assert min(len(left), inbox.waiting.qsize()) >= 2


@ON_ONE_WAY
@pytest.mark.parametrize("source", ["iterator", "argument", "variable"])
def test_a_plan_that_can_neither_be_replayed_nor_called_again_commits_nothing(world, late, source):
    variable, rows = [1, 2], iter([1, 2])

    def calls(taken):
        return taken and late.gather_in_reverse([dag.call(count) for _ in taken])

    plans = {
        "iterator": lambda _: calls(list(rows)),
        "argument": lambda left: calls([left.pop(), left.pop()]),
        "variable": lambda _: calls([variable.pop() for _ in range(len(variable))]),
    }
    with pytest.raises(aft.InvalidRequest, match="again"):
        dag.run(plans[source], [1, 2, 3, 4], client=world.client, on=late)
    assert world.client.get("count") is None


@ON_ONE_WAY
def test_no_replay_commits_a_number_that_the_plan_has_found_in_a_discarded_run(world, late):
    def plan(invoices):
        invoices = list(invoices)
        first, second = (dag.call(number_invoice, invoice) for invoice in invoices)
        second.result()
        number = invoices[1].number
        late.has_gathered.set()
        return first, dag.call(store, "journal", number)

    with pytest.raises(aft.InvalidRequest, match="used up"):
        dag.run(plan, iter([Invoice(), Invoice()]), client=world.client, on=late)
    assert world.client.get("journal") is None


@ON_ONE_WAY
def test_random_plans_count_as_if_their_calls_ran_in_order(world, run):
    def plan(seed):
        dice, branches, seen = random.Random(seed), [], {}
        for key in keys:
            after = dice.sample(branches, min(dice.randrange(2), len(branches)))
            branches.append(dag.call(count, key, *after))
            if dice.random() < 0.3:
                number = dice.randrange(len(branches))
                seen[number] = branches[number].result()
        return branches, seen

    for seed in range(15):
        keys = [f"{seed}/{key}" for key in random.Random(seed).choices("abcd", k=7)]
        expected = [keys[: number + 1].count(key) for number, key in enumerate(keys)]
        values, seen = run(plan, seed)
        assert values == expected
        assert seen == {number: expected[number] for number in seen}
        assert world.client.get_many(keys) == {key: b"%d" % keys.count(key) for key in keys}


@pytest.mark.parametrize("uses_input_up", [False, True])
def test_calls_on_a_pool_that_share_a_file_continue_where_the_last_one_has_left_it(uses_input_up):
    have_all_started = threading.Event()

    @dag.function
    def take_row(txn, rows):
        assert have_all_started.wait(PATIENCE_S)
        txn.put(f"row {count(txn)}", rows.readline().strip())

    def plan(numbers):
        rows = io.BytesIO(b"a\nb\nc\n")
        branches = [dag.call(take_row, rows) for _ in numbers]
        have_all_started.set()
        dag.gather(*branches)

    numbers = (number for number in range(3)) if uses_input_up else range(3)
    client = FakeAft().client()
    with ThreadPoolExecutor(1) as pool:
        dag.run(plan, numbers, client=client, on=pool)
        assert [client.get(f"row {number}") for number in (1, 2, 3)] == [b"a", b"b", b"c"]
