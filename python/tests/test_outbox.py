"""Messages go out if and only if their transaction commits."""

from __future__ import annotations

import asyncio
import itertools
import math
from concurrent.futures import ThreadPoolExecutor

import pytest

import aft
from aft.testing import FakeAft, Fault
from tests.world import World


def emit(client: aft.Client, *payloads: bytes) -> None:
    with client.transaction() as txn:
        for payload in payloads:
            txn.emit("orders", payload)


def payloads(client: aft.Client, group: str = "mail") -> list[bytes]:
    return [message.payload for message in client.consume("orders", group)]


def test_messages_come_in_order_and_once(world: World) -> None:
    client = world.client
    emit(client, b"1", b"2")
    emit(client, b"3")
    with pytest.raises(KeyError), client.transaction() as txn:
        txn.emit("orders", b"aborted")
        raise KeyError
    with client.transaction() as txn:
        message_id = txn.emit("a/b", b"other topic")
        assert payloads(client) == [b"1", b"2", b"3"]
    assert payloads(client) == []
    assert list(client.consume("a/b", "mail")) == [aft.Message(message_id, "a/b", b"other topic")]
    assert list(client.scan()) == []


def test_a_message_that_was_not_handled_comes_again(world: World) -> None:
    client = world.client
    emit(client, b"1", b"2", b"3")
    consumed = client.consume("orders", "mail")
    first, second = itertools.islice(consumed, 2)
    del consumed
    assert [first.payload, second.payload] == [b"1", b"2"]
    again = list(client.consume("orders", "mail"))
    assert again[0] == second
    assert [message.payload for message in again] == [b"2", b"3"]


def test_each_group_receives_all_messages(world: World) -> None:
    client = world.client
    assert payloads(client, "mail") == payloads(client, "audit") == []
    emit(client, b"1", b"2")
    assert payloads(client, "mail") == [b"1", b"2"]
    assert payloads(client, "mail") == []
    assert payloads(client, "audit") == [b"1", b"2"]
    assert payloads(client, "late") == []


def test_nothing_stays_of_a_message() -> None:
    fake = FakeAft()
    client = fake.client()
    payloads(client, "audit")
    number = 25
    emit(client, *(b"%d" % n for n in range(number)))
    mail, audit = client.consume("orders", "mail"), client.consume("orders", "audit")
    assert sum(1 for _ in zip(mail, audit, strict=True)) == number
    payloads(client, "mail")
    stored = fake._cluster.versions.newest(fake._cluster.now_ms())
    assert stored == {}


def test_a_group_that_is_gone_keeps_no_messages() -> None:
    fake = FakeAft()
    client = fake.client()
    payloads(client, "gone")
    emit(client, b"1")
    assert payloads(client, "mail") == [b"1"]
    fake.advance(6.9 * 86_400)
    assert payloads(client, "mail") == []
    assert any("messages" in key for key in fake._cluster.versions.newest(fake._cluster.now_ms()))
    fake.advance(0.2 * 86_400)
    payloads(client, "mail")
    stored = fake._cluster.versions.newest(fake._cluster.now_ms())
    assert not any("messages" in key for key in stored)


def test_a_consumer_can_wait_for_messages() -> None:
    fake = FakeAft()
    client = fake.client()
    emit(client, b"1")
    sleep = client._driver._sleep

    def emit_then_sleep(seconds: float) -> None:
        emit(fake.client(), b"2")
        sleep(seconds)

    client._driver._sleep = emit_then_sleep
    messages = client.consume("orders", "mail", poll=5)
    assert [next(messages).payload for _ in range(2)] == [b"1", b"2"]
    assert fake._now_s == 0, "a wait without an end lets no value expire"


