"""`run` and decorated functions retry until a transaction has committed."""

from __future__ import annotations

import asyncio
import builtins
import functools
import pickle
import random
import types
from concurrent.futures import Future
from typing import Any, cast

import pytest

import aft
import aft.aio
from aft.testing import FakeAft, Fault, Killed

CURABLE = [
    Fault.ABORT,
    Fault.STORE_DOWN,
    Fault.NO_SIDECAR,
    Fault.LOSE_REQUEST,
    Fault.LOSE_ANSWER,
]


def add_one(txn: aft.Transaction) -> int:
    count = int(txn.get("count") or b"0") + 1
    txn.put("count", b"%d" % count)
    return count


def test_the_value_comes_back() -> None:
    fake = FakeAft()
    result = fake.client().run(add_one)
    assert (result.value, result.replayed, result.attempts) == (1, False, 1)
    assert fake.outcome(result.id) is aft.Outcome.COMMITTED


@pytest.mark.parametrize("kind", ["start", "get", "put", "commit"])
@pytest.mark.parametrize("fault", [Fault.ABORT, Fault.STORE_DOWN, Fault.LOSE_REQUEST, Fault.LOSE_ANSWER])
def test_any_single_fault_is_cured_and_the_effect_is_one(kind: str, fault: Fault) -> None:
    fake = FakeAft({"count": b"5"})
    fake.fail_next(kind, fault)
    result = fake.client().run(add_one)
    assert result.value == 6
    assert fake.values == {"count": b"6"}


@pytest.mark.skipif(not hasattr(builtins, "ExceptionGroup"), reason="there are no task groups")
@pytest.mark.parametrize(("also", "is_cured"), [(aft.StoreUnavailable, True), (ValueError, False)])
def test_errors_of_a_task_group_are_looked_into(also: type[Exception], is_cured: bool) -> None:
    fake = FakeAft({"count": b"5"})
    group: type[Exception] = vars(builtins)["ExceptionGroup"]
    failures = [group("2 tasks", [aft.TransactionAborted("lost"), also("lost")])]

    def add_in_tasks(txn: aft.Transaction) -> int:
        if failures:
            raise failures.pop()
        return add_one(txn)

    if is_cured:
        assert fake.client().run(add_in_tasks).value == 6
    else:
        with pytest.raises(group):
            fake.client().run(add_in_tasks)


@pytest.mark.parametrize("seed", range(40))
def test_many_random_faults_and_still_once(seed: int) -> None:
    dice = random.Random(seed)
    fake = FakeAft()
    client = fake.client()
    for _ in range(6):
        kind = dice.choice(["start", "get", "put", "commit"])
        fake.fail_next(kind, dice.choice(CURABLE), after=dice.randrange(6))
    for wanted in range(1, 6):
        client.run(add_one, id=f"order-{wanted}", deadline=1000)
        assert fake.values == {"count": b"%d" % wanted}


def test_retries_keep_the_id_and_never_abort_it() -> None:
    fake = FakeAft()
    fake.fail_next("put", Fault.STORE_DOWN, times=2)
    result = fake.client().run(add_one, id="order-17")
    assert (result.id, result.attempts) == ("order-17", 3)
    assert fake.requests["start"] == 3
    assert fake.requests["abort"] == 0


def test_a_retry_without_an_id_brings_that_of_the_first_try() -> None:
    fake = FakeAft()
    fake.fail_next("put", Fault.ABORT)
    seen: list[str] = []

    def work(txn: aft.Transaction) -> None:
        seen.append(txn.attempt)
        txn.put("a", b"1")

    result = fake.client().run(work)
    assert [aft.base_of(attempt) for attempt in seen] == [result.id, result.id]
    assert result.id not in seen
    assert seen[1] != seen[0]


def test_an_id_that_took_effect_is_not_run_again() -> None:
    fake = FakeAft()
    fake.client().run(add_one, id="order-17")
    again = fake.client().run(add_one, id="order-17")
    assert (again.id, again.value, again.replayed, again.attempts) == ("order-17", 1, True, 0)
    assert fake.values == {"count": b"1"}


