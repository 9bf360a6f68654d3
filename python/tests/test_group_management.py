"""What an operator asks of a group: why a message has failed, a pause, and fewer messages."""

from __future__ import annotations

import contextlib

import pytest

import aft
from tests.test_outbox import emit, payloads
from tests.world import ON_ONE_WAY, World


def ids_of(client: aft.Client, **options: bool) -> list[str]:
    return [message.id for message in client.peek("orders", "mail", **options)]


@ON_ONE_WAY
def test_a_message_keeps_its_id_through_dead_letters_and_redrives(world: World) -> None:
    client = world.client
    client.declare_group("orders", "mail", deliveries_max=1, dead_letter_topic="failed")
    sent = client.run(lambda txn: txn.emit("orders", b"1", key="k")).value
    for _ in range(2):
        for message in client.consume("orders", "mail"):
            assert message.id == sent
            client.fail(message)
        assert ids_of(client, dead_letters=True) == [sent]
        assert client.redrive("orders", "mail", [sent]) == 1
    for message in client.consume("orders", "mail"):
        client.fail(message)
    assert [message.id for message in client.consume("failed", "alerts")] == [sent]


@ON_ONE_WAY
def test_dead_letters_outlast_the_limit_that_has_made_them(world: World) -> None:
    client = world.client
    client.declare_group("orders", "mail", deliveries_max=1, dead_letter_topic="failed")
    sent = [client.run(lambda txn: txn.emit("orders", b"1")).value for _ in range(2)]
    for message in client.consume("orders", "mail"):
        client.fail(message)
    for _ in range(2):
        client.declare_group("orders", "mail")
    assert client.groups("orders")[0].dead_letters == 2
    assert ids_of(client, dead_letters=True) == sent
    assert client.drop("orders", "mail", sent[1:]) == 1
    assert client.redrive("orders", "mail") == 1
    for message in client.consume("orders", "mail"):
        client.fail(message)
        break
    assert (ids_of(client), ids_of(client, dead_letters=True)) == (sent[:1], [])


@ON_ONE_WAY
@pytest.mark.parametrize("when", ["dead", "redriven", "held", "in its letter's job"])
def test_a_cancellation_follows_its_message_through_the_dead_letters(world: World, when: str) -> None:
    client = world.client
    client.declare_group("orders", "mail", deliveries_max=1, dead_letter_topic="failed")
    sent, other = (client.run(lambda txn: txn.emit("orders", b"1", delay=0.001)).value for _ in range(2))
    with contextlib.closing(client.consume("orders", "mail", wait=30)) as messages:
        for _ in range(2):
            client.fail(next(messages))

    def cancel(txn):
        txn.cancel("orders", sent)

    if when == "in its letter's job":
        with contextlib.closing(client.consume("failed", "alerts")) as letters:
            letter = next(letters)
            client.run(lambda txn: (cancel(txn), txn.ack(letter)))
    elif when == "dead":
        client.run(cancel)
    assert client.redrive("orders", "mail") == (2 if when in ("redriven", "held") else 1)
    if when == "held":
        with contextlib.closing(client.consume("orders", "mail")) as messages:
            message = next(messages)
            client.run(cancel)
            with pytest.raises(aft.UnexpectedValue):
                client.run(lambda txn: txn.ack(message))
    elif when == "redriven":
        client.run(cancel)
    assert [message.id for message in client.consume("orders", "mail")] == [other]


