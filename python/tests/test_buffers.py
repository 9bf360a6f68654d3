"""Writes wait in the client, and the beginning waits for the first read. A function sees neither."""

import asyncio
import contextlib
import math
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import aft
import aft.aio
from aft._flows.attempts import operations
from aft._protocol import sidecar as _sidecar
from aft._protocol.encoding import parsed
from aft._protocol.sidecar import BUFFER_BYTES_MAX, BUFFER_KEYS_MAX, SILENCE_MAX_S
from tests.responder import until
from tests.sidecar import BINARY, Sidecar
from tests.test_fork import child_ends_quietly


@pytest.fixture
def start(ipc_dir):
    """Start a sidecar with options. Gives a client that knows the sidecar."""
    if BINARY is None:
        pytest.skip("the daemon is not built")
    with contextlib.ExitStack() as stack:

        def start(*options):
            stack.callback(Sidecar(ipc_dir, "--storage=memory", *options).end, signal.SIGKILL)
            client = stack.enter_context(aft.Client(ipc_dir, deadline=60))
            client.info()
            return client

        yield start


def test_a_transaction_reads_its_own_writes(world):
    client = world.client
    client.put_many({"a": b"old", "b": b"old", "n": b"5"})
    with client.transaction(keys=["a", "b"]) as txn:
        changed = bytearray(b"new")
        txn.put("a", changed)
        changed[:] = b"bad"
        assert txn.get_many(["b", "a", "c"]) == {"b": b"old", "a": b"new", "c": None}
        txn.delete("b")
        txn.put("c", b"1")
        txn.put("c", b"2")
        assert dict(txn.items()) == {"a": b"new", "c": b"2", "n": b"5"}
        txn.put("n", b"7")
        assert txn.increment("n", 3) == 10
        assert txn.update("n", lambda old: old + b"0") == b"100"
        assert txn.update("c", lambda old: None) is None
    assert dict(client.items()) == {"a": b"new", "n": b"100"}


@pytest.mark.parametrize("change", [lambda txn: txn.increment("n"), lambda txn: txn.update("n", bytes)])
def test_an_update_in_a_transaction_loses_no_other(world, change):
    world.client.put("n", b"1")
    with pytest.raises(aft.Conflict), world.client.transaction() as txn:
        change(txn)
        world.client.put("n", b"5")


def test_a_lifetime_can_be_read_and_kept(world):
    client = world.client
    client.put("lease", b"1", ttl=1000)
    client.put("plain", b"1")
    client.put("lease", b"2", keep_ttl=True)
    client.increment("lease", keep_ttl=True, ttl=5000)
    client.update("lease", lambda old: old + b"0", keep_ttl=True)
    assert 800 < client.ttl("lease") <= 1000.1
    assert (client.get("lease"), client.ttl("plain"), client.ttl("missing")) == (b"30", math.inf, None)
    with client.transaction() as txn:
        txn.put("new", b"1", ttl=1000)
        txn.put("new", b"2", keep_ttl=True)
        txn.put("lease", b"1")
        assert 800 < txn.ttl("new") <= 1000.1
    assert client.ttl("lease") == math.inf


def test_a_lifetime_counts_from_the_put(start):
    client = start()
    with client.transaction() as txn:
        txn.put("lease", b"1", ttl=1000)
        time.sleep(0.3)
        left_at_most_s, began = 1000 - 0.3, time.time()
    assert client.ttl("lease") <= left_at_most_s + (time.time() - began) + 0.01


def test_a_lifetime_that_ends_in_the_buffer_leaves_no_value(start):
    client = start()
    for _ in range(20):
        client.put("lease", b"old")
        with client.transaction() as txn:
            txn.put("lease", b"new", ttl=0.002)
            time.sleep(0.005)
        assert client.get("lease") is None


@pytest.mark.parametrize(
    "find", [lambda txn: txn.get_many(["a", "other"])["a"], lambda txn: dict(txn.items("a"))["a"]]
)
def test_a_key_that_was_missing_at_the_beginning_stays_once_it_is_found(start, ipc_dir, find):
    value = bytes(20_000)
    with start().transaction(keys=["a"]) as txn, aft.Client(ipc_dir) as other:
        other.put("a", value)
        time.sleep(SILENCE_MAX_S)
        assert (find(txn), txn.get("a")) == (value, value)