def test_a_process_that_dies_between_writes_leaves_nothing_and_the_next_does_it_once() -> None:
    fake = FakeAft()

    def transfer(txn: aft.Transaction) -> None:
        txn.put("from", b"0")
        txn.put("to", b"1")

    fake.kill_after_puts(1)
    with pytest.raises(Killed):
        fake.client().run(transfer, id="transfer-1")
    assert fake.values == {}
    assert len(fake.running) == 1, "a dead process aborts nothing"
    fake.client().run(transfer, id="transfer-1")
    assert fake.values == {"from": b"0", "to": b"1"}
    assert fake.client().run(transfer, id="transfer-1").replayed


def test_a_sidecar_restart_is_a_retry() -> None:
    fake = FakeAft()
    restarts = iter([fake.restart])

    def work(txn: aft.Transaction) -> None:
        txn.put("a", b"1")
        for restart in restarts:
            restart()
        txn.put("b", b"2")

    result = fake.client().run(work)
    assert result.attempts == 2
    assert fake.values == {"a": b"1", "b": b"2"}


def test_other_errors_abort_and_are_not_retried() -> None:
    fake = FakeAft()
    calls = []

    def work(txn: aft.Transaction) -> None:
        calls.append(txn)
        txn.put("a", b"1")
        raise KeyError("mine")

    with pytest.raises(KeyError, match="mine"):
        fake.client().run(work)
    assert len(calls) == 1
    assert fake.running == []
    assert fake.requests["abort"] == 1
    assert fake.values == {}


def test_invalid_requests_are_not_retried() -> None:
    fake = FakeAft()
    with pytest.raises(aft.InvalidRequest):
        fake.client().run(lambda txn: txn.put("", b""))
    assert fake.requests["start"] == 1


def test_giving_up_after_the_retries_raises_the_last_error_and_aborts() -> None:
    fake = FakeAft()
    fake.fail_next("put", Fault.STORE_DOWN, times=100)
    with pytest.raises(aft.StoreUnavailable):
        fake.client().run(add_one, retries=3)
    assert fake.requests["start"] == 4
    assert fake.running == []


def test_no_try_begins_after_the_deadline() -> None:
    fake = FakeAft()
    fake.fail_next("put", Fault.LOSE_REQUEST, times=1000)
    with pytest.raises(aft.SidecarUnavailable):
        fake.client(deadline=1).run(add_one, retries=1000, deadline=10)
    assert 2 <= fake.requests["start"] <= 10


def test_a_commit_is_waited_for_as_long_as_commits_are() -> None:
    fake = FakeAft()
    fake.lose_next_commit_answer()
    assert fake.client(deadline=1).run(add_one, deadline=1).attempts == 1


def test_a_commit_without_an_answer_is_never_run_again() -> None:
    fake = FakeAft()
    fake.lose_next_commit_answer(times=1000)
    calls = []

    def work(txn: aft.Transaction) -> None:
        calls.append(txn)
        txn.put("a", b"1")

    with pytest.raises(aft.OutcomeUnknown) as caught:
        fake.client().run(work, deadline=20)
    assert len(calls) == 1
    assert fake.requests["commit"] > 1
    fake._plans.clear()
    assert fake.client().resolve(caught.value) is aft.Outcome.COMMITTED


def test_a_commit_that_was_certainly_not_sent_is_run_again() -> None:
    fake = FakeAft()
    fake.fail_next("commit", Fault.NO_SIDECAR, times=2)
    result = fake.client().run(add_one)
    assert (result.value, result.attempts) == (1, 3)
    assert fake.requests["commit"] == 1


def test_a_commit_that_was_sent_once_is_asked_for_although_the_sidecar_is_away() -> None:
    fake = FakeAft()
    fake.lose_next_commit_answer()
    fake.fail_next("commit", Fault.NO_SIDECAR, times=5)
    result = fake.client().run(add_one)
    assert (result.value, result.attempts) == (1, 1)
    assert fake.values == {"count": b"1"}


def test_not_knowing_about_another_transaction_is_no_reason_to_run_again() -> None:
    fake = FakeAft()
    calls = []

    def work(txn: aft.Transaction) -> None:
        calls.append(txn)
        raise aft.OutcomeUnknown("of something else", "other")

    with pytest.raises(aft.OutcomeUnknown):
        fake.client().run(work)
    assert len(calls) == 1


def test_a_lost_answer_to_a_commit_is_found_out() -> None:
    fake = FakeAft()
    fake.lose_next_commit_answer()
    result = fake.client().run(add_one)
    assert (result.value, result.replayed, result.attempts) == (1, False, 1)
    assert fake.values == {"count": b"1"}


