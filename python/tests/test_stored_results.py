"""A replay returns what the first run returned."""

from __future__ import annotations

import pickle
from collections.abc import Callable
from datetime import timedelta
from typing import Any, TypeVar

import pytest

import aft
from aft import dag
from aft.results import RESULT_BYTES_MAX
from aft.testing import FakeAft, Fault
from tests.world import ON_ONE_WAY, World

T = TypeVar("T")


@pytest.mark.parametrize(
    ("serializer", "value"),
    [
        ("json", {"price": 1.5, "items": ["lämp", None], "ok": True}),
        ("json", 0),
        ("json", None),
        ("pickle", (1, {2: b"3"})),
        ("bytes", b"\x00"),
    ],
)
def test_a_replay_returns_the_first_value(world: World, serializer: Any, value: object) -> None:
    def work(txn: aft.Transaction) -> object:
        txn.put("a", b"1")
        return value

    results = [world.client.run(work, id="event", serializer=serializer) for _ in range(2)]
    assert [(result.value, result.replayed) for result in results] == [(value, False), (value, True)]


def test_a_run_that_lost_returns_the_value_of_the_winner(world: World) -> None:
    client = world.client

    def work(txn: aft.Transaction, name: str) -> str:
        txn.get("a")
        if name == "outer":
            assert client.run(lambda txn: work(txn, "inner"), id="event").value == "inner"
        return name

    result = client.run(lambda txn: work(txn, "outer"), id="event")
    assert (result.value, result.replayed) == ("inner", True)


def test_two_callers_on_two_nodes_have_one_value() -> None:
    fake = FakeAft(nodes=2)

    def outer(txn: aft.Transaction) -> str:
        assert fake.client(1).run(lambda txn: "inner", id="event").value == "inner"
        return "outer"

    result = fake.client(0).run(outer, id="event")
    assert (result.value, result.replayed) == ("inner", True)


def test_an_id_with_a_successor(world: World) -> None:
    assert world.client.resolve("event") is aft.Outcome.ABORTED
    results = [world.client.run(lambda txn: "value", id="event") for _ in range(2)]
    assert [(result.value, result.replayed) for result in results] == [("value", False), ("value", True)]


@pytest.mark.parametrize(
    ("serializer", "value", "why"),
    [
        ("json", object(), "not JSON serializable"),
        ("json", (1, 2), "it has no tuples"),
        ("json", float("nan"), "not JSON compliant"),
        ("json", "x" * RESULT_BYTES_MAX, f"at most {RESULT_BYTES_MAX}"),
        ("pickle", lambda: None, "serializer='pickle'"),
        ("bytes", "text", "it is not bytes"),
    ],
)
def test_a_value_that_cannot_be_stored_is_refused_before_the_commit(
    serializer: Any, value: object, why: str
) -> None:
    fake = FakeAft()

    def work(txn: aft.Transaction) -> object:
        txn.put("a", b"1")
        return value

    with pytest.raises(aft.InvalidRequest, match=why):
        fake.client().run(work, id="event", serializer=serializer)
    assert fake.values == {}
    assert fake.running == []
    assert fake.client().run(work, id="event", serializer=None).value is value
    assert not fake.client().run(work, id="event", serializer=None).has_value
    assert fake.client().run(work, serializer=serializer).value is value, (
        "without an id, nothing is stored"
    )


def test_the_serializer_is_checked() -> None:
    client = FakeAft().client()
    with pytest.raises(aft.InvalidRequest, match="serializer is 'xml', and must be one of"):
        client.run(lambda txn: 1, serializer="xml")  # type: ignore[arg-type]
    client.run(lambda txn: 1, id="event", serializer="pickle")
    with pytest.raises(aft.InvalidRequest, match="with serializer='pickle', not 'auto'"):
        client.run(lambda txn: 1, id="event")


def returning(value: T) -> Callable[[aft.Transaction], T]:
    return lambda txn: value


def test_an_id_with_other_arguments_is_refused(world: World) -> None:
    client = world.client
    for value in (None, "value"):
        name = f"event-{value}"
        assert client.run(returning(value), id=name, fingerprint="lamp").value == value
        assert client.run(lambda txn: None, id=name, fingerprint=b"lamp").value == value
        assert client.run(lambda txn: None, id=name).value == value
        with pytest.raises(aft.InvalidRequest, match="another fingerprint"):
            client.run(lambda txn: None, id=name, fingerprint="desk")
    with pytest.raises(aft.InvalidRequest, match="fingerprint needs an id"):
        client.run(lambda txn: None, fingerprint="lamp")
    with pytest.raises(TypeError, match="fingerprint must be str or bytes"):
        client.run(lambda txn: None, id="x", fingerprint=7)  # type: ignore[arg-type]


def test_decorated_functions_have_a_fingerprint(world: World) -> None:
    @aft.transactional(client=world.client, fingerprint=lambda item, count=1: f"{item} {count}")
    def order(txn: aft.Transaction, item: str, count: int = 1) -> str:
        txn.put(item, b"%d" % count)
        return item

    assert order("lamp") == "lamp"
    assert [order.once("event", "desk", count=2).value for _ in range(2)] == ["desk", "desk"]
    with pytest.raises(aft.InvalidRequest, match="another fingerprint"):
        order.once("event", "desk")