@pytest.mark.parametrize("wait", [math.inf, 30])
def test_a_consumer_that_waits_lets_other_tasks_run(wait: float) -> None:
    fake = FakeAft()

    async def main() -> bytes:
        client = fake.async_client()
        await client.put("lease", b"mine", ttl=5)
        consumer = asyncio.ensure_future(anext(client.consume("orders", "mail", wait=wait)))
        while fake.requests["scan"] < 3:  # noqa: ASYNC110
            await asyncio.sleep(0)
        await client.run(lambda txn: txn.emit("orders", b"17"))
        return (await consumer).payload

    assert (asyncio.run(main()), fake.values) == (b"17", {"lease": b"mine"})


def test_tasks_consume(world: World) -> None:
    async def work(client: aft.aio.AsyncClient) -> list[bytes]:
        async with client.transaction() as txn:
            await txn.emit("orders", b"1")
        return [message.payload async for message in client.consume("orders", "mail")]

    assert world.awaited(work) == [b"1"]


def test_wrong_names_and_stores_are_refused() -> None:
    client = FakeAft().client()
    with pytest.raises(aft.InvalidRequest, match="topic must not be empty"):
        client.consume("", "mail")
    with pytest.raises(TypeError, match="group must be a str"):
        client.consume("orders", None)  # type: ignore[arg-type]
    with pytest.raises(aft.InvalidRequest, match="poll is 0"):
        client.consume("orders", "mail", poll=0)
    with client.transaction() as txn:
        with pytest.raises(aft.InvalidRequest, match="topic must not be empty"):
            txn.emit("", b"1")
        with pytest.raises(TypeError, match="must be bytes"):
            txn.emit("orders", "text")  # type: ignore[arg-type]
    without_scans = FakeAft(scans=False).client()
    with (
        pytest.raises(aft.Unsupported, match="no consumer would find"),
        without_scans.transaction() as txn,
    ):
        txn.emit("orders", b"1")


def test_a_failed_emit_keeps_the_rest_from_committing() -> None:
    fake = FakeAft()
    fake.fail_next("put", Fault.LOSE_REQUEST, after=1)
    with pytest.raises(aft.InvalidRequest, match="a write failed"), fake.client().transaction() as txn:
        txn.put("a", b"1")
        with pytest.raises(aft.SidecarUnavailable):
            txn.emit("orders", b"1")
    assert fake.values == {}


def test_a_group_that_begins_during_a_backlog_gets_later_messages(world: World) -> None:
    client = world.client
    emit(client, b"old", b"old")
    mail = client.consume("orders", "mail")
    next(mail)
    payloads(client, "audit")
    emit(client, b"new")
    assert [message.payload for message in mail] == [b"old", b"new"]
    assert payloads(client, "audit") == [b"new"]


def test_a_declared_group_gets_messages_until_it_is_removed(world: World) -> None:
    client = world.client
    client.declare_group("orders", "audit")
    emit(client, b"1")
    assert payloads(client, "mail") == payloads(client, "audit") == [b"1"]
    client.remove_group("orders", "audit")
    emit(client, b"2")
    assert (payloads(client, "mail"), payloads(client, "audit")) == ([b"2"], [])


def test_a_message_that_keeps_failing_becomes_a_dead_letter(world: World) -> None:
    client = world.client
    client.declare_group("orders", "mail", deliveries_max=2, dead_letter_topic="failed")
    emit(client, b"bad", b"good")
    assert [next(client.consume("orders", "mail")).payload for _ in range(2)] == [b"bad"] * 2
    assert payloads(client) == [b"good"]
    assert [message.payload for message in client.consume("failed", "people")] == [b"bad"]
    with pytest.raises(aft.InvalidRequest, match="both deliveries_max and dead_letter_topic"):
        client.declare_group("orders", "mail", deliveries_max=2)


def test_a_consumer_waits_for_a_time(world: World) -> None:
    client = world.client
    assert list(client.consume("orders", "mail", wait=0.05)) == []
    with ThreadPoolExecutor(1) as pool:
        message = pool.submit(next, client.consume("orders", "mail", wait=math.inf))
        emit(client, b"1")
        assert message.result().payload == b"1"
