"""A serial rerun replays the calls of a plan, and never runs on input that is used up."""

import collections
import csv
import dataclasses
import datetime
import decimal
import io
import types
from concurrent.futures import ThreadPoolExecutor
from zoneinfo import ZoneInfo

import pytest

import aft
from aft import dag
from aft.dag._contents import Contents
from aft.testing import FakeAft
from tests.world import ON_ONE_WAY


@pytest.fixture
def client():
    return FakeAft().client()


@dataclasses.dataclass
class Entry:
    amount: object


def add_to_total(txn, amount):
    total = int(txn.get("total") or 0) + int(amount)
    txn.put("total", b"%d" % total)
    return total


draw = dag.function(lambda txn, amount: add_to_total(txn, amount))


@dag.function
def book(txn, amount):
    add_to_total(txn, amount)
    return Entry(decimal.Decimal(amount))


@dag.function
def close(txn, note, *_):
    txn.put("closed", f"{note} {txn.get('total').decode()}".encode())


def popping(amounts):
    return [dag.call(book, amounts.pop()) for _ in range(len(amounts))]


PLANS = {
    "returns its branches": popping,
    "sees the same values": lambda amounts: dag.gather(*popping(amounts)),
    "joins in a call": lambda amounts: dag.call(close, "at", popping(amounts)),
    "goes on after a join": lambda amounts: (
        (dag.gather(*popping(amounts)) and dag.call(close, "at").result()) or dag.call(close, "again")
    ),
}


@ON_ONE_WAY
@pytest.mark.parametrize("name", PLANS)
def test_a_plan_that_empties_its_list_commits_all_its_work(world, name):
    with ThreadPoolExecutor(3) as threads:
        for platform in (None, threads):
            world.client.put("total", b"0")
            result = dag.run(PLANS[name], [1, 10, 100], client=world.client, on=platform, retries=0)
            assert (world.client.get("total"), result.attempts) == (b"111", 2)
            assert world.client.get("closed") in (None, b"at 111", b"again 111")


def test_a_plan_reads_on_in_its_iterator_after_a_replay(client):
    def plan(rows):
        for row in rows:
            dag.call(close, "at", [dag.call(book, amount) for amount in row]).result()

    dag.run(plan, csv.reader(["1,10", "100,1000"]), client=client)
    assert client.get("closed") == b"at 1111"


def test_a_replay_of_many_branches_survives_the_merge_of_their_tokens(client):
    dag.run(lambda amounts: len(dag.gather(*popping(amounts))), [1] * 40, client=client)
    assert client.get("total") == b"40"


def test_a_replay_gives_the_new_values_of_returned_branches(client):
    result = dag.run(lambda rows: [dag.call(draw, row) for row in rows], iter("12"), client=client)
    assert result.value == [1, 3]


@pytest.mark.parametrize("end", [lambda note: note, lambda note: dag.call(close, note)])
def test_a_plan_that_has_used_up_its_input_gathers_the_serial_values(client, end):
    def plan(amounts):
        return end(max(dag.gather(*(dag.call(draw, amount) for amount in amounts))))

    result = dag.run(plan, iter("12"), client=client, id="sum", retries=0)
    assert (result.value, client.get("closed")) in ((3, None), (None, b"3 3"))


def test_a_plan_gets_the_serial_values_of_any_class(client):
    class Number:
        def __init__(self, value):
            self.value = value

        def __eq__(self, other):
            return True

    wrapped = dag.function(lambda txn: Number(add_to_total(txn, 1)))
    result = dag.run(
        lambda: [one.value for one in dag.gather(dag.call(wrapped), dag.call(wrapped))], client=client
    )
    assert result.value == [1, 2]


def test_an_error_of_a_replayed_call_commits_nothing(client):
    @dag.function
    def reserve(txn, amount):
        if add_to_total(txn, amount) > 2:
            raise LookupError("sold out")

    with pytest.raises(LookupError):
        dag.run(lambda left: [dag.call(reserve, left.pop()) for _ in "ab"], [2, 2], client=client)
    assert client.get("total") is None


def test_a_replay_rewinds_the_files_of_its_calls(client):
    load = dag.function(lambda txn, file: add_to_total(txn, file.read()))
    files = [io.BytesIO(b"1"), io.BytesIO(b"10")]
    dag.run(lambda: [dag.call(load, files.pop()) for _ in range(len(files))], client=client)
    assert client.get("total") == b"11"


@pytest.mark.parametrize(("make", "take"), [(iter, next), (collections.deque, collections.deque.pop)])
def test_the_plan_makes_new_arguments_for_those_that_a_call_has_used_up(client, make, take):
    load = dag.function(lambda txn, rows: add_to_total(txn, take(rows)))
    dag.run(lambda: [dag.call(load, make([1])), dag.call(load, make([10]))], client=client)
    assert client.get("total") == b"11"


class Lazy:
    """Any look at it would load it."""

    def _load(self, *_):
        pytest.fail("the client has run code of an argument")

    __reduce_ex__ = __eq__ = __iter__ = __len__ = __repr__ = _load
    __class__ = property(_load)


@pytest.mark.parametrize("calls", [1, 2])
def test_a_plan_runs_no_code_of_its_arguments(client, calls):
    count = dag.function(lambda txn, _rows: add_to_total(txn, 1))
    dag.run(lambda: [dag.call(count, {"rows": Lazy()}) for _ in range(calls)], client=client)
    assert client.get("total") == b"%d" % calls


@pytest.mark.parametrize(
    "make",
    [
        lambda number: {"rows": [(number, "a"), {number}]},
        lambda number: collections.Counter(lamp=number),
        lambda number: Entry(bytearray(number)),
        lambda number: types.SimpleNamespace(lamp=number),
        lambda number: datetime.datetime(2030, 1, number, tzinfo=datetime.timezone.utc),
        lambda number: datetime.datetime(2030, 1, 1, tzinfo=ZoneInfo(f"Etc/GMT+{number}")),
        lambda number: datetime.datetime(2030, 1, 1, tzinfo=ZoneInfo.no_cache(f"Etc/GMT+{number}")),
        lambda number: [float("nan"), number],
    ],
)
def test_plain_data_is_compared_by_its_contents(make):
    contents = Contents(make(1))
    assert (contents.is_complete, contents.matches(make(1))) == (True, True)
    assert not contents.matches(make(2))


def test_contents_tell_types_apart_and_end_at_a_cycle():
    cycle = [1]
    cycle.append(cycle)
    assert Contents(cycle).matches(cycle)
    assert not Contents([1]).matches([True])
    assert not Contents([1]).matches((1,))


@ON_ONE_WAY
def test_branches_that_write_equal_values_are_told_the_remedy(world):
    def plan():
        return [dag.call(book, 1), dag.call(book, 1)]

    with pytest.raises(aft.Conflict, match="in one function, even if all would write the same value"):
        dag.run(plan, client=world.client, isolation="update-atomic")
    assert world.client.get("total") is None
