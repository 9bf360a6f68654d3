"""One transaction in several functions, on several in-memory nodes."""

from __future__ import annotations

import builtins
import pickle

import pytest

import aft
from aft.testing import FakeAft, Fault


@pytest.fixture
def fake() -> FakeAft:
    return FakeAft({"stock": b"1", "price": b"1"}, nodes=3)


def test_a_chain_over_three_nodes(fake: FakeAft) -> None:
    with fake.client(0).step(id=aft.new_id(), name="first") as first:
        first.put("a", b"1")
    with fake.client(1).step(first.token, name="second") as second:
        assert second.get("a") == b"1"
        second.put("b", b"2")
    with fake.client(2).step(pickle.loads(pickle.dumps(second.token)), name="last") as last:
        assert last.get_many(["a", "b"]) == {"a": b"1", "b": b"2"}
        assert fake.client(0).get("a") is None
        last.commit()
    assert [first.node, second.node, last.node] == ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
    assert fake.values | {"stock": b"", "price": b""} == {
        "a": b"1",
        "b": b"2",
        "stock": b"",
        "price": b"",
    }
    assert fake.requests["commit"] == 1
    assert fake.running == []


def test_there_and_back(fake: FakeAft) -> None:
    with fake.client(0).step(id=aft.new_id(), name="first") as first:
        first.put("a", b"1")
    with fake.client(1).step(first.token, name="second") as second:
        second.put("a", b"2")
    with fake.client(0).step(second.token, name="last") as last:
        assert last.get("a") == b"2"
        last.put("c", b"3")
        last.commit()
    assert (fake.values["a"], fake.values["c"]) == (b"2", b"3")


def test_branches_come_together(fake: FakeAft) -> None:
    with fake.client(0).step(id=aft.new_id(), name="source") as source:
        source.put("both", b"source")
    with fake.client(1).step(source.token, name="left") as left:
        left.put_many({"left": b"1", "both": b"left"})
    with fake.client(2).step(source.token, name="right") as right:
        assert right.get("left") is None, "parallel branches do not see each other"
        right.put("right", b"1")
    with fake.client(0).step([left.token, right.token], name="last") as last:
        assert last.get_many(["left", "right", "both"]) == {"left": b"1", "right": b"1", "both": b"left"}
        last.commit()


def test_of_two_values_that_of_the_greater_name_counts(fake: FakeAft) -> None:
    with fake.client(0).step(id=aft.new_id(), name="source") as source:
        source.put("k", b"source")
    branches = []
    for node in (2, 1):
        with fake.client(node).step(source.token, name=f"branch/{node}") as branch:
            branch.put("k", f"node {node}".encode())
        branches.append(branch.token)
    with fake.client(0).step(branches, name="last") as last:
        last.commit()
    assert fake.values["k"] == b"node 2"


def test_sinks_are_named_when_it_commits(fake: FakeAft) -> None:
    with fake.client(0).step(id=aft.new_id(), name="source") as source:
        source.put("source", b"1")
    with fake.client(1).step(source.token, name="sink") as sink:
        sink.put("sink", b"1")
    with fake.client(2).step(source.token, name="last") as last:
        last.put("last", b"1")
        last.commit(also=[sink.token])
    assert {"source", "sink", "last"} <= set(fake.values)


def test_branches_that_show_a_fraction_of_a_commit_do_not_join(fake: FakeAft) -> None:
    with fake.client(0).step(id="order", name="source") as source:
        pass
    with fake.client(1).step(source.token, name="left") as left:
        assert left.get("stock") == b"1"
    fake.client().put_many({"stock": b"2", "price": b"2"})
    with fake.client(2).step(source.token, name="right") as right:
        assert right.get("price") == b"2"
    with pytest.raises(aft.TransactionAborted, match="fraction"):
        fake.client(0).finish([left.token, right.token], lambda txn: None)


def test_a_branch_that_no_token_names_has_no_effect(fake: FakeAft) -> None:
    with fake.client(0).step(id=aft.new_id(), name="first") as first:
        pass
    with fake.client(1).step(first.token, name="second") as second:
        second.put("b", b"1")
    with fake.client(0).step(first.token, name="late") as late:
        late.put("late", b"1")
    with fake.client(2).step(second.token, name="last") as last:
        last.commit()
    assert ("b" in fake.values, "late" in fake.values) == (True, False)


def test_a_step_that_aborts_on_errors_aborts_all_of_it(fake: FakeAft) -> None:
    with fake.client(0).step(id=aft.new_id(), name="first") as first:
        first.put("a", b"1")
    with pytest.raises(KeyError), fake.client(1).step(first.token, abort_on_error=True, name="next"):
        raise KeyError
    assert fake.running == []
    with pytest.raises(aft.TransactionAborted), fake.client(2).step(first.token, name="last"):
        pytest.fail("the block must not run")