def test_a_settled_id_is_done_once_by_all_who_try() -> None:
    fake = FakeAft()
    made = aft.new_id()
    fake.client().resolve(made)
    first = fake.client().run(add_one, id=made)
    second = fake.client().run(add_one, id=made)
    assert first.id == second.id != made
    assert (first.replayed, second.replayed) == (False, True)
    assert fake.values == {"count": b"1"}


def test_the_function_may_end_the_transaction_itself() -> None:
    fake = FakeAft()

    def changed_my_mind(txn: aft.Transaction) -> str:
        txn.put("a", b"1")
        txn.abort()
        return "no"

    assert fake.client().run(changed_my_mind).value == "no"
    assert fake.values == {}


def test_decorated_functions() -> None:
    fake = FakeAft()
    fake.fail_next("commit", Fault.ABORT)

    @aft.transactional(client=fake.client, retries=2)
    def greet(txn: aft.Transaction, name: str, *, loud: bool = False) -> str:
        """Greet."""
        text = name.upper() if loud else name
        txn.put("greeting", text.encode())
        return text

    assert greet("you", loud=True) == "YOU"
    assert fake.values == {"greeting": b"YOU"}
    assert greet.__doc__ == "Greet."
    assert greet.once("g-1", "me").value == "me"
    assert greet.once("g-1", "somebody else").replayed
    assert fake.values == {"greeting": b"me"}


def test_once_wants_an_id() -> None:
    fake = FakeAft()
    event: dict[str, str] = {}
    with pytest.raises(TypeError, match="must be a str, not NoneType"):
        aft.transactional(client=fake.client)(add_one).once(event.get("id"))  # type: ignore[arg-type]

    async def add(txn: aft.aio.AsyncTransaction) -> None:
        await txn.put("count", b"1")

    decorated = aft.aio.transactional(client=fake.async_client)(add)
    with pytest.raises(TypeError, match="must be a str, not NoneType"):
        asyncio.run(decorated.once(event.get("id")))  # type: ignore[arg-type]
    assert fake.values == {}


shops = FakeAft()


class Shop:
    """A class with decorated methods."""

    @aft.transactional(client=shops.client, serializer=None)
    def sell(self: Any, txn: Any, what: str) -> Any:
        txn.put(what, b"sold")
        return self

    @aft.transactional(client=shops.client)
    def audit(txn: Any, one: str, other: str) -> Any:  # noqa: N805
        return txn.get(one) and (one, other)

    @aft.aio.transactional(client=shops.async_client)
    async def order(self: Any, txn: Any, what: str) -> Any:
        await txn.put(what, b"ordered")
        return self


def test_methods_take_the_transaction_after_self() -> None:
    shop: Any = Shop()
    before = dict(shops.values)
    assert shop.sell("lamp") is shop
    assert asyncio.run(shop.order("desk")) is shop
    assert shops.values == before | {"lamp": b"sold", "desk": b"ordered"}


def test_methods_are_called_by_way_of_their_class() -> None:
    shop, kind = Shop(), cast(Any, Shop)
    assert kind.sell(shop, "chair") is shop
    assert kind.sell.once("sale-1", shop, "stool").value is shop
    assert asyncio.run(kind.order(shop, "shelf")) is shop
    assert shops.values.keys() >= {"chair", "stool", "shelf"}
    assert pickle.loads(pickle.dumps(Shop.sell)) is Shop.sell
    assert kind.audit("chair", "desk") == ("chair", "desk"), (
        "without an instance, the transaction comes first"
    )


@aft.transactional
def decorated(txn: aft.Transaction) -> None:
    """A function that is pickled by name."""


def test_decorated_functions_are_pickled_by_name() -> None:
    assert pickle.loads(pickle.dumps(decorated)) is decorated


@pytest.mark.parametrize("kind", [StopIteration, GeneratorExit])
def test_what_generators_give_a_meaning_is_raised_as_it_is(kind: type[BaseException]) -> None:
    fake = FakeAft()

    def work(txn: aft.Transaction) -> None:
        txn.put("a", b"1")
        raise kind

    with pytest.raises(kind):
        fake.client().run(work)
    assert fake.running == []


def test_a_decorator_without_arguments_uses_the_sidecar_of_the_environment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("AFT_IPC_DIR", "/nonexistent/aft")
    aft.use()

    @aft.transactional
    def nothing(txn: aft.Transaction) -> None:
        pytest.fail("no sidecar")

    with pytest.raises(aft.SidecarUnavailable, match="directory /nonexistent/aft does not exist"):
        nothing._chosen_client().run(nothing._function, retries=0)
    aft.use()


