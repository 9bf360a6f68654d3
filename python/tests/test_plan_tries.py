"""How `aft.dag` tries again: with its functions in a row, or with its last function alone."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import aft
from aft import dag
from aft.dag._tries import reads_after
from aft.testing import FakeAft
from tests.test_parallel_updates import read, write
from tests.test_plans import add, charge, echo
from tests.world import ON_ONE_WAY


def three_updates():
    return [dag.call(add, "total", price) for price in (1, 10, 100)]


@ON_ONE_WAY
def test_updates_that_overlap_run_in_a_row_without_a_retry(world):
    client = world.client
    with ThreadPoolExecutor(3) as threads, dag.Invoker(dag.Handler(add, echo, client=client)) as events:
        for platform in (None, threads, events):
            for plan in (three_updates, lambda: dag.call(echo, three_updates())):
                client.put("total", b"0")
                assert dag.run(plan, client=client, on=platform, retries=0).value == [1, 11, 111]
                assert client.get("total") == b"111"


@ON_ONE_WAY
@pytest.mark.parametrize("isolation", [None, "serializable"])
def test_parallel_calls_draw_different_numbers(world, isolation):
    def plan():
        return [dag.call(charge) for _ in range(20)]

    result = dag.run(plan, client=world.client, isolation=isolation, retries=0)
    assert result.value == list(range(30, 601, 30))


@dag.function
def scan(txn):
    return int(dict(txn.items("st"))["stock"])


@dag.function
def take(txn, _stock):
    txn.add("stock", -1)


@ON_ONE_WAY
@pytest.mark.parametrize("look", [read, scan])
def test_an_update_that_a_row_would_lose_is_refused(world, look):
    client = world.client

    def in_pairs(change):
        return [dag.call(change, dag.call(look)) for _ in range(2)]

    def reads_first(change):
        return [dag.call(change, stock) for stock in (dag.call(look), dag.call(look))]

    def one_read(change):
        stock = dag.call(look)
        return [dag.call(change, stock), dag.call(change, stock)]

    client.put("stock", b"10")
    with dag.Invoker(dag.Handler(look, write, take, client=client)) as events:
        for plan, change in ((reads_first, write), (reads_first, take), (one_read, write)):
            with pytest.raises(aft.Conflict, match="parallel") as raised:
                dag.run(plan, change, client=client, on=events)
            assert (raised.value.reason, raised.value.key) == ("parallel_writes", "stock")
        for change in (write, take):
            dag.run(in_pairs, change, client=client, on=events, retries=0)
        dag.run(lambda: [one_read(take), in_pairs(take)], client=client, on=events, retries=0)
    assert client.get("stock") == b"2"


def test_a_row_joins_no_branch_that_the_plan_has_dropped():
    def plan():
        dag.call(add, "dropped")
        return dag.call(echo, three_updates())

    fake = FakeAft()
    with pytest.raises(dag.UnjoinedBranch):
        dag.run(plan, client=fake.client())
    assert fake.values == {}


class Busy:
    """A slow function, and one that updates a key which a rival changes twice."""

    def __init__(self, world):
        self.runs, rival, rivals = [], world.client_with(), [10, 100]

        @dag.function
        def work(txn):
            self.runs.append("work")
            txn.add("worked")
            return [1, 2]

        @dag.function
        def note(txn, items, answers=True, takes_item=False):
            self.runs.append("note")
            total = txn.increment("busy", items.pop() if takes_item else 2)
            if rivals:
                rival.run(lambda other: other.increment("busy", rivals.pop()), nested="separate")
            self.total = total
            return total if answers else None

        self.plan = lambda **options: dag.call(note, dag.call(work), **options)


@ON_ONE_WAY
@pytest.mark.parametrize(
    ("plan", "value", "works"),
    [
        (lambda busy: {"total": busy.plan()}, {"total": 112}, 1),
        (lambda busy: busy.plan(answers=False).result(), None, 1),
        (lambda busy: busy.plan(answers=False).result() or busy.total, 112, 3),
        (lambda busy: -busy.plan().result(), -112, 3),
        (lambda busy: busy.plan(takes_item=True), 112, 3),
    ],
    ids=["returned", "gathered None", "left in an object", "used by the plan", "changed argument"],
)
def test_only_the_last_call_runs_again_if_nothing_rests_on_it(world, plan, value, works):
    busy = Busy(world)
    result = dag.run(lambda: plan(busy), client=world.client, id="report")
    assert (result.value, busy.runs.count("work"), busy.runs.count("note")) == (value, works, 3)
    assert world.client.get_many(["worked", "busy"]) == {"worked": b"1", "busy": b"112"}


@ON_ONE_WAY
def test_runs_of_the_last_call_count_as_retries(world):
    busy = Busy(world)
    with pytest.raises(aft.Conflict) as raised:
        dag.run(busy.plan, client=world.client, retries=1)
    assert busy.runs == ["work", "note", "note"]
    assert raised.value.step.endswith("note")


@ON_ONE_WAY
def test_a_later_call_erases_no_deposit(world):
    bank = world.client_with()
    bank.put("wallet", b"100")

    def plan():
        dag.call(echo, 1).result()
        bank.increment("wallet", 50, id="deposit")
        return dag.call(echo, dag.call(add, "wallet", -30))

    assert dag.run(plan, client=world.client, retries=0).value == 120


def test_branches_that_disagree_run_in_a_row_in_the_third_try():
    fractured = aft.TransactionAborted("")
    fractured.reason = "fractured"
    for first, second_try in ((fractured, "moment"), (aft.Conflict(""), "newest")):
        assert reads_after("moment", first, 1) == second_try
        assert reads_after(second_try, fractured, 2) == "row"
    assert reads_after("newest", aft.Conflict(""), 9) == "newest", "a row cures no conflict"


@ON_ONE_WAY
def test_the_whole_plan_runs_again_if_an_earlier_read_binds_its_last_call(world):
    rival = world.client_with()
    rival.put_many({"price": b"1", "number": b"0"})

    @dag.function
    def look(txn):
        txn.get("price")

    @dag.function
    def draw(txn, _):
        number = txn.increment("number")
        rival.run(lambda other: other.put_many({"price": b"2", "number": b"7"}), id="once")
        return number

    result = dag.run(lambda: dag.call(draw, dag.call(look)), client=world.client, retries=1)
    assert result.value == 8