@pytest.mark.parametrize("fault", [Fault.STORE_DOWN, Fault.LOSE_ANSWER, Fault.NO_SIDECAR])
def test_a_value_that_cannot_be_read_now_is_read_later(fault: Fault) -> None:
    fake = FakeAft()
    client = fake.client()
    client.run(lambda txn: "value", id="event")
    fake.fail_next("get", fault, times=2)
    assert client.run(lambda txn: "other", id="event").value == "value"
    fake.fail_next("get", fault, times=100_000)
    with pytest.raises(aft.AlreadyCommitted, match="its value cannot be read"):
        client.run(lambda txn: "other", id="event")


def test_a_value_is_kept_for_a_day() -> None:
    fake = FakeAft()
    client = fake.client()
    client.run(lambda txn: "value", id="event")
    fake.advance(86_400 - 1)
    assert client.run(lambda txn: "other", id="event").value == "value"
    fake.advance(2)
    assert fake._cluster.versions.newest(fake._cluster.now_ms()) == {}


def test_remember_keeps_a_value_longer() -> None:
    fake = FakeAft()
    client = fake.client()
    bill = aft.transactional(client=client, remember=timedelta(days=3))(lambda txn, value: value)
    bill.once("event", "value")
    fake.advance(3 * 86_400 - 1)
    assert bill.once("event", "other").value == "value"


def test_each_call_with_an_id_can_remember_it(world: World) -> None:
    client, week = world.client, 7 * 86_400
    for _ in range(2):
        client.run(lambda txn: txn.increment("n"), id="run", remember=week)
        client.increment("n", id="increment", remember=week)
        client.update("n", lambda old: b"%d" % (int(old) + 1), id="update", remember=week)
        dag.run(lambda: dag.call(count), client=client, id="dag", remember=week)
    assert client.get("n") == b"4"


@dag.function
def count(txn: aft.Transaction) -> None:
    txn.increment("n")


@pytest.mark.parametrize(
    "options",
    [{"remember": 60}, *({"id": "event", "remember": wrong} for wrong in (0, 367 * 86_400, "1d", True))],
)
def test_a_wrong_remember_is_refused(options: dict[str, object]) -> None:
    with pytest.raises(aft.InvalidRequest, match="remember"):
        FakeAft().client().run(lambda txn: None, **options)


def test_a_dag_that_run_dag_commits_has_a_value_too(world: World) -> None:
    client = world.client
    runs = []

    def dag(id: str) -> aft.Uncommitted[str]:  # noqa: A002
        runs.append(id)
        with client.step(id=id, name="first") as first:
            count = int(first.get("n") or b"0")
        with client.step(first.token, name="second") as second:
            if len(runs) == 1:
                client.put("n", b"5")
            second.put("n", b"%d" % (count + 1))
        return aft.Uncommitted("done", iter([second.token]))

    result = client.run_dag(dag, id="event", isolation="update-atomic")
    assert (result.value, result.replayed, result.attempts) == ("done", False, 2)
    assert client.get("n") == b"6"
    again = client.run_dag(dag, id="event")
    assert (again.value, again.replayed) == ("done", True)
    assert len(runs) == 2 + 1


def test_what_run_dag_cannot_commit_is_named() -> None:
    fake = FakeAft()
    client = fake.client()

    def other(id: str) -> aft.Uncommitted[None]:  # noqa: A002
        with client.step(id=aft.new_id(), name="first") as txn:
            txn.put("a", b"1")
        return aft.Uncommitted(None, txn.token)

    with pytest.raises(aft.InvalidRequest, match="began another transaction"):
        client.run_dag(other, id="event")

    def wrong(id: str) -> aft.Uncommitted[object]:  # noqa: A002
        with client.step(id=id, name="first") as txn:
            txn.put("a", b"1")
        return aft.Uncommitted(object(), txn.token)

    with pytest.raises(aft.InvalidRequest, match="not JSON serializable"):
        client.run_dag(wrong, id="event", serializer="json")
    assert fake.values == {}

    def alone(id: str) -> None:  # noqa: A002
        with client.transaction(id) as txn:
            txn.put("a", b"1")

    with pytest.raises(aft.InvalidRequest, match="can guard only what it commits itself"):
        client.run_dag(alone, id="event", isolation="serializable")  # type: ignore[call-overload]


@ON_ONE_WAY
@pytest.mark.parametrize(("serializer", "value"), [("auto", ("bill", 17)), ("pickle", None)])
def test_a_step_after_the_commit_gets_the_result_in_its_error(world, serializer, value):
    client = world.client
    with client.step(id="order", name="reserve") as first:
        first.put("item", b"lamp")
    client.finish(first.token, lambda txn: ("bill", 17), serializer=serializer)
    for step in (client.step(id="order", name="reserve"), client.step(first.token, name="charge")):
        with pytest.raises(aft.AlreadyCommitted) as raised, step:
            pass
        result = pickle.loads(pickle.dumps(raised.value)).result
        assert (result.id, result.replayed) == ("order", True)
        assert result.value == value if value is not None else not result.has_value
    assert aft.AlreadyCommitted("told by a program").result is None