def test_pauses_grow_within_their_ceiling_and_are_drawn_in_full() -> None:
    policy = aft.RetryPolicy(retries=3, first_pause_s=0.1, longest_pause_s=1)
    assert [policy.pause_s(n, 1.0) for n in (1, 2, 3, 4, 5, 500)] == [0.1, 0.2, 0.4, 0.8, 1, 1]
    assert policy.pause_s(3, 0.0) == 0
    assert policy.pause_s(3, 0.5) == 0.2


def test_a_run_that_another_one_overtook_is_a_replay() -> None:
    fake = FakeAft()

    def sit_down(txn: aft.Transaction) -> str:
        txn.put("seat", b"1")
        if not fake.outcome("evt"):
            # The platform believes that this run is dead, and starts another one.
            fake.client().run(lambda txn: txn.put("seat", b"2"), id="evt")
        return "seat 1"

    result = fake.client().run(sit_down, id="evt")
    assert (result.value, result.replayed) == (None, True)
    assert fake.values == {"seat": b"2"}
    assert result.token is not None
    with (
        pytest.raises(aft.AlreadyCommitted, match="another attempt"),
        fake.client().transaction("x") as txn,
    ):
        txn.put("seat", b"3")
        fake.client().run(lambda txn: txn.put("seat", b"4"), id="x")
    assert fake.values == {"seat": b"4"}


def test_a_failure_behind_the_commit_does_not_undo_it() -> None:
    fake = FakeAft()

    def commits_early(txn: aft.Transaction) -> None:
        txn.put("a", b"1")
        txn.commit()
        raise aft.StoreUnavailable("something else failed")

    result = fake.client().run(commits_early)
    assert (result.replayed, fake.values) == (True, {"a": b"1"})


def test_work_that_has_failed_in_another_thread_is_a_failure() -> None:
    fake = FakeAft()

    def hands_out(txn: aft.Transaction) -> Future[None]:
        txn.put("debit", b"1")
        failed: Future[None] = Future()
        failed.set_exception(ValueError("no credit"))
        return failed

    with pytest.raises(ValueError, match="no credit"):
        fake.client().run(hands_out)
    assert fake.values == {}


def test_a_run_that_one_without_writes_overtook_is_a_replay() -> None:
    fake = FakeAft({"seat": b""})

    def buys(txn: aft.Transaction) -> str:
        if txn.get("seat"):
            return "sold out"
        txn.put("seat", b"mine")
        if not fake.outcome("evt"):
            fake.client().put("seat", b"other")
            assert fake.client().run(buys, id="evt").value == "sold out"
        return "sold to you"

    result = fake.client().run(buys, id="evt")
    assert (result.value, result.replayed, result.attempts) == ("sold out", True, 1)
    assert fake.values == {"seat": b"other"}


def test_resolve_finds_what_took_effect_under_an_id_that_follows() -> None:
    fake = FakeAft()
    client = fake.client()
    assert client.resolve("evt") is aft.Outcome.ABORTED
    assert client.resolve("evt") is aft.Outcome.ABORTED
    assert client.run(lambda txn: txn.put("paid", b"1"), id="evt").id != "evt"
    assert client.resolve("evt") is aft.Outcome.COMMITTED
    assert fake.running == []


@pytest.mark.parametrize("fault", [None, Fault.LOSE_ANSWER])
def test_a_failure_behind_a_commit_is_not_told_as_no_effect(fault: Fault | None) -> None:
    fake = FakeAft()

    def fails_late(txn: aft.Transaction) -> None:
        txn.put("a", b"1")
        try:
            txn.commit()
        finally:
            raise aft.StoreUnavailable("something else failed")

    if fault is None:
        assert fake.client().run(fails_late, retries=0).replayed
    else:
        fake.fail_next("commit", fault, times=1000)
        with pytest.raises(aft.OutcomeUnknown):
            fake.client().run(fails_late, retries=0)
    assert fake.values == {"a": b"1"}


