"""A result says that a transaction has taken effect only if it has, and names the right id."""

from __future__ import annotations

import contextlib
import itertools

import pytest

import aft
from aft.testing import FakeAft, Fault


def test_a_commit_whose_failure_was_swallowed_is_no_success() -> None:
    fake = FakeAft()

    def work(txn: aft.Transaction) -> str:
        txn.put("order", b"1")
        fake.fail_next("commit", Fault.ABORT)
        with contextlib.suppress(aft.AftError):
            txn.commit()
        return "ordered"

    with pytest.raises(aft.TransactionAborted):
        fake.client().run(work, retries=0)
    assert fake.values == {}


def test_an_abort_by_the_function_is_its_decision() -> None:
    fake = FakeAft()

    def work(txn: aft.Transaction) -> str:
        txn.put("order", b"1")
        txn.abort()
        return "sold out"

    assert fake.client().run(work).value == "sold out"
    assert fake.values == {}


def test_a_dag_without_a_commit_is_no_success() -> None:
    fake = FakeAft(nodes=2)

    def dag(id: str) -> None:  # noqa: A002
        with fake.client(0).step(id=id, name="first") as first:
            first.put("a", b"1")
        with fake.client(1).step(first.token, name="last") as last:
            last.put("b", b"1")

    with pytest.raises(aft.InvalidRequest, match="none of them has committed"):
        fake.client().run_dag(dag)
    assert fake.values == {}
    assert fake.running == []


def test_a_dag_names_the_id_under_which_it_took_effect() -> None:
    fake = FakeAft(nodes=2)
    client = fake.client()
    assert client.resolve("order-17") is aft.Outcome.ABORTED

    def dag(id: str) -> str:  # noqa: A002
        with fake.client(1).step(id=id, name="first") as first:
            first.put("a", b"1")
        with fake.client(0).step(first.token, name="last") as last:
            last.commit()
        return "ordered"

    done = client.run_dag(dag, id="order-17")
    assert (done.value, done.replayed) == ("ordered", False)
    assert done.id != "order-17"
    assert client.resolve(done.id) is aft.Outcome.COMMITTED
    assert client.run(lambda txn: txn.get("a"), after=done.token).value == b"1"


def test_a_replay_keeps_the_session() -> None:
    fake = FakeAft()
    client = fake.client()
    client.run(lambda txn: txn.put("event", b"1"), id="event-1")
    session = client.run(lambda txn: txn.put("newer", b"1")).token
    assert session is not None
    again = client.run(lambda txn: txn.put("event", b"1"), id="event-1", after=session)
    assert again.replayed
    assert again.token is not None
    assert set(session.commits) < set(again.token.commits)


def test_two_who_try_one_id_for_long_do_not_end_each_other_for_ever() -> None:
    """The pause between tries grows with the duration of a try."""
    fake = FakeAft()
    client = fake.client()
    settings = client._settings
    settings.draw = lambda: 0.9
    tries: list[float] = []

    def work(txn: aft.Transaction) -> None:
        tries.append(settings.clock())
        fake._pass(3.0)
        if len(tries) < 12:
            raise aft.TransactionAborted("another attempt has begun", txn.id)

    client.run(work, deadline=1000)
    pauses = [later - earlier - 3.0 for earlier, later in itertools.pairwise(tries)]
    assert max(pauses) > 2.5


def test_a_run_that_is_interrupted_between_two_tries_leaves_nothing_running(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fake = FakeAft()
    client = fake.client()

    def interrupt(_: float) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(client._driver, "_sleep", interrupt)
    fake.fail_next("put", Fault.STORE_DOWN)
    with pytest.raises(KeyboardInterrupt):
        client.run(lambda txn: txn.put("a", b"1"))
    assert fake.running == []


def test_a_commit_whose_outcome_the_function_has_found_is_a_success() -> None:
    fake = FakeAft()
    client = fake.client()
    found = []

    def work(txn: aft.Transaction) -> str:
        txn.put("order", b"1")
        fake.lose_next_commit_answer(times=1000)
        try:
            txn.commit()
        except aft.OutcomeUnknown as unknown:
            fake._plans.clear()
            found.append(client.resolve(unknown))
        return "ordered"

    assert client.run(work).value == "ordered"
    assert found == [aft.Outcome.COMMITTED]
    assert fake.values == {"order": b"1"}