def test_each_read_gives_the_newest_value_if_the_sidecar_is_told_so(start, ipc_dir):
    with start("--consistency=lww").transaction() as txn, aft.Client(ipc_dir) as other:
        for value in (b"1", b"2", b"3"):
            other.put("k", value)
            assert txn.get("k") == value


def test_a_function_goes_on_after_its_own_write_was_no_number(start):
    client = start()
    with client.transaction() as txn:
        txn.get("other")
        txn.put("n", b"text")
        with pytest.raises(aft.InvalidRequest):
            txn.increment("n")
        txn.put("n", b"1")
    assert client.get("n") == b"1"


@pytest.mark.parametrize("count", [4, 40])
def test_writes_that_a_signal_interrupts_do_not_commit_in_part(start, monkeypatch, count):
    client, buffers = start(), operations.buffers

    def interrupted(attempt, *write, **options):
        if len(attempt.writes.written) == 2:
            raise TimeoutError
        return buffers(attempt, *write, **options)

    monkeypatch.setattr(operations, "buffers", interrupted)
    with pytest.raises(aft.InvalidRequest, match="a write failed"), client.transaction() as txn:
        txn.get("other")
        with pytest.raises(TimeoutError):
            txn.put_many({f"k{number}": b"1" for number in range(count)})
    assert list(client.scan()) == []


def test_a_write_of_another_task_is_refused_while_the_step_hands_on(start, ipc_dir):
    async def write_late(txn):
        # In the loop's first turn after the block, a write would still fail the step.
        await asyncio.sleep(0)
        await txn.put("late", b"1")

    async def main():
        async with aft.aio.AsyncClient(ipc_dir) as client:
            await client.info()
            async with client.step(id=aft.new_id(), name="first") as txn:
                await txn.put("early", b"1")
                late = asyncio.create_task(write_late(txn))
            with pytest.raises(aft.InvalidRequest):
                await late

    start()
    asyncio.run(main())


def test_a_limit_raises_at_the_put(start):
    client = start("--value-bytes-max=2000", "--txn-bytes-max=10000")
    written = []
    with client.transaction() as txn:
        txn.put("first", b"1")
        for key, value in (("large", bytes(2001)), ("k" * 40_000, b"1")):
            with pytest.raises(aft.InvalidRequest):
                txn.put(key, value)
        with pytest.raises(aft.InvalidRequest) as caught:
            for number in range(20):
                txn.put(f"k{number}", bytes(1500))
                written.append(f"k{number}")
    assert caught.value.reason == "transaction_too_large"
    assert list(client.scan()) == ["first", *written]


def test_the_buffer_is_bounded(start):
    client = start()
    with client.transaction() as txn:
        for number in range(2500):
            txn.put(f"k{number}", bytes(2000 * (number < 1000)))
            assert len(txn._attempt.writes.waiting) <= BUFFER_KEYS_MAX
            assert txn._attempt.writes.waiting_bytes <= BUFFER_BYTES_MAX
    assert sum(1 for _ in client.scan()) == 2500


def test_a_put_after_a_silence_reaches_the_sidecar(start):
    with start().transaction() as txn:
        txn.get("a")
        time.sleep(SILENCE_MAX_S)
        txn.put("a", b"1")
        assert txn._attempt.writes.waiting == []


def test_threads_and_tasks_begin_one_attempt(start, ipc_dir):
    client = start()

    def work(txn, number):
        txn.put(f"thread/{number}", b"1")
        return txn.get(f"thread/{number}")

    async def work_in_task(txn, number):
        await txn.put(f"task/{number}", b"1")
        return await txn.get(f"task/{number}")

    async def main():
        async with aft.aio.AsyncClient(ipc_dir, deadline=60) as twin:
            await twin.info()
            async with twin.transaction() as txn:
                return await asyncio.gather(*(work_in_task(txn, number) for number in range(20)))

    with ThreadPoolExecutor(8) as pool, client.transaction() as txn:
        assert list(pool.map(work, [txn] * 20, range(20))) == asyncio.run(main()) == [b"1"] * 20
    assert len(list(client.scan())) == 40


