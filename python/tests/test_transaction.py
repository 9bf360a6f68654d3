"""Transactions with the in-memory sidecar."""

from __future__ import annotations

import contextlib
import copy
import pickle
from collections.abc import Callable

import pytest

import aft
from aft.testing import FakeAft, Fault


def test_writes_take_effect_together_at_the_end() -> None:
    fake = FakeAft({"a": b"old"})
    client = fake.client()
    with client.transaction() as txn:
        txn.put("a", b"new")
        txn.put_many({"b": bytearray(b"2"), "c": memoryview(b"")})
        assert txn.get_many(["a", "b", "c", "d"]) == {"a": b"new", "b": b"2", "c": b"", "d": None}
        assert fake.values == {"a": b"old"}
        assert client.get("a") == b"old"
    assert fake.values == {"a": b"new", "b": b"2", "c": b""}
    assert fake.outcome(txn.id) is aft.Outcome.COMMITTED


def test_an_exception_aborts_and_passes() -> None:
    fake = FakeAft()
    with pytest.raises(ZeroDivisionError), fake.client().transaction() as txn:
        txn.put("a", b"1")
        _ = 1 / 0
    assert fake.values == {}
    assert fake.running == []
    assert fake.requests["abort"] == 1
    with pytest.raises(aft.InvalidRequest, match="was aborted"):
        txn.get("a")


def test_one_call_reads_one_moment_with_one_request() -> None:
    fake = FakeAft({"a": b"1", "b": b"2"})
    with fake.client().transaction() as txn:
        assert txn.get_many(k for k in ("a", "b", "a")) == {"a": b"1", "b": b"2"}
        assert txn.get_many([]) == {}
    assert fake.requests["get"] == 1


def test_each_with_block_is_a_transaction_of_its_own() -> None:
    fake = FakeAft()
    scope = fake.client().transaction()
    with scope as first:
        first.put("a", b"1")
    with scope as second:
        second.put("b", b"2")
    assert first.id != second.id
    assert fake.values == {"a": b"1", "b": b"2"}


def test_an_id_takes_effect_once() -> None:
    fake = FakeAft()
    client = fake.client()
    with client.transaction("order-17") as txn:
        txn.put("a", b"1")
    assert txn.id == "order-17"
    with pytest.raises(aft.AlreadyCommitted) as caught, client.transaction("order-17"):
        pytest.fail("the block must not run")
    assert caught.value.id == "order-17"


def test_a_settled_id_goes_on_under_the_one_that_follows() -> None:
    fake = FakeAft()
    client = fake.client()
    made = aft.new_id()
    assert client.resolve(made) is aft.Outcome.ABORTED
    with client.transaction(made) as txn:
        txn.put("a", b"1")
    assert txn.id != made
    # Another caller with the same id learns that the id has taken effect.
    with pytest.raises(aft.AlreadyCommitted), fake.client().transaction(made):
        pytest.fail("the block must not run")


def test_a_new_attempt_fences_the_old_one() -> None:
    fake = FakeAft()
    client = fake.client()
    with pytest.raises(aft.TransactionAborted), client.transaction("x") as zombie:
        zombie.put("a", b"zombie")
        with client.transaction("x") as second:
            assert second.get("a") is None
            second.put("b", b"second")
        zombie.put("c", b"zombie")
    assert fake.values == {"b": b"second"}


def test_commit_and_abort_inside_the_block_end_it() -> None:
    fake = FakeAft()
    with fake.client().transaction() as txn:
        txn.put("a", b"1")
        txn.commit()
        with pytest.raises(aft.InvalidRequest, match="has committed"):
            txn.put("a", b"2")
    with fake.client().transaction() as txn:
        txn.put("a", b"3")
        txn.abort()
    assert fake.values == {"a": b"1"}
    assert fake.requests["commit"] == 1


@pytest.mark.parametrize("key", ["", "TRANSACTION_ID", "\ud800"])
def test_unusable_keys_are_refused_here(key: str) -> None:
    fake = FakeAft()
    for call in (fake.client().get, lambda k: fake.client().put(k, b"")):
        with pytest.raises(aft.InvalidRequest):
            call(key)
    assert fake.requests["get"] == fake.requests["put"] == 0


