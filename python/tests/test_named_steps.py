"""Named steps and `finish`: the obvious code of a chain is right, whatever its platform repeats."""

import contextlib
import dataclasses
import pickle

import pytest

import aft
from aft.testing import FakeAft, Fault
from tests.test_dag_errors import elsewhere
from tests.world import ON_ONE_WAY


class Declined(Exception):
    pass


def nothing(txn):
    pass


def charge(txn):
    txn.add("paid", 30)


def decline(txn):
    raise Declined


def step(client, tokens, name, body=nothing, **options):
    with client.step(tokens, name=name, **options) as txn:
        body(txn)
    return txn.token


def first(client, body=nothing, **options):
    return step(client, None, "reserve", body, **{"id": "order", **options})


def test_a_chain_counts_once_and_its_duplicate_gets_the_result(world):
    client, called = world.client, []
    reserved = str(first(client, lambda txn: txn.put("item", bytes(5000))))
    with pytest.raises(Declined):
        step(client, reserved, "charge", lambda txn: (charge(txn), decline(txn)))
    charged = [bytes(step(client, reserved, "charge", charge)) for _ in range(2)]
    with pytest.raises(Declined):
        client.finish(charged[0], decline)

    def confirm(txn):
        txn.on_commit(lambda: called.append(1))
        return {"size": len(txn["item"])}

    done, again = (client.finish(token, confirm) for token in charged)
    assert len(reserved) <= 2000
    assert (done.id, done.value, done.replayed, done.attempts) == ("order", {"size": 5000}, False, 1)
    assert (again.id, again.value, again.replayed) == ("order", done.value, True)
    assert (client.get("paid"), called) == (b"30", [1])


@ON_ONE_WAY
def test_a_chain_of_coroutines(world):
    @dataclasses.dataclass
    class Receipt:
        paid: int

    async def confirm(txn):
        return Receipt(int(await txn["paid"]))

    async def use(client):
        async with client.step(id="order", name="charge", scope="shop", remember=86_400) as txn:
            await txn.add("paid", 30)
        return [(await client.finish([str(txn.token)], confirm, returns=Receipt)).value for _ in "12"]

    pytest.importorskip("pydantic")
    assert world.awaited(use) == [Receipt(30)] * 2


@ON_ONE_WAY
def test_a_lost_or_damaged_token_begins_nothing(world):
    client = world.client
    text, other = str(first(client)), first(client, id="other")
    changed = text[:-9] + ("A" if text[-9] != "A" else "B") + text[-8:]
    for bad in (None, "", [], [text, None], "None", 7, text[:-5], changed, aft.Token(), [text, other]):
        with pytest.raises(aft.InvalidToken):
            step(client, bad, "charge", charge)
        with pytest.raises(aft.InvalidToken):
            client.finish(bad, charge)


@pytest.mark.parametrize("name", ["", "é" * 101, 7])
def test_a_bad_name_is_refused(name):
    with pytest.raises(aft.InvalidRequest, match="name"):
        FakeAft().client().step(id="order", name=name)


@ON_ONE_WAY
def test_another_order_under_a_used_id_is_refused(world):
    client = world.client
    desk = first(client, fingerprint="desk")
    client.finish(first(client, charge, fingerprint="lamp"), lambda txn: "lamp")
    with pytest.raises(aft.AlreadyCommitted):
        first(client, fingerprint="lamp")
    with pytest.raises(aft.IdReused):
        first(client, fingerprint="desk")
    with pytest.raises(aft.IdReused):
        client.finish(desk, nothing)

    def order(item):
        return lambda given: aft.Uncommitted(item, first(client, charge, id=given, fingerprint=item))

    assert [client.run_dag(order("lamp"), id="second").value for _ in "12"] == ["lamp"] * 2
    with pytest.raises(aft.IdReused):
        client.run_dag(order("desk"), id="second")


@ON_ONE_WAY
def test_a_join_names_the_step_that_ran_twice(world):
    client = world.client
    reserved = first(client)
    tokens = [step(client, step(client, reserved, "charge", charge), name) for name in ("pack", "bill")]
    with pytest.raises(aft.DuplicateStep, match="charge") as raised:
        client.finish(tokens, nothing)
    assert raised.value.attempts == 1
    with pytest.raises(aft.DuplicateStep, match="reserve"):
        client.finish([tokens[0], first(client)], nothing)
    client.finish(step(client, tokens[0], "charge", charge), nothing)
    assert client.get("paid") == b"60", "a loop repeats a name"


@ON_ONE_WAY
def test_parallel_increments_are_refused(world):
    client = world.client

    def branches(*names):
        start = first(client)
        return [step(client, start, name, lambda txn: txn.increment("number")) for name in names]

    with pytest.raises(aft.ParallelWrites, match=r"left.*right.*txn\.add") as raised:
        client.finish(branches("left", "right"), nothing)
    assert pickle.loads(pickle.dumps(raised.value)).key == "number"
    assert client.get("number") is None