def test_class_methods_take_the_transaction_after_the_class() -> None:
    fake = FakeAft()

    def opens(cls: Any, txn: Any, where: str) -> Any:
        txn.put(where, b"open")
        return cls

    decorate: Any = aft.transactional(client=fake.client, serializer=None)
    outside = decorate(opens)
    members = {"open": decorate(classmethod(opens)), "opens": classmethod(outside)}
    branch: Any = type("Branch", (), members)
    assert branch.open("Rome") is branch
    assert branch().open.once("evt", "Bern").value is branch
    assert branch.opens("Wien") is branch
    # Since Python 3.13 the class is passed as a plain argument.
    assert types.MethodType(outside, branch)("Oslo") is branch
    assert set(fake.values) == {"Rome", "Bern", "Wien", "Oslo"}


def test_partials_can_be_given_a_class() -> None:
    fake = FakeAft()
    named: Any = functools.partial(lambda txn, kind, key: txn.put(key, kind.__name__.encode()), key="k")
    aft.transactional(client=fake.client)(named)(int)
    assert fake.values == {"k": b"int"}


def test_to_ask_how_an_id_ended_does_no_harm_to_who_runs_it_again() -> None:
    fake = FakeAft()
    client = fake.client()
    assert client.resolve("evt") is aft.Outcome.ABORTED
    with client.transaction("evt") as txn:
        txn.put("a", b"1")
        with pytest.raises(aft.OutcomeUnknown):
            client.resolve("evt")
    assert client.resolve("evt") is aft.Outcome.COMMITTED


def test_resolve_finds_a_later_run_also_of_an_error() -> None:
    fake = FakeAft()
    client = fake.client()
    fake.fail_next("commit", Fault.LOSE_REQUEST, times=1000)
    with pytest.raises(aft.OutcomeUnknown) as raised:
        client.run(add_one, id="evt")
    fake = FakeAft()
    client = fake.client()
    assert client.resolve("evt") is aft.Outcome.ABORTED
    client.run(add_one, id="evt")
    assert client.resolve(raised.value) is aft.Outcome.COMMITTED


def test_a_write_that_the_function_repeats_itself_is_cured_too() -> None:
    fake = FakeAft()
    fake.fail_next("put", Fault.LOSE_ANSWER)

    def write_again(txn: aft.Transaction) -> None:
        try:
            txn.put("k", b"1")
        except aft.SidecarUnavailable:
            txn.put("k", b"1")

    assert fake.client().run(write_again).attempts == 2
    assert fake.values == {"k": b"1"}


def test_a_replay_of_what_wrote_nothing_has_a_session_too() -> None:
    client = FakeAft().client()
    # Any other id would leave a record.
    dated = aft.new_id()
    first, replay = (client.run(lambda txn: txn.get("k"), id=dated) for _ in range(2))
    assert (replay.replayed, replay.token) == (True, first.token)
    assert replay.token == aft.Token()


def test_not_a_number_is_no_deadline() -> None:
    client = FakeAft().client()
    for call in (
        lambda: client.run(add_one, deadline=float("nan")),
        lambda: client.run_dag(lambda _: None, deadline=float("nan")),
        lambda: client.resolve("id", deadline=float("nan")),
    ):
        with pytest.raises(aft.InvalidRequest):
            call()


class Store:
    """Type checkers know that callers leave out the transaction."""

    @aft.transactional
    def order(self, txn: aft.Transaction, item: str) -> str:
        txn.put(item, b"ordered")
        return item

    @aft.transactional(retries=1)
    @classmethod
    def opened(cls, txn: aft.Transaction, name: str) -> str:
        txn.put(name, cls.__name__.encode())
        return name

    @aft.aio.transactional
    async def order_soon(self, txn: aft.aio.AsyncTransaction, item: str) -> str:
        await txn.put(item, b"ordered")
        return item


def test_methods_have_types() -> None:
    fake = FakeAft()
    with aft.use(fake.client(), fake.async_client()):
        names: list[str] = [Store().order("a"), Store.opened("b"), asyncio.run(Store().order_soon("c"))]
    assert sorted(fake.values) == names


@pytest.mark.parametrize("options", [{}, {"id": "once"}, {"id": "once", "deadline": 5}])
def test_the_error_of_a_function_keeps_its_context(options):
    def fail(_txn):
        try:
            raise KeyError
        except KeyError:
            raise ValueError  # noqa: B904

    try:
        raise OSError
    except OSError:
        with pytest.raises(ValueError) as raised:  # noqa: PT011
            FakeAft().client().run(fail, **options)
    assert isinstance(raised.value.__context__, KeyError)
