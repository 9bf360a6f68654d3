"""`on_commit`: a callback runs once, after the outermost commit of its own attempt."""

from __future__ import annotations

import asyncio
import contextlib
import sys

import pytest

import aft
from aft.testing import FakeAft, Fault


def test_a_callback_sees_the_commit(world):
    client, seen = world.client, []

    def work(txn):
        txn.on_commit(lambda: seen.append(client.get("k")))
        txn.put("k", b"%d" % len(seen))

    client.run(work)
    with client.transaction() as txn:
        work(txn)
    with client.transaction() as txn:
        work(txn)
        txn.commit()
        assert len(seen) == 3
    assert seen == [b"0", b"1", b"2"]


def test_no_callback_for_an_earlier_try_a_replay_or_an_abort():
    fake, calls = FakeAft(), []

    def work(txn):
        txn.on_commit(lambda: calls.append("work"))

    fake.abort_next_commit(2)
    fake.fail_next("commit", Fault.LOSE_ANSWER)
    assert [fake.client().run(work, id="event").replayed for _ in range(2)] == [False, True]
    fake.client().run(lambda txn: (work(txn), txn.abort()))
    with contextlib.suppress(ZeroDivisionError):
        fake.client().run(lambda txn: (work(txn), 1 / 0))
    assert calls == ["work"]


def test_an_attempt_that_loses_to_a_duplicate_calls_nothing():
    fake, calls = FakeAft(nodes=2), []

    def loser(txn):
        txn.on_commit(lambda: calls.append("loser"))
        fake.client(1).run(lambda txn: txn.on_commit(lambda: calls.append("winner")), id="event")

    assert fake.client().run(loser, id="event").replayed
    assert calls == ["winner"]


def test_nested_calls_wait_for_the_outermost_commit():
    client, calls = FakeAft().client(), []

    def fails(txn):
        txn.on_commit(lambda: calls.append("failed"))
        raise KeyError

    with client.transaction() as txn:
        client.run(lambda txn: txn.on_commit(lambda: calls.append("inner")))
        with contextlib.suppress(KeyError):
            client.run(fails)
        txn.on_commit(lambda: calls.append("outer"))
        assert calls == []
    assert calls == ["inner", "outer"]


def test_the_error_of_a_callback_is_only_logged(caplog):
    def fail():
        raise aft.Conflict("of another transaction")

    calls = []
    result = (
        FakeAft()
        .client()
        .run(lambda txn: [txn.on_commit(one) for one in (fail, lambda: calls.append(1))])
    )
    assert (result.attempts, calls) == (1, [1])
    assert "of another transaction" in caplog.text


def test_an_asyncio_transaction_awaits_its_callbacks(world):
    calls = []

    async def notify():
        calls.append("awaited")

    async def use(client):
        async with client.transaction() as txn:
            txn.on_commit(notify)
            txn.on_commit(lambda: calls.append("plain"))

    world.awaited(use)
    assert calls == ["awaited", "plain"]


def test_a_callback_that_leaves_its_work_undone_is_logged(caplog):
    async def notify(_order):
        pass

    FakeAft().client().run(lambda txn: txn.on_commit(lambda: notify(17)))
    assert "use aft.aio" in caplog.text


@pytest.mark.parametrize("is_caller_cancelled", [False, True])
def test_only_a_cancelled_caller_ends_the_callbacks(is_caller_cancelled):
    calls = []

    async def notify():
        mail = asyncio.get_running_loop().create_future()
        (asyncio.current_task() if is_caller_cancelled else mail).cancel()
        await mail

    async def work(txn):
        txn.on_commit(notify)
        txn.on_commit(lambda: calls.append("next"))

    ends = is_caller_cancelled or sys.version_info < (3, 11)
    with pytest.raises(asyncio.CancelledError) if ends else contextlib.nullcontext():
        asyncio.run(FakeAft().async_client().run(work))
    assert calls == ([] if ends else ["next"])


def test_a_callback_that_could_never_run_is_refused():
    async def notify():
        pass

    client, calls = FakeAft().client(), []
    with (
        client.step(id=aft.new_id(), name="first") as first,
        pytest.raises(aft.InvalidRequest, match="use emit"),
    ):
        first.on_commit(list)

    def last(txn):
        txn.on_commit(lambda: calls.append("last"))
        for wrong in (notify, "text"):
            with pytest.raises(aft.WrongType):
                txn.on_commit(wrong)

    client.finish(first.token, last)
    assert calls == ["last"]
