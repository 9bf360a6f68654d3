"""What workers need: pools, batches, failures that end no loop, time-outs, and an orderly end."""

from __future__ import annotations

import asyncio
import contextlib
import math
from concurrent.futures import ThreadPoolExecutor

import pytest

import aft
import aft.aio
from aft._flows.base import retries
from aft.testing import FakeAft
from tests.responder import until
from tests.test_outbox import emit, payloads
from tests.world import World


def count(client, message):
    client.run(lambda txn: (txn.ack(message), txn.increment("n")))


def test_a_message_that_its_loop_has_acknowledged_has_an_error_of_its_own(world: World) -> None:
    client = world.client
    emit(client, b"1")
    (message,) = client.consume("orders", "mail")
    for call in (count, aft.Client.fail):
        with pytest.raises(aft.InvalidRequest, match="auto_ack") as raised:
            call(client, message)
        assert raised.value.reason == "message_acknowledged"


def test_a_message_that_another_consumer_has_handled_is_lost(world: World) -> None:
    client = world.client
    emit(client, b"1")
    with contextlib.closing(client.consume("orders", "mail", job_timeout=0.05)) as hung:
        message = next(hung)
        with contextlib.closing(client.consume("orders", "mail", wait=60)) as other:
            again = next(other)
            with pytest.raises(aft.UnexpectedValue):
                client.ack(message)
            client.ack(again)
        with pytest.raises(aft.UnexpectedValue) as raised:
            count(client, message)
    assert (raised.value.reason, again.deliveries, payloads(client)) == ("message_lost", 2, [])


def test_a_loop_that_goes_on_after_a_refusal_acknowledges_nothing() -> None:
    fake = FakeAft()
    client = fake.client()
    client.declare_group("orders", "mail", shared=True)
    emit(client, b"1", b"2")
    first, second, third = (client.consume("orders", "mail") for _ in range(3))
    _, message = next(first), next(second)
    fake.stall(31)
    assert next(third).payload == b"1"
    with pytest.raises(aft.UnexpectedValue):
        count(client, message)
    assert next(second) == message


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("end", [count, aft.Client.ack])
def test_a_pool_of_threads_handles_each_message_once(world: World, shared, end) -> None:
    client = world.client
    client.declare_group("orders", "mail", shared=shared)
    client.run(lambda txn: [txn.emit("orders", b"%d" % n, key=f"{n % 3}") for n in range(12)])

    def handle(message):
        assert client.groups("orders")[0].held <= 4
        end(client, message)
        return int(message.payload)

    with ThreadPoolExecutor(4) as pool:
        done = list(pool.map(handle, client.consume("orders", "mail", auto_ack=False, held=4)))
    assert (sorted(done), client.groups("orders")[0].backlog) == (list(range(12)), 0)


def test_batches_outlive_their_loops(world: World) -> None:
    client, sizes = world.client, []
    emit(client, *[b"1"] * 5)
    while batch := list(client.consume("orders", "mail", auto_ack=False, held=3, wait=0.05)):
        assert payloads(client) == []
        with client.transaction() as txn:
            for message in batch:
                txn.ack(message)
        sizes.append(len(batch))
    assert sizes == [3, 2]


def test_a_pool_renews_beyond_its_end_but_not_after_break() -> None:
    fake = FakeAft()
    client = fake.client()
    emit(client, b"1")
    (message,) = client.consume("orders", "mail", auto_ack=False)
    fake.advance(3600)
    assert payloads(client) == []
    client.fail(message, delay=0)
    for _ in client.consume("orders", "mail", auto_ack=False):
        break
    assert payloads(client) == []
    fake.advance(31)
    assert payloads(client) == [b"1"]


def test_a_job_of_a_pool_times_out_alone(world: World) -> None:
    client = world.client
    emit(client, b"hangs")
    loop = client.consume("orders", "mail", auto_ack=False, held=1, job_timeout=0.05, wait=60)
    with contextlib.closing(loop):
        assert [next(loop).deliveries for _ in range(2)] == [1, 2]


def test_a_loop_goes_on_after_a_failure(world: World, caplog: pytest.LogCaptureFixture) -> None:
    client, seen = world.client, []
    client.declare_group(
        "orders", "mail", pause=3600, pause_max=3600, deliveries_max=2, dead_letter_topic="x"
    )
    emit(client, b"bad", b"good")
    for message in client.consume("orders", "mail"):
        seen.append((message.payload, message.deliveries))
        if message.payload == b"bad":
            client.fail(message, delay=0.02)
    assert seen == [(b"bad", 1), (b"bad", 2), (b"good", 1)]
    assert (client.groups("orders")[0].dead_letters, caplog.text) == (1, "")