def test_a_lost_attempt_is_a_retry_of_the_whole(fake: FakeAft) -> None:
    tries = []

    def dag(id: str) -> aft.Token:  # noqa: A002
        with fake.client(0).step(id=id, name="first") as first:
            first.put("a", b"1")
        tries.append(first.attempt)
        fake.restart(0)
        with fake.client(1).step(first.token, name="last") as last:
            if len(tries) == 1:
                fake.restart(1)
            last.put("b", b"1")
            last.commit()
        return last.token

    result = fake.client(2).run_dag(dag, id="order-17")
    assert (result.id, result.replayed, result.attempts) == ("order-17", False, 2)
    assert {aft.base_of(name) for name in tries} == {"order-17"}
    assert result.value is not None
    with fake.client(2).transaction(after=result.value) as reader:
        assert reader.get("b") == b"1"
    again = fake.client(1).run_dag(dag, id="order-17")
    assert (again.replayed, again.has_value) == (True, False)
    assert again.token == result.value
    assert len(tries) == 2


def test_not_knowing_how_it_ended_is_a_retry_under_the_same_id(fake: FakeAft) -> None:
    fake.fail_next("commit", Fault.LOSE_ANSWER, times=20)

    def dag(id: str) -> None:  # noqa: A002
        with fake.client(0).step(id=id, name="first") as first:
            first.put("a", b"1")
        with fake.client(1).step(first.token, name="last") as last:
            last.commit()

    result = fake.client().run_dag(dag, deadline=1000)
    assert (result.replayed, fake.values["a"]) == (True, b"1")


@pytest.mark.skipif(not hasattr(builtins, "ExceptionGroup"), reason="there are no task groups")
def test_errors_of_a_task_group_are_looked_into(fake: FakeAft) -> None:
    group: type[Exception] = vars(builtins)["ExceptionGroup"]
    failures = [
        group("2 tasks", [aft.TransactionAborted("lost"), aft.OutcomeUnknown("lost", "order-17")]),
        group("2 tasks", [aft.AlreadyCommitted("done", "order-17"), aft.TransactionAborted("lost")]),
        group("2 tasks", [ValueError("wrong"), aft.TransactionAborted("lost")]),
    ]

    def dag(_: str) -> None:
        raise failures.pop(0)

    result = fake.client().run_dag(dag, id="order-17")
    assert (result.replayed, result.attempts) == (True, 2)
    with pytest.raises(group):
        fake.client().run_dag(dag, id="order-17")


def test_a_last_function_that_is_run_again_is_a_replay(fake: FakeAft) -> None:
    def dag(id: str) -> aft.Token:  # noqa: A002
        with fake.client(0).step(id=id, name="first") as first:
            first.put("a", b"1")
        for _ in range(2):
            with fake.client(1).step(first.token, name="last") as last:
                last.put("b", b"1")
                last.commit()
        return last.token

    result = fake.client().run_dag(dag, id="order-17")
    assert (result.id, result.replayed) == ("order-17", True)
    assert fake.requests["start"] == 2, "the second one looks for a stored value"
    assert fake.client(2).run(lambda txn: txn.get("b"), after=result.token).value == b"1"


