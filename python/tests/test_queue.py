"""Consumers share a group, hold their messages, and acknowledge them in transactions."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import threading
from datetime import datetime, timedelta, timezone

import pytest
import reservations

import aft
import aft.aio
from aft.testing import FakeAft, Fault
from tests.test_outbox import emit, payloads
from tests.world import World


def test_a_second_consumer_stands_by(world: World) -> None:
    client = world.client
    emit(client, b"1", b"2")
    with contextlib.closing(client.consume("orders", "mail")) as active:
        assert next(active).payload == b"1"
        assert payloads(client) == []
        assert [message.payload for message in active] == [b"2"]


def test_shared_consumers_keep_the_order_of_a_key(world: World) -> None:
    client = world.client
    client.declare_group("orders", "mail", shared=True)
    client.run(
        lambda txn: [txn.emit("orders", text.encode(), key=text[0]) for text in ("a1", "a2", "b1")]
    )
    with contextlib.closing(client.consume("orders", "mail")) as first:
        assert next(first).key == "a"
        assert payloads(client) == [b"b1"]
        assert [message.payload for message in first] == [b"a2"]


def test_a_delayed_message_blocks_no_other_and_can_be_cancelled(world: World) -> None:
    client = world.client
    with client.transaction() as txn:
        txn.emit("orders", b"far", at=datetime.now(timezone.utc) + timedelta(days=300))
        txn.emit("orders", b"now")
        cancelled = txn.emit("orders", b"cancelled", delay=0.05)
        txn.emit("orders", b"soon", delay=0.1)
    client.run(lambda txn: txn.cancel("orders", cancelled))
    with contextlib.closing(client.consume("orders", "mail", wait=30)) as messages:
        assert [next(messages).payload for _ in range(2)] == [b"now", b"soon"]


def test_a_wait_without_an_end_reaches_the_next_due_time_of_the_fake(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Earlier tests may have left threads, which the fake would wait for.
    monkeypatch.setattr(threading, "active_count", lambda: 1)
    client = FakeAft().client()
    client.run(lambda txn: txn.emit("orders", b"1", delay=timedelta(days=3)))
    client.put("offer", b"", ttl=2 * 86_400)
    assert next(client.consume("orders", "mail", wait=math.inf)).payload == b"1"
    assert client.get("offer") is None


def test_an_ack_takes_effect_once(world: World) -> None:
    client = world.client
    emit(client, b"1")

    def work(txn: aft.Transaction) -> None:
        txn.ack(message)
        txn.increment("n")

    with contextlib.closing(client.consume("orders", "mail")) as messages:
        message = next(messages)
        client.run(work)
    with pytest.raises(aft.UnexpectedValue):
        client.run(work)
    assert (payloads(client), client.get("n")) == ([], b"1")


def test_a_message_that_was_given_back_takes_no_ack(world: World) -> None:
    emit(world.client, b"1")
    message = next(world.client.consume("orders", "mail"))
    with pytest.raises(aft.UnexpectedValue) as raised:
        world.client.run(lambda txn: txn.ack(message))
    assert raised.value.reason == "message_lost"
    assert str(raised.value).endswith("(go on with the next message)")


def test_a_key_stays_busy_until_the_body_ends(world: World) -> None:
    client = world.client
    client.declare_group("orders", "mail", shared=True)
    client.run(lambda txn: [txn.emit("orders", payload, key="a") for payload in (b"1", b"2")])
    with contextlib.closing(client.consume("orders", "mail")) as messages:
        first = next(messages)
        client.run(lambda txn: txn.ack(first))
        assert payloads(client) == []
    assert payloads(client) == [b"2"]


def test_a_lease_is_renewed_and_a_paused_consumer_cannot_commit() -> None:
    fake = FakeAft()
    client = fake.client()
    emit(client, b"1")
    slow, other = client.consume("orders", "mail", lease=5), client.consume("orders", "mail")
    message = next(slow)
    fake.advance(3600)
    assert payloads(client) == []
    with pytest.raises(aft.Conflict), client.transaction() as txn:
        txn.ack(message)
        fake.stall(6)
        assert next(other).deliveries == 2


def test_pauses_grow_up_to_their_limit() -> None:
    fake = FakeAft()
    client = fake.client()
    client.declare_group("orders", "mail", pause=10, pause_max=30)
    emit(client, b"1")
    seen = [(next(client.consume("orders", "mail")).deliveries, round(fake._now_s)) for _ in range(4)]
    assert seen == [(1, 0), (2, 10), (3, 30), (4, 60)]


def test_dead_letters_are_listed_and_sent_again(world: World) -> None:
    client = world.client
    client.declare_group("orders", "mail", deliveries_max=1, dead_letter_topic="failed")
    emit(client, b"bad", b"good")
    next(client.consume("orders", "mail"))
    assert [(one.group, one.backlog, one.dead_letters) for one in client.groups("orders")] == [
        ("mail", 1, 1)
    ]
    (dead,) = client.peek("orders", "mail", dead_letters=True)
    assert (dead.payload, dead.deliveries) == (b"bad", 1)
    assert (client.redrive("orders", "mail", []), client.redrive("orders", "mail")) == (0, 1)
    assert payloads(client) == [b"good", b"bad"]


def test_a_loop_outlasts_an_outage_and_a_lost_reply(caplog: pytest.LogCaptureFixture) -> None:
    fake = FakeAft()
    emit(fake.client(), b"1")
    for fault in (Fault.STORE_DOWN, Fault.RESTARTING):
        fake.fail_next("scan", fault, times=300)
    fake.fail_next("scan", Fault.LOSE_ANSWER)
    assert next(fake.client().consume("orders", "mail", wait=math.inf)).deliveries == 1
    assert caplog.text.count("waits for the sidecar") == 1


def test_a_short_wait_outlasts_a_longer_outage_but_not_every_one() -> None:
    fake = FakeAft()
    client = fake.client()
    emit(client, b"1")
    fake.fail_next("scan", Fault.STORE_DOWN, times=100)
    assert [message.payload for message in client.consume("orders", "mail", wait=1)] == [b"1"]
    fake.fail_next("scan", Fault.STORE_DOWN, times=1000)
    for wait in (None, 1):
        with pytest.raises(aft.StoreUnavailable):
            next(client.consume("orders", "mail", wait=wait))


def test_a_closed_client_renews_no_lease() -> None:
    fake = FakeAft()
    emit(fake.client(), b"1")
    with fake.client() as closed:
        forgotten = closed.consume("orders", "mail")
        next(forgotten)
    fake.advance(31)
    assert payloads(fake.client()) == [b"1"]


def test_closing_the_client_acknowledges_the_last_message(world: World) -> None:
    client = world.client_with()
    emit(client, b"1", b"2")
    for _ in client.consume("orders", "mail", wait=math.inf):
        client.close()
    assert payloads(world.client) == [b"2"]


def test_closing_the_client_ends_a_task_that_waits(world: World) -> None:
    async def use(client: aft.aio.AsyncClient) -> object:
        waiting = asyncio.ensure_future(anext(client.consume("orders", "mail", wait=math.inf), "ended"))
        while not client._driver.waits._interrupts and not client._driver.transport.is_in_memory:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        await asyncio.wait([waiting], timeout=0.05)
        await client.aclose()
        return await waiting

    assert world.awaited(use) == "ended"


def test_a_new_loop_gets_the_message_of_a_dropped_one(world: World) -> None:
    async def use(client: aft.aio.AsyncClient) -> list[bytes]:
        async for _ in client.consume("orders", "mail"):
            break
        return [message.payload async for message in client.consume("orders", "mail")]

    emit(world.client, b"1")
    assert world.awaited(use) == [b"1"]


def test_the_recipe_frees_only_the_unpaid_item() -> None:
    fake, mails = FakeAft({"stock": b"5"}), []
    client = fake.client()
    reservations.declare(client)
    for order in "ab":
        client.run(functools.partial(reservations.reserve, order=order, seconds=900))
    client.run(functools.partial(reservations.pay, order="a"))
    fake.advance(901)
    reservations.end_reservations(client, wait=0)
    reservations.send_mails(client, lambda _, text: mails.append(text), wait=0)
    assert mails == ["a is reserved", "b is reserved", "a is paid", "b has expired"]
    assert fake.values["stock"] == b"4"


def test_wrong_options_are_refused() -> None:
    client, now = FakeAft(isolation="read-atomic").client(), datetime.now(timezone.utc)
    for wrong in (
        {"delay": -1},
        {"delay": 1e9},
        {"delay": 1, "at": now},
        {"at": datetime.now()},
        {"at": now + timedelta(days=400)},
        {"key": "k" * 129},
    ):
        with pytest.raises(aft.InvalidRequest), client.transaction() as txn:
            txn.emit("orders", b"", **wrong)
    with pytest.raises(aft.InvalidRequest, match="lease is 0"):
        client.consume("orders", "mail", lease=0)
    with pytest.raises(aft.Unsupported, match="isolation"):
        client.declare_group("orders", "mail", shared=True)
    emit(client, b"1")
    with pytest.raises(aft.Unsupported, match="isolation"), client.transaction() as txn:
        txn.ack(next(client.consume("orders", "mail")))