@ON_ONE_WAY
def test_a_later_step_sees_the_commits_of_its_client(world):
    client = world.client
    client.put("wallet", b"100")
    start = first(client)
    client.increment("wallet", 50)
    with client.step(start, name="charge") as txn:
        assert txn.get("wallet") == b"150"


@ON_ONE_WAY
def test_finish_repeats_only_for_its_own_conflicts(world):
    client, rival, rivals = world.client, world.client_with(), [10, 100]

    def draw(txn):
        number = txn.increment("number")
        if rivals:
            rival.run(lambda other: other.increment("number", rivals.pop()), nested="separate")
        return number

    result = client.finish(first(client, charge), draw)
    assert (result.value, result.attempts, client.get("paid")) == (111, 3, b"30")
    rivals.append(1)
    drawn = step(client, first(client, id="second"), "draw", draw)
    with pytest.raises(aft.Conflict, match="draw") as raised:
        client.finish(drawn, nothing)
    assert (raised.value.step, raised.value.attempts) == ("draw", 1)


@ON_ONE_WAY
@pytest.mark.parametrize("then", [nothing, decline, lambda txn: txn.get("x"), lambda txn: txn.abort()])
def test_finish_gets_the_result_of_a_duplicate_that_overtakes_it(world, then):
    client = world.client
    token = first(client, charge, fingerprint="lamp")

    def slow(txn):
        client.finish(token, lambda _: "quick")
        then(txn)
        return "slow"

    result = client.finish(token, slow)
    assert (result.value, result.replayed, client.get("paid")) == ("quick", True, b"30")


@ON_ONE_WAY
def test_finish_stores_the_value_after_an_early_commit(world):
    client = world.client
    token = first(client, charge, fingerprint="lamp")
    assert [client.finish(token, lambda txn: txn.commit() and "done").value for _ in "12"] == [
        "done"
    ] * 2
    with pytest.raises(aft.IdReused):
        first(client, fingerprint="desk")


@ON_ONE_WAY
def test_finish_commits_only_under_its_lock(world):
    client = world.client
    token = first(client, charge)
    with contextlib.ExitStack() as held, pytest.raises(aft.LockLost):
        client.finish(token, lambda txn: held.close(), lock=held.enter_context(client.lock("till")))
    assert client.get("paid") is None
    with client.lock("till") as lock:
        assert client.finish(token, lambda txn: txn["paid"], lock=lock, keys=["paid"]).value == b"30"


@pytest.mark.parametrize("kind", ["continue", "get", "put", "commit"])
@pytest.mark.parametrize("fault", [Fault.STORE_DOWN, Fault.LOSE_ANSWER, Fault.NO_SIDECAR])
def test_finish_outlasts_a_fault(kind, fault):
    fake = FakeAft()
    token = first(fake.client(), charge)
    fake.fail_next(kind, fault)
    result = fake.client().finish(token, lambda txn: txn.put("bill", txn["paid"]) or "done")
    assert (result.value, fake.values) == ("done", {"paid": b"30", "bill": b"30"})


@ON_ONE_WAY
def test_each_kind_of_abort_stops_a_function_that_was_stuck(world):
    client = world.client

    def in_first_step(order):
        with client.step(id=order, name="reserve") as txn:
            txn.abort()

    def in_later_step(order):
        with client.step(first(client, id=order), name="charge") as txn:
            txn.abort()

    def in_finish(order):
        assert client.finish(first(client, id=order), lambda txn: txn.abort()).token is None

    def in_step_that_aborts_on_errors(order):
        with pytest.raises(Declined):
            first(client, decline, id=order, abort_on_error=True)

    def in_run_dag(order):
        def steps(given):
            with elsewhere():
                first(client, decline, id=given)

        with pytest.raises(Declined):
            client.run_dag(steps, id=order)

    for abort in (in_first_step, in_later_step, in_finish, in_step_that_aborts_on_errors, in_run_dag):
        stuck = first(client, charge, id=abort.__name__)
        abort(abort.__name__)
        with pytest.raises(aft.TransactionAborted) as raised:
            client.finish(stuck, nothing, retries=1)
        assert raised.value.attempts == 1
    assert client.get("paid") is None


def abort_chain(client, order="order"):
    with client.step(id=order, name="reserve") as txn:
        txn.abort()


@pytest.mark.parametrize(
    "order", ["order", "order/17 é", "long " * 40], ids=["plain", "escaped", "hashed"]
)
def test_an_abort_in_an_earlier_attempt_stops_the_retries_that_have_begun(world, order):
    client = world.client
    with client.step(first(client, id=order), name="cancel") as straggler:
        abort_chain(client, order)
        abort_chain(client, order)
        retry = first(client, charge, id=order)
        straggler.abort()
    with pytest.raises(aft.TransactionAborted):
        client.finish(retry, nothing)
    assert client.get("paid") is None
    client.finish(first(client, charge, id=order), nothing)
    assert client.get("paid") == b"30"


def test_an_abort_in_an_earlier_attempt_raises_if_the_retry_has_committed(world):
    client = world.client
    with client.step(first(client), name="cancel") as straggler:
        abort_chain(client)
        client.finish(first(client, charge), nothing)
        with pytest.raises(aft.AlreadyCommitted):
            straggler.abort()