@ON_ONE_WAY
@pytest.mark.parametrize("end", ["redrive", "ack", "cancel and ack", "ack of the letter"])
def test_a_message_that_moves_before_its_cancellation_commits_has_no_effect(world, end) -> None:
    client = world.client
    client.declare_group("orders", "mail", deliveries_max=1, dead_letter_topic="failed")
    sent = client.run(lambda txn: txn.emit("orders", b"1", delay=0.001)).value
    with client.step(id="payment", name="pay") as payment:
        payment.cancel("orders", sent)
    with contextlib.closing(client.consume("orders", "mail", wait=30)) as messages:
        client.fail(next(messages))
    assert not end.endswith("ack") or client.redrive("orders", "mail") == 1
    client.finish(payment.token, lambda txn: None)
    if end == "redrive":
        assert client.redrive("orders", "mail") == 0
    else:
        with contextlib.closing(
            client.consume("failed" if "letter" in end else "orders", "mail")
        ) as copies:
            copy = next(copies)
            with pytest.raises(aft.UnexpectedValue):
                client.run(lambda txn: ("cancel" in end and txn.cancel("orders", sent), txn.ack(copy)))
    assert (ids_of(client), ids_of(client, dead_letters=True)) == ([], [])


def test_the_history_is_bounded(world: World) -> None:
    client = world.client
    client.declare_group("orders", "mail", pause=0.001, pause_max=0.001)
    emit(client, b"1")
    with pytest.raises(KeyError), contextlib.closing(client.consume("orders", "mail")) as loop:
        for message in loop:
            if message.deliveries == 6:
                raise KeyError("last")
            client.fail(message, error=f"{message.deliveries}" + "ä" * 10_000)
    (waiting,) = client.peek("orders", "mail")
    expected = [f"{number}" + "ä" * 499 for number in range(2, 6)]
    assert [past.error for past in waiting.history] == [*expected, "KeyError: 'last'"]
    assert client.explain("orders", "mail", waiting.id).history == waiting.history


@ON_ONE_WAY
def test_a_message_that_comes_again_goes_behind_those_that_have_waited(world: World) -> None:
    client, seen = world.client, []
    client.declare_group("orders", "mail", shared=True)
    client.run(
        lambda txn: [txn.emit("orders", name, key=name[:1].decode()) for name in (b"a1", b"a2", b"b")]
    )
    for message in client.consume("orders", "mail"):
        seen.append(message.payload)
        if len(seen) == 1:
            client.fail(message, delay=0.01)
    assert seen == [b"a1", b"b", b"a1", b"a2"]


@ON_ONE_WAY
def test_a_pause_outlasts_a_declaration(world: World) -> None:
    client = world.client
    client.declare_group("orders", "mail", shared=True)
    emit(client, b"1")
    client.pause_group("orders", "mail")
    client.declare_group("orders", "mail", shared=True)
    assert (payloads(client), client.groups("orders")[0].is_paused) == ([], True)
    client.resume_group("orders", "mail")
    assert (payloads(client), client.groups("orders")[0].is_paused) == ([b"1"], False)
    with pytest.raises(aft.InvalidRequest) as raised:
        client.pause_group("orders", "nobody")
    assert raised.value.reason == "unknown_group"


@ON_ONE_WAY
def test_drop_and_purge_concern_one_group(world: World) -> None:
    client = world.client
    client.declare_group("orders", "mail", shared=True, deliveries_max=1, dead_letter_topic="failed")
    client.declare_group("orders", "audit")
    emit(client, b"dead", b"dead", b"held", b"4", b"5")
    sent = ids_of(client)
    with contextlib.closing(client.consume("orders", "mail")) as loop:
        for _ in range(2):
            client.fail(next(loop))
        held = next(loop)
        assert client.drop("orders", "mail", [sent[0], held.id, "unknown"]) == 2
        with pytest.raises(aft.UnexpectedValue):
            client.run(lambda txn: txn.ack(held))
    assert (client.drop("orders", "mail", []), ids_of(client)) == (0, sent[3:])
    assert client.purge("orders", "mail") == 2
    assert (ids_of(client), ids_of(client, dead_letters=True)) == ([], [sent[1]])
    assert client.purge("orders", "mail", dead_letters=True) == 1
    assert [(one.backlog, one.dead_letters) for one in client.groups("orders")] == [(5, 0), (0, 0)]


@ON_ONE_WAY
def test_purge_empties_a_topic_without_a_group(world: World) -> None:
    emit(world.client, b"1", b"2")
    assert (world.client.purge("orders"), payloads(world.client)) == (2, [])