def test_an_id_that_was_resolved_as_aborted_takes_no_effect(start, ipc_dir):
    client = start()

    async def main():
        async with aft.aio.AsyncClient(ipc_dir, deadline=60) as twin:
            await twin.info()
            async with twin.transaction() as txn:
                await txn.put("a", b"1")
                assert client.resolve(txn.id) is aft.Outcome.ABORTED

    with pytest.raises(aft.TransactionAborted):
        asyncio.run(main())
    assert client.get("a") is None


def test_a_forked_process_takes_no_id_of_its_parent(start):
    client = start()
    assert child_ends_quietly(lambda: client.run(lambda txn: txn.put("child", b"1")))
    client.run(lambda txn: txn.put("parent", b"1"))
    assert list(client.scan()) == ["child", "parent"]


def test_a_wrong_clock_does_not_keep_a_client_from_writing(start, monkeypatch):
    client = start()
    monkeypatch.setattr(_sidecar, "NEXT_ID_S", -1)
    monkeypatch.setattr(_sidecar, "new_id", lambda: "0193f2a4-5b6c-7d8e-9f01-23456789abcd")
    client.run(lambda txn: txn.put("n", b"1"))
    assert client.increment("n") == 2


@pytest.mark.parametrize("is_served", [False, True])
def test_a_commit_whose_reply_is_lost_takes_effect_once(start, monkeypatch, is_served):
    client = start()
    transport = client._driver.transport
    exchange, lost = transport.transact, []

    def lose_first_commit(message, *more):
        request = parsed(message)
        if not request.HasField("commit") or request.once.id + request.attempt in lost:
            return exchange(message, *more)
        lost.append(request.once.id + request.attempt)
        if is_served:
            exchange(message, *more)
        raise aft.SidecarUnavailable("no reply", sent=True)

    monkeypatch.setattr(transport, "transact", lose_first_commit)
    assert client.increment("n") == 1
    assert client.put_if_absent("a", b"1")
    for done in (
        client.run(lambda txn: txn.put("b", b"1")),
        client.run(lambda txn: txn.put("n", txn.get("n") + b"0")),
        client.run(lambda txn: txn.put("n", txn.get("n") + b"0"), id="event", fingerprint="f"),
    ):
        assert (done.replayed, done.attempts) == (False, 1)
    assert (len(lost), dict(client.items())) == (5, {"a": b"1", "b": b"1", "n": b"100"})


def test_an_idle_asyncio_client_keeps_one_connection(start, ipc_dir):
    start()

    async def main():
        async with aft.aio.AsyncClient(ipc_dir, deadline=60) as client:
            await asyncio.gather(*(client.get("a") for _ in range(200)))
            idle = client._driver._channels_of_loop().idle
            await asyncio.to_thread(until, lambda: len(idle) == 1)

    asyncio.run(main())


@pytest.mark.skipif(BINARY is None, reason="the daemon is not built")
@pytest.mark.parametrize("way", ["call", "http"])
def test_a_task_that_is_cancelled_at_each_await_aborts(ipc_dir, way):
    async def cancelled(client):
        def cancel_again():
            if task.cancel():
                asyncio.get_running_loop().call_soon(cancel_again)

        task = asyncio.current_task()
        async with client.transaction("event") as txn:
            await txn.put("a", b"1")
            cancel_again()
            await asyncio.sleep(60)

    async def main():
        async with aft.aio.AsyncClient(sidecar.url, deadline=60) as client:
            await asyncio.wait([asyncio.create_task(cancelled(client))])
            return await client.resolve("event", deadline=20)

    sidecar = Sidecar.over(way, ipc_dir)
    try:
        assert asyncio.run(main()) is aft.Outcome.ABORTED
    finally:
        sidecar.end(signal.SIGKILL)


def test_a_write_whose_new_id_was_aborted_takes_another_id(start):
    client, aborted = start(), aft.new_id()
    assert client.resolve(aborted) is aft.Outcome.ABORTED
    client._driver.transport.keep_id(aborted)
    assert client.increment("n") == 1
    client._driver.transport.keep_id(aborted)
    assert client.run(lambda txn: txn.put("a", b"1")).attempts == 2