def test_values_must_be_bytes_and_keys_strings() -> None:
    client = FakeAft().client()
    with pytest.raises(TypeError, match="must be bytes, not str"):
        client.put("a", "text")  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="must be bytes, not int"):
        client.put("a", 7)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="must be a str"):
        client.get(b"a")  # type: ignore[arg-type]


def test_half_of_the_writes_never_commit() -> None:
    fake = FakeAft()
    fake.fail_next("put", Fault.LOSE_REQUEST, after=1)
    refused = pytest.raises(aft.InvalidRequest, match="cannot commit the others")
    with refused, fake.client().transaction() as txn:
        txn.put("a", b"1")
        with pytest.raises(aft.SidecarUnavailable):
            txn.put("b", b"2")
    assert fake.values == {}
    assert fake.running == []


def test_a_write_that_was_given_up_holds_the_others_back(monkeypatch: pytest.MonkeyPatch) -> None:
    fake = FakeAft()
    client = fake.client()
    refused = pytest.raises(aft.InvalidRequest, match="cannot commit the others")
    with refused, client.transaction() as txn:
        txn.put("index", b"1")
        with monkeypatch.context() as patched, pytest.raises(KeyError):
            patched.setattr(client._driver.transport, "transact", interrupted)
            txn.put("blob", b"1")
    assert fake.values == {}
    assert fake.running == []


@pytest.mark.parametrize("end", [aft.Transaction.commit, aft.Transaction.abort])
def test_an_end_that_was_given_up_is_made_up_for(
    monkeypatch: pytest.MonkeyPatch, end: Callable[[aft.Transaction], object]
) -> None:
    fake = FakeAft()
    client = fake.client()
    for is_caught in (True, False):
        with contextlib.suppress(KeyError), client.transaction() as txn:
            txn.put("a", b"1")
            with monkeypatch.context() as patched, contextlib.suppress(*[KeyError] * is_caught):
                patched.setattr(client._driver.transport, "transact", interrupted)
                end(txn)
        assert fake.running == []
    assert fake.values == {}


def interrupted(*_: object) -> None:
    """Raise, as a signal handler can."""
    raise KeyError


def test_an_error_about_another_transaction_aborts_this_one() -> None:
    fake = FakeAft()
    client = fake.client()
    client.run(lambda txn: txn.put("a", b"1"), id="done")

    def work(txn: aft.Transaction) -> None:
        txn.put("b", b"1")
        client.transaction("done").__enter__()

    with pytest.raises(aft.AlreadyCommitted), client.transaction() as txn:
        work(txn)
    with pytest.raises(aft.AlreadyCommitted):
        client.run(work)
    assert fake.running == []


def test_a_scope_is_open_once_at_a_time() -> None:
    fake = FakeAft()
    scope = fake.client().transaction()
    with scope as outer:
        outer.put("a", b"1")
        with pytest.raises(aft.InvalidRequest, match="open already"), scope:
            pytest.fail("the block must not run")
        outer.put("b", b"1")
    assert fake.values == {"a": b"1", "b": b"1"}
    # A scope whose start failed can be entered again.
    fake.fail_next("start", Fault.NO_SIDECAR)
    with pytest.raises(aft.SidecarUnavailable):
        scope.__enter__()
    with scope:
        pass


def test_a_single_refused_write_may_be_corrected() -> None:
    fake = FakeAft()
    with fake.client().transaction() as txn:
        with pytest.raises(aft.InvalidRequest):
            txn.put("", b"1")
        with pytest.raises(TypeError):
            txn.put("a", 1)  # type: ignore[arg-type]
        txn.put("a", b"1")
    assert fake.values == {"a": b"1"}


def test_outside_of_transactions() -> None:
    fake = FakeAft()
    client = fake.client()
    client.put_many({"a": b"1", "b": b"2"})
    client.put("c", b"3")
    assert client.get("b") == b"2"
    assert client.get_many(["a", "z"]) == {"a": b"1", "z": None}


def test_a_commit_that_is_not_answered_is_asked_again() -> None:
    fake = FakeAft()
    fake.fail_next("commit", Fault.UNDECIDED, times=3)
    with fake.client().transaction() as txn:
        txn.put("a", b"1")
    assert fake.requests["commit"] == 4
    assert fake.values == {"a": b"1"}