def test_the_body_of_a_closed_client_commits_and_takes_locks(world: World) -> None:
    client = world.client_with()
    emit(client, b"1", b"2")
    for message in client.consume("orders", "mail", wait=math.inf):
        client.close()
        with client.lock("job"):
            count(client, message)
    assert (world.client.get("n"), payloads(world.client)) == (b"1", [b"2"])
    with pytest.raises(aft.InvalidRequest, match="closed"):
        client.get("n")


def test_the_body_of_a_closed_client_keeps_its_lease() -> None:
    fake = FakeAft()
    client = fake.client()
    emit(client, b"1")
    for _ in client.consume("orders", "mail"):
        client.close()
        fake.advance(3600)
        assert payloads(fake.client()) == []


def test_a_closed_client_works_until_the_last_job_of_its_pool(world: World) -> None:
    async def use(client: aft.aio.AsyncClient) -> None:
        held = []
        async for message in client.consume("orders", "mail", auto_ack=False, wait=math.inf):
            held.append(message)
            if len(held) == 2:
                await client.aclose()
        for message in held:
            await client.ack(message)
        with pytest.raises(aft.InvalidRequest, match="closed"):
            await client.get("n")

    emit(world.client, b"1", b"2", b"3")
    world.awaited(use)
    assert payloads(world.client) == [b"3"]


def test_a_job_of_a_pool_goes_on_waiting_for_its_lock_when_the_client_closes(world: World) -> None:
    client = world.client_with()

    def job(message):
        with client.lock("stock"):
            count(client, message)

    emit(client, b"1")
    with ThreadPoolExecutor(1) as pool, world.client.lock("stock", ttl=600), client:
        for message in client.consume("orders", "mail", auto_ack=False, wait=math.inf):
            running = pool.submit(job, message)
            until(lambda: world.client.lock_status("stock").waiters)
            client.close()
    running.result()
    assert (world.client.get("n"), payloads(world.client)) == (b"1", [])


def test_another_wait_for_a_lock_ends_with_the_pool_of_a_closed_client(world: World) -> None:
    client = world.client_with()
    emit(client, b"1")
    with ThreadPoolExecutor(1) as thread, world.client.lock("leader", ttl=600):
        for message in client.consume("orders", "mail", auto_ack=False, wait=math.inf):
            waiting = thread.submit(client.lock("leader").__enter__)
            until(lambda: world.client.lock_status("leader").waiters)
            client.close()
            client.ack(message)
        with pytest.raises(aft.InvalidRequest, match="closed"):
            waiting.result(60)


def test_the_status_of_a_lock(world: World) -> None:
    client = world.client
    with client.lock("job", ttl=600) as lock:
        status = client.lock_status("job")
        assert (status.token, status.held, status.waiters) == (lock.token, True, 0)
        assert 500 < status.lease <= 600
    assert client.lock_status("job") == aft.LockStatus("job", None, 0, 0)


def test_cancelled_waiters_leave_no_lock_taken(world: World) -> None:
    async def use(client: aft.aio.AsyncClient) -> None:
        async def job(name):
            async with client.lock(name, ttl=3600):
                await asyncio.Event().wait()

        for turns in range(1, 8):
            tasks = [asyncio.create_task(job(f"job {turns}")) for _ in range(10)]
            for _ in range(turns):
                await asyncio.sleep(0)
            # anyio cancels a task again at each of its `await`.
            while not all(task.done() for task in tasks):
                for task in tasks:
                    task.cancel()
                await asyncio.sleep(0.01 * (turns % 2))
        for turns in range(1, 8):
            async with client.lock(f"job {turns}", wait=60):
                pass

    world.awaited(use)


def test_wrong_options_are_refused() -> None:
    client = FakeAft().client()
    for wrong in ({"held": 2}, {"auto_ack": 0}, {"auto_ack": False, "held": 0}, {"job_timeout": 0}):
        with pytest.raises(aft.InvalidRequest):
            client.consume("orders", "mail", **wrong)
    with pytest.raises(aft.WrongType):
        client.ack("an id")


def test_the_release_of_a_cancelled_waiter_is_repeated(world: World, monkeypatch) -> None:
    ask = retries.ask
    # The task is cancelled before it sees its token, and again in its release. Then a try is lost.
    after_grant = [asyncio.CancelledError()]
    before_release = [aft.SidecarUnavailable("the sidecar stalls"), asyncio.CancelledError()]

    def ask_with_trouble(request, *more):
        if before_release and any(step.HasField("release") for step in request.steps):
            raise before_release.pop()
        reply = yield from ask(request, *more)
        if after_grant and any(step.HasField("acquire") for step in request.steps):
            raise after_grant.pop()
        return reply

    async def use(client: aft.aio.AsyncClient) -> None:
        with pytest.raises(asyncio.CancelledError):
            async with client.lock("job", ttl=3600):
                pass
        async with client.lock("job", wait=30):
            assert not before_release

    monkeypatch.setattr(retries, "ask", ask_with_trouble)
    world.awaited(use)
