"""Guarded transactions lose no updates."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import aft
import aft.aio
from aft.testing import FakeAft, Fault
from tests.world import World


def test_a_lost_update_is_a_conflict(world: World) -> None:
    client = world.client
    client.put("stock", b"10")
    conflict = pytest.raises(aft.Conflict)
    with conflict as caught, client.transaction("order", isolation="update-atomic") as txn:
        assert txn.get("stock") == b"10"
        client.put("stock", b"5")
        txn.put_many({"stock": b"9", "order": b"1"})
    assert isinstance(caught.value, aft.RetryableError)
    assert client.get_many(["stock", "order"]) == {"stock": b"5", "order": None}
    # The id stays open.
    with client.transaction("order", isolation="update-atomic") as txn:
        assert txn.id == "order"
        txn.put("stock", txn.get("stock") or b"")


def test_a_key_that_came_or_went_is_a_conflict(world: World) -> None:
    client = world.client
    client.put("goes", b"1")
    changes: dict[str, Callable[[], None]] = {
        "comes": lambda: client.put("comes", b"1"),
        "goes": lambda: client.delete("goes"),
    }
    for key, change in changes.items():
        with pytest.raises(aft.Conflict), client.transaction(isolation="update-atomic") as txn:
            txn.get(key)
            change()
            txn.put(key, b"2")


def test_only_serializable_transactions_guard_what_they_only_read(world: World) -> None:
    client = world.client
    client.put_many({"read": b"1", "k/1": b"1"})

    def skewed(isolation: aft.Isolation, read: Any, change: Any) -> None:
        with client.transaction(isolation=isolation) as txn:
            read(txn)
            change()
            txn.put("written", isolation.encode())

    cases: tuple[tuple[Any, Any], ...] = (
        (lambda txn: txn.get("read"), lambda: client.put("read", b"2")),
        (lambda txn: txn.get("missing"), lambda: client.put("missing", b"2")),
        (lambda txn: list(txn.scan("k/")), lambda: client.put("k/2", b"2")),
    )
    for read, change in cases:
        with pytest.raises(aft.Conflict):
            skewed("serializable", read, change)
        assert client.get("written") != b"serializable"
        skewed("update-atomic", read, change)
        assert client.get("written") == b"update-atomic"
        client.delete_many(["missing", "k/2"])


def test_a_transaction_without_writes_sees_the_latest_state(world: World) -> None:
    client = world.client
    client.put_many({"a": b"1", "b": b"1"})
    with pytest.raises(aft.Conflict), client.transaction(isolation="serializable") as txn:
        assert txn.get("a") == b"1"
        client.put("a", b"2")
    with pytest.raises(aft.Conflict), client.transaction(isolation="serializable") as txn:
        assert txn.get("a") == b"2"
        client.put("a", b"3")
        client.put("b", b"3")
        assert txn.get("b") == b"3"


def test_a_counter_loses_nothing(world: World) -> None:
    with ThreadPoolExecutor(4) as pool:
        sums = list(pool.map(lambda _: world.client.increment("count"), range(60)))
    assert sorted(sums) == list(range(1, 61))
    assert world.client.get("count") == b"60"


def test_updates_of_one_process_take_turns(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("aft.aio._transports.TURN_WAIT_S", 600)
    calls = []

    def append(old: bytes | None) -> bytes:
        calls.append(old)
        return (old or b"") + b"x"

    async def use(client: aft.aio.AsyncClient) -> None:
        await asyncio.gather(*(client.update("a", append, deadline=600) for _ in range(20)))

    world.awaited(use)
    assert calls == [None, *(b"x" * count for count in range(1, 20))]


def test_an_update_that_hangs_does_not_hold_up_the_others(world: World) -> None:
    has_begun, may_end = threading.Event(), threading.Event()

    def hangs(old: bytes | None) -> bytes:
        has_begun.set()
        may_end.wait(120)
        return b"%d" % (int(old or 0) + 10)

    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(world.client.update, "count", hangs, deadline=600)
        assert has_begun.wait(120)
        assert world.client.increment("count") == 1
        may_end.set()
        assert slow.result() == b"11"


def test_runs_retry_conflicts(world: World) -> None:
    client = world.client
    tries = []

    def add(txn: aft.Transaction) -> int:
        tries.append(txn.attempt)
        count = int(txn.get("count") or b"0")
        if len(tries) == 1:
            client.put("count", b"10")
        txn.put("count", b"%d" % (count + 1))
        return count + 1

    assert client.run(add, isolation="update-atomic").value == 11
    assert len({aft.base_of(attempt) for attempt in tries}) == 1
    tries.clear()
    assert world.client_with(isolation="serializable").run(add).value == 11
    tries.clear()
    assert aft.transactional(client=client, isolation="serializable")(add)() == 11
    tries.clear()
    assert aft.transactional(client=client)(add)() == 11
    tries.clear()
    unguarded = aft.transactional(client=client, isolation="read-atomic")(add)
    assert unguarded() == 12, "the update of the other client is lost"


def test_increments(world: World) -> None:
    client = world.client
    assert client.increment("n") == 1
    assert client.increment("n", by=-11) == -10
    assert client.get("n") == b"-10"
    assert [client.increment("n", id="event") for _ in range(2)] == [-9, -9]
    client.put("text", b"1.5")
    with pytest.raises(aft.InvalidRequest, match=r"the value of .text. is no .* needs a whole number"):
        client.increment("text")
    with pytest.raises(TypeError, match="by must be an int"):
        client.increment("n", by=0.5)  # type: ignore[arg-type]
    client.increment("short", ttl=0.3)
    world.wait(0.3, lambda: client.get("short") is None)


def test_updates(world: World) -> None:
    client = world.client
    assert client.update("list", lambda old: (old or b"") + b"a") == b"a"
    assert client.update("list", lambda old: (old or b"") + b"b") == b"ab"
    assert [client.update("list", lambda old: (old or b"") + b"c", id="e") for _ in range(2)] == [
        b"abc"
    ] * 2
    assert client.update("list", lambda old: None) is None
    assert client.get("list") is None
    assert client.update("list", lambda old: old) is None


def test_writes_that_expect_a_value(world: World) -> None:
    client = world.client
    assert client.put_if_absent("lock", b"me")
    assert not client.put_if_absent("lock", b"you")
    client.put("lock", b"you", expected=b"me")
    with pytest.raises(aft.UnexpectedValue, match="'lock'"):
        client.put("lock", b"me", expected=b"me")
    with pytest.raises(aft.UnexpectedValue):
        client.put("lock", b"me", expected=None)
    assert client.get("lock") == b"you"
    with pytest.raises(aft.Conflict), client.transaction() as txn:
        assert txn.put_if_absent("other", b"me", ttl=60)
        client.put("other", b"you")
    assert client.get("other") == b"you"


def test_tasks_lose_nothing(world: World) -> None:
    async def work(client: aft.aio.AsyncClient) -> None:
        assert await client.increment("n", 2) == 2
        assert await client.update("n", lambda old: (old or b"") + b"0") == b"20"
        assert await client.put_if_absent("m", b"1")
        await client.put("m", b"2", expected=b"1")
        with pytest.raises(aft.Conflict):
            async with client.transaction(isolation="serializable") as txn:
                await txn.put("n", await txn.get("m") or b"")
                await client.put("m", b"3")

    world.awaited(work)


@pytest.mark.parametrize("isolation", ["update-atomic", "read-atomic"])
def test_a_guard_of_one_function_holds_for_the_whole_dag(isolation: aft.Isolation) -> None:
    fake = FakeAft({"n": b"1"}, nodes=2)
    with fake.client(0).step(isolation=isolation, id=aft.new_id(), name="first") as first:
        first.get("n")
    fake.client().put("n", b"2")
    token = aft.Token.parse(str(first.token))
    assert token.isolation == isolation
    with fake.client(1).step(token, name="second") as second:
        second.put("n", b"3")
    is_guarded = isolation == "update-atomic"
    expected = pytest.raises(aft.Conflict) if is_guarded else contextlib.nullcontext()
    with expected, fake.client(0).step(second.token, name="last") as last:
        last.commit()
    assert fake.values["n"] == (b"2" if is_guarded else b"3")


def test_a_store_that_cannot_guard_is_named_at_the_start() -> None:
    fake = FakeAft({"n": b"1"}, isolation="update-atomic")
    client = fake.client()
    assert client.increment("n") == 2
    refused = pytest.raises(aft.Unsupported, match="isolation='serializable': planned by the test")
    with refused, client.transaction(isolation="serializable"):
        pytest.fail("the block must not run")
    unguarded = FakeAft({"n": b"1"}, isolation="read-atomic").client()
    with pytest.raises(aft.Unsupported, match="update-atomic"):
        unguarded.increment("n")
    with pytest.raises(aft.Unsupported, match="update-atomic"), unguarded.transaction() as txn:
        txn.put_if_absent("a", b"1")


def test_unknown_levels_are_refused() -> None:
    fake = FakeAft()
    client = fake.client()
    wrong: Any = "snapshot"
    for use in (
        lambda: client.transaction(isolation=wrong),
        lambda: client.step(isolation=wrong, id=aft.new_id(), name="first"),
        lambda: client.run(lambda txn: None, isolation=wrong),
        lambda: client.run_dag(lambda _: None, isolation=wrong),
        lambda: aft.Client("/tmp/aft", isolation=wrong),
    ):
        with pytest.raises(aft.InvalidRequest, match="isolation is 'snapshot', and must be one of"):
            use()


def test_a_guarded_commit_is_not_repeated_without_its_guard() -> None:
    fake = FakeAft({"n": b"1"})
    client = fake.client()
    fake.fail_next("commit", Fault.LOSE_REQUEST, times=3)
    with (
        pytest.raises(aft.OutcomeUnknown) as caught,
        client.transaction(isolation="update-atomic") as txn,
    ):
        txn.get("n")
        client.put("n", b"5")
        txn.put("n", b"2")
    assert client.resolve(caught.value) is aft.Outcome.ABORTED
    assert fake.values == {"n": b"5"}


def test_tests_can_plan_a_conflict() -> None:
    fake = FakeAft({"n": b"1"})
    fake.fail_next("commit", Fault.CONFLICT)
    result = fake.client().run(lambda txn: txn.put("n", b"2"))
    assert (result.attempts, fake.values) == (2, {"n": b"2"})
    with pytest.raises(ValueError, match="only a commit"):
        fake.fail_next("put", Fault.CONFLICT)


@pytest.mark.parametrize(("took_s", "pause_s"), [(0.001, 0.004), (1, 0.1), (5, 0.1)])
def test_pauses_after_conflicts_stay_short(took_s: float, pause_s: float) -> None:
    fake = FakeAft()
    client = fake.client()
    began: list[float] = []

    def work(txn: aft.Transaction) -> None:
        began.append(fake._now_s)
        fake.advance(took_s)
        if len(began) < 5:
            raise aft.Conflict("another transaction was faster", txn.id)

    client.run(work)
    pauses = [later - earlier - took_s for earlier, later in itertools.pairwise(began)]
    assert pauses == pytest.approx([pause_s] * 4)