def test_an_outcome_that_stays_unknown_is_told_and_resolved_later() -> None:
    fake = FakeAft()
    client = fake.client()
    fake.lose_next_commit_answer(times=1000)
    with pytest.raises(aft.OutcomeUnknown) as caught, client.transaction() as txn:
        txn.put("a", b"1")
    assert (caught.value.id, caught.value.attempt) == (txn.id, txn.attempt)
    assert fake.requests["abort"] == 0, "an abort cannot undo a commit"
    fake._plans.clear()
    assert client.resolve(caught.value) is aft.Outcome.COMMITTED
    assert client.resolve(txn.id) is aft.Outcome.COMMITTED


def test_resolving_an_id_does_not_commit_what_still_runs() -> None:
    fake = FakeAft()
    client = fake.client()
    with client.transaction() as txn:
        txn.put("a", b"half")
        with pytest.raises(aft.OutcomeUnknown) as caught:
            client.resolve(txn.id, deadline=1)
        assert caught.value.id == txn.id
        assert fake.values == {}
        txn.put("b", b"other half")
    assert fake.values == {"a": b"half", "b": b"other half"}
    assert client.resolve(txn.id) is aft.Outcome.COMMITTED


def test_a_lone_write_with_unknown_outcome_has_no_id_to_resolve() -> None:
    with pytest.raises(aft.InvalidRequest, match="read the key"):
        FakeAft().client().resolve(aft.OutcomeUnknown("unknown"))


def test_read_atomicity_of_the_fake() -> None:
    fake = FakeAft({"a": b"1", "b": b"1"})
    client = fake.client()
    with client.transaction() as reader:
        assert reader.get("a") == b"1"
        client.put_many({"a": b"2", "b": b"2"})
        assert reader.get("b") == b"1", "both reads are from the same commit"
        assert reader.get("a") == b"1", "reads repeat"
    with client.transaction() as reader:
        assert reader.get("c") is None
        client.put_many({"c": b"3", "d": b"3"})
        assert reader.get("d") is None, "the transaction which wrote d wrote c, too"


def test_errors_can_be_pickled() -> None:
    token = aft.Token(commits=(b"1",))
    for error in (
        aft.AftError("wrong", "x"),
        aft.RetryableError("again", "x"),
        aft.TransactionAborted("aborted", "x"),
        aft.StoreUnavailable("away", "x"),
        aft.InvalidRequest("wrong"),
        aft.OutcomeUnknown("unknown", "x", "x.1"),
        aft.SidecarUnavailable("gone", None, sent=True),
        aft.AlreadyCommitted("done", "x", token),
    ):
        for again in (pickle.loads(pickle.dumps(error)), copy.deepcopy(error)):
            assert type(again) is type(error)
            assert vars(again) == vars(error)
            assert str(again) == str(error)


def test_what_names_a_transaction_can_be_pickled() -> None:
    fake = FakeAft()
    client = fake.client()
    fake.fail_next("abort", Fault.UNDECIDED)
    with pytest.raises(aft.OutcomeUnknown) as caught, client.transaction("x") as txn:
        txn.abort()
    assert pickle.loads(pickle.dumps(caught.value)).attempt == txn.attempt
    result = client.run(lambda txn: txn.put("a", b"1"))
    for given in (txn.attempt, txn.id, result, result.token, aft.RetryPolicy(), aft.Outcome.ABORTED):
        assert pickle.loads(pickle.dumps(given)) == copy.deepcopy(given) == given


def test_a_closed_client_of_the_fake_is_closed() -> None:
    with FakeAft({"k": b"v"}).client() as client:
        assert client.get("k") == b"v"
    with pytest.raises(aft.InvalidRequest, match="closed"):
        client.get("k")


def test_nothing_prevents_a_lost_update_at_read_atomic() -> None:
    """A read of a missing key does not keep other transactions from writing the key."""
    fake = FakeAft()
    client = fake.client()
    with client.transaction(isolation="read-atomic") as txn:
        assert txn.get("user") is None
        client.put_many({"user": b"other", "mail": b"other"})
        assert txn.get("mail") is None
        txn.put("user", b"mine")
    assert fake.values["user"] == b"mine"