def test_a_dag_that_is_wrong_or_never_works_raises(fake: FakeAft) -> None:
    with pytest.raises(ZeroDivisionError):
        fake.client().run_dag(lambda _: 1 // 0)

    def other(_: str) -> None:
        raise aft.AlreadyCommitted("something else", "other")

    with pytest.raises(aft.AlreadyCommitted):
        fake.client().run_dag(other)

    def never(_: str) -> None:
        raise aft.TransactionAborted("never")

    with pytest.raises(aft.TransactionAborted):
        fake.client().run_dag(never, retries=2)


def test_a_session_goes_on_elsewhere(fake: FakeAft) -> None:
    first = fake.client(0).run(lambda txn: txn.put("a", b"1"))
    assert first.token is not None
    second = fake.client(1).run(lambda txn: txn.put("b", txn.get("a") or b""), after=first.token)
    assert second.token is not None
    assert len(second.token.commits) == 2, "tokens carry the session along"
    with fake.client(2).step(after=second.token, id=aft.new_id(), name="first") as step:
        assert step.get_many(["a", "b"]) == {"a": b"1", "b": b"1"}
    assert step.token.commits == second.token.commits
    with fake.client(0).step(step.token, name="last") as last:
        last.put("c", b"1")
        last.commit()
    assert len(last.token.commits) == 3
    assert fake.running == []


def test_a_commit_that_the_store_lacks_is_dropped_from_a_session(fake: FakeAft) -> None:
    token = FakeAft().client().run(lambda txn: txn.put("a", b"1")).token
    assert fake.client().run(lambda txn: txn.get("a"), after=token, retries=0).value is None


def test_a_transaction_without_writes_adds_nothing_to_a_session(fake: FakeAft) -> None:
    assert fake.client().run(lambda txn: txn.get("stock")).token == aft.Token()


def test_a_token_is_there_after_the_block(fake: FakeAft) -> None:
    with pytest.raises(KeyError), fake.client().step(id=aft.new_id(), name="first") as txn:
        with pytest.raises(aft.InvalidRequest, match="after the `with` block"):
            _ = txn.token
        raise KeyError
    with pytest.raises(aft.InvalidRequest, match="nothing to hand on"):
        _ = txn.token


def test_after_it_was_handed_on_nothing_is_done_here(fake: FakeAft) -> None:
    with fake.client().step(id=aft.new_id(), name="first") as txn:
        pass
    for call in (lambda: txn.put("a", b"1"), lambda: txn.get("a"), txn.commit, txn.abort):
        with pytest.raises(aft.InvalidRequest, match="was handed on"):
            call()


def test_half_of_the_writes_are_not_handed_on(fake: FakeAft) -> None:
    fake.fail_next("put", Fault.LOSE_REQUEST)
    refused = pytest.raises(aft.InvalidRequest, match="a write failed")
    unanswered = pytest.raises(aft.SidecarUnavailable)
    with refused, fake.client().step(id=aft.new_id(), name="first") as txn, unanswered:
        txn.put("a", b"1")
    assert fake.running == []


def test_wrong_tokens_are_refused_here(fake: FakeAft) -> None:
    client = fake.client()
    with client.step(id=aft.new_id(), name="one") as one:
        pass
    with client.step(id=aft.new_id(), name="other") as other:
        pass
    session = aft.Token()
    for tokens, why in (
        ([one.token, other.token], "two transactions"),
        ([], "an empty list"),
        (session, "a session token"),
    ):
        with pytest.raises(aft.InvalidRequest, match=why):
            client.step(tokens, name="last").__enter__()
    with pytest.raises(aft.InvalidRequest, match="first step"):
        client.step(one.token, id="x", name="next").__enter__()
    with pytest.raises(aft.InvalidRequest, match="still runs"):
        client.transaction(after=one.token).__enter__()
    with (
        pytest.raises(aft.InvalidRequest, match="two transactions"),
        client.step(one.token, name="last") as txn,
    ):
        txn.commit(also=other.token)


def test_a_dag_that_may_have_committed_is_not_told_to_have_had_no_effect(fake: FakeAft) -> None:
    def count(event: str) -> None:
        with fake.client(0).step(id=event, name="first") as first:
            first.put("n", b"%d" % (int(fake.values.get("n", b"0")) + 1))
        with fake.client(1).step(first.token, name="last") as last:
            last.commit()

    client = fake.client(0)
    fake.fail_next("commit", Fault.LOSE_ANSWER, times=3)
    fake.fail_next("start", Fault.STORE_DOWN, times=1000, after=1)
    with pytest.raises(aft.OutcomeUnknown, match="may have committed"):
        client.run_dag(count, id="evt")
    assert fake.values["n"] == b"1"


def test_an_error_behind_a_try_that_may_have_committed_does_not_hide_that(fake: FakeAft) -> None:
    tries: list[str] = []

    def once(event: str) -> None:
        tries.append(event)
        if len(tries) > 1:
            raise ValueError("no other try")
        with fake.client(0).step(id=event, name="first") as first:
            first.put("n", b"1")
        with fake.client(1).step(first.token, name="last") as last:
            last.commit()

    fake.fail_next("commit", Fault.LOSE_ANSWER, times=3)
    with pytest.raises(aft.OutcomeUnknown, match=r"may have committed.*no other try"):
        fake.client(0).run_dag(once, id="evt")
    assert fake.values["n"] == b"1"


def test_to_ask_how_a_commit_of_branches_ended_commits_no_part_of_it(fake: FakeAft) -> None:
    for node in (2, 1):
        with fake.client(0).step(id=aft.new_id(), name="source") as source:
            source.put("source", b"1")
        with fake.client(1).step(source.token, name="right") as right:
            right.put("right", b"1")
        fake.fail_next("commit", Fault.LOSE_REQUEST, times=3)
        with (
            pytest.raises(aft.OutcomeUnknown) as raised,
            fake.client(2).step(source.token, name="last") as left,
        ):
            left.put("left", b"1")
            left.commit(also=[right.token])
        unknown = pickle.loads(pickle.dumps(raised.value))
        assert fake.client(node).resolve(unknown) is aft.Outcome.ABORTED
        assert not {"left", "right", "source"} & set(fake.values)