@ON_ONE_WAY
@pytest.mark.parametrize("error", [Declined, KeyboardInterrupt])
def test_a_failure_in_an_earlier_attempt_leaves_the_retry_alone(world, error):
    # At a higher level, the news of the retry would take the place of the error.
    client = world.client_with(isolation="read-atomic")
    with pytest.raises(error), client.step(first(client), name="charge", abort_on_error=True):
        abort_chain(client)
        retry = first(client, charge)
        raise error
    client.finish(retry, nothing)
    assert client.get("paid") == b"30"


@ON_ONE_WAY
def test_an_abort_that_rests_on_an_outdated_read_does_not_return(world):
    client, returned = world.client, []

    def refuse_if_blocked(txn):
        if txn.get("blocked") == b"yes":
            world.client_with().put("blocked", b"no")
            txn.abort()
            returned.append(True)

    client.put("blocked", b"yes")
    done = client.finish(first(client, charge, isolation="update-atomic"), refuse_if_blocked)
    assert (done.attempts, returned, client.get("paid")) == (2, [], b"30")


@ON_ONE_WAY
def test_an_exception_in_a_duplicate_of_the_first_step_stops_nothing(world):
    token = first(world.client, charge)
    with pytest.raises(Declined):
        first(world.client, decline)
    assert world.client.finish(token, nothing).id == "order"


def test_a_token_that_has_outlived_its_id_is_not_retried():
    fake = FakeAft()
    client = fake.client()
    token = first(client, charge)
    client.finish(token, nothing)
    fake.advance(86_400)
    with pytest.raises(aft.TokenExpired, match="may have taken effect") as raised:
        client.run_dag(lambda _: client.finish(token, nothing), id="order")
    assert raised.value.attempts == 1


def test_finish_under_a_lock_keeps_the_update_of_an_earlier_holder(world):
    client, bank = world.client, world.client_with()
    client.put("wallet", b"100")

    def pay(txn):
        txn.put("wallet", b"%d" % (int(txn["wallet"]) - 30))

    checked = first(client, lambda txn: txn.get("wallet"))
    with bank.lock("wallet") as lock:
        bank.run(lambda txn: txn.put("wallet", b"150"), lock=lock)
    with client.lock("wallet") as lock:
        with pytest.raises(aft.Conflict) as raised:
            client.finish(checked, pay, lock=lock)
        client.finish(first(client, lambda txn: txn.get("wallet")), pay, lock=lock)
    assert (raised.value.step, client.get("wallet")) == ("reserve", b"120")


def test_run_dag_refuses_other_work_under_an_id_that_finish_has_committed(world):
    client = world.client

    def order(item):
        def steps(given):
            return client.finish(first(client, charge, id=given), lambda txn: item).value

        return client.run_dag(steps, id="order", fingerprint=item)

    assert [order("lamp").replayed for _ in range(2)] == [False, True]
    with pytest.raises(aft.IdReused):
        order("desk")
    assert client.get("paid") == b"30"


@pytest.mark.parametrize("has_duplicate", [False, True])
def test_run_dag_reports_the_replay_of_a_duplicate_but_not_of_its_own_commit(world, has_duplicate):
    client = world.client

    def functions(order):
        token = first(client, charge, id=order)
        if has_duplicate:
            with elsewhere():
                client.finish(token, lambda txn: "duplicate")
        client.finish(token, lambda txn: "own")
        return client.finish(token, nothing).value

    result = client.run_dag(functions, id="order")
    assert (result.replayed, result.value) == (has_duplicate, "duplicate" if has_duplicate else "own")


@pytest.mark.parametrize("runs", [1, 2])
def test_run_dag_reports_the_replay_in_the_result_of_another_process(world, runs):
    client = world.client

    def functions(order):
        token = first(client, charge, id=order)
        with elsewhere():
            return [client.finish(token, nothing) for _ in range(runs)][-1]

    assert client.run_dag(functions, id="order").replayed == (runs == 2)


@ON_ONE_WAY
def test_a_chain_that_outlasts_the_loop_of_its_message_fails_at_once(world):
    client = world.client
    client.run(lambda txn: txn.emit("orders", b""))
    for message in client.consume("orders", "shop"):
        with client.step(id="order", name="reserve") as txn:
            txn.ack(message)
    with pytest.raises(aft.Conflict, match="must commit before") as raised:
        client.finish(txn.token, charge, retries=3)
    assert (raised.value.attempts, raised.value.step) == (1, "reserve")


def test_finish_under_a_lock_relies_on_no_read_from_before_an_earlier_holder(world):
    client = world.client
    client.put_many({"title": b"Sale", "open": b"yes"})
    shown = first(client, lambda txn: txn.get("title"))
    with client.lock("auction") as lock:
        client.run(lambda txn: txn.put_many({"title": b"Ended", "open": b"no"}), lock=lock)
    with client.lock("auction") as lock, pytest.raises(aft.Conflict) as raised:
        client.finish(shown, lambda txn: txn.put("bid", txn["open"]), lock=lock)
    assert (raised.value.step, client.get("bid")) == ("reserve", None)
