"""`job_timeout` in a pool: a job that waits uses up no delivery, and one that runs keeps its room."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import pickle
from concurrent.futures import ThreadPoolExecutor

import pytest

import aft
from aft.testing import FakeAft
from tests.test_outbox import emit
from tests.world import ON_ONE_WAY, World


def begin(*messages: aft.Message) -> None:
    """Read the payloads as the jobs of a pool do."""
    with ThreadPoolExecutor(1) as thread:
        thread.submit(lambda: [message.payload for message in messages]).result()


def pool_of(client: aft.Client, held: int, wait: float, timeout: float = 10):
    loop = client.consume("orders", "mail", auto_ack=False, held=held, job_timeout=timeout, wait=wait)
    return contextlib.closing(loop)


@pytest.fixture
def fake(monkeypatch: pytest.MonkeyPatch) -> FakeAft:
    # Threads that other tests have left would make each wait a real one.
    monkeypatch.setattr("aft.testing._fake.PATIENCE_S", 0)
    fake = FakeAft()
    fake.client().declare_group("orders", "mail", shared=True, deliveries_max=2, dead_letter_topic="x")
    return fake


@pytest.mark.parametrize("held", [2, 6, 100])
@pytest.mark.parametrize("has_processes", [False, True])
def test_a_stalled_pool_buries_nothing_and_piles_up_little(fake: FakeAft, held, has_processes) -> None:
    client, jobs = fake.client(), []
    emit(client, *(b"%d" % number for number in range(20)))
    with pool_of(client, held, wait=3600) as loop:
        for message in loop:
            jobs.append(message)
            if has_processes:
                pickle.dumps(message)
            elif len(jobs) <= 2:
                begin(message)
            if fake._clock() > 60:
                break
    counted = {one.payload for one in client.peek("orders", "mail") if one.history}
    dead = {one.payload for one in client.peek("orders", "mail", dead_letters=True)}
    assert {b"0"} <= counted | dead <= {b"0", b"1"}
    assert len(jobs) <= min(held, 20) + 4


def test_the_time_of_a_job_counts_from_its_beginning(fake: FakeAft) -> None:
    client = fake.client()
    emit(client, *[b"1"] * 30)
    for message in list(client.consume("orders", "mail", auto_ack=False, job_timeout=10)):
        begin(message)
        fake.advance(9)
        assert not list(client.consume("orders", "mail"))
        client.ack(message)
    assert client.groups("orders")[0].backlog == 0


@pytest.mark.parametrize("sign", [begin, pickle.dumps, "dropped"])
@pytest.mark.parametrize("held", [1, 4])
def test_a_pool_goes_on_after_jobs_that_have_raised(fake: FakeAft, sign, held: int) -> None:
    client, tracebacks, done = fake.client(), [], []
    emit(client, *(b"%d" % number for number in range(6)))
    with pool_of(client, held, wait=3600) as loop:
        for message in loop:
            if message.deliveries == 2 and message.payload != b"0":
                done.append(message.payload)
                client.ack(message)
            elif sign != "dropped":
                sign(message)
                tracebacks.append(message)
    assert sorted(done) == [b"1", b"2", b"3", b"4", b"5"]
    assert [one.payload for one in client.peek("orders", "mail", dead_letters=True)] == [b"0"]


@ON_ONE_WAY
def test_a_late_acknowledgement_counts_until_another_consumer_asks(world: World) -> None:
    client = world.client
    client.declare_group("orders", "mail", shared=True)
    emit(client, b"1", b"2")
    first, second = client.consume("orders", "mail", auto_ack=False, job_timeout=3)
    begin(first, second)
    if world._fake:
        world._fake.advance(4)
    client.ack(first)
    with contextlib.closing(client.consume("orders", "mail", wait=60)) as other:
        again = next(other)
    assert (again, again.deliveries) == (second, 2)


def test_the_message_of_such_a_pool_is_a_plain_one(fake: FakeAft) -> None:
    emit(fake.client(), b"1")
    (message,) = fake.client().consume("orders", "mail", auto_ack=False, job_timeout=10)
    for twin in (
        pickle.loads(pickle.dumps(message)),
        copy.deepcopy(message),
        dataclasses.replace(message),
    ):
        assert type(twin) is aft.Message
        assert (twin, hash(twin), repr(twin), vars(twin)) == (
            message,
            hash(message),
            repr(message),
            vars(message),
        )
