"""A small mistake of a program gives the right result, an error or a warning."""

import asyncio
import collections
import dataclasses
import io
import itertools
from concurrent.futures import Future

import pytest

import aft
from aft import dag
from aft.testing import FakeAft
from tests.world import ON_ONE_WAY

Stock = collections.namedtuple("Stock", "lamp")


@pytest.fixture
def client():
    return FakeAft().client()


@dag.function
def book(txn, amount):
    txn.put("total", b"%d" % (int(txn.get("total") or 0) + amount))


@dag.function
def is_missing(txn, stock):
    return stock[0] is None


def book_all(amounts):
    return [dag.call(book, amounts.pop()) for _ in range(len(amounts))]


def test_a_plan_that_has_emptied_its_argument_gets_a_warning(client, caplog):
    dag.run(lambda amounts: book_all(list(amounts)), [10, 20], client=client)
    assert (client.get("total"), "has changed" in caplog.text) == (b"30", False)
    dag.run(book_all, [10, 20], client=client)
    assert "an argument has changed" in caplog.text


def test_a_plan_that_has_emptied_its_variable_gets_a_warning(client, caplog):
    amounts = [10, 20]
    dag.run(lambda: [dag.call(book, amounts.pop()) for _ in list(amounts)], client=client)
    assert "a variable has changed" in caplog.text


@pytest.mark.parametrize("fee", [0, 5])
@pytest.mark.parametrize("kind", [dict, collections.Counter, collections.UserDict])
def test_a_retry_with_a_changed_argument_gets_a_warning(client, caplog, fee, kind):
    @aft.transactional(client=client)
    def pay(txn, order, runs):
        order["total"] += fee
        runs.append("run")
        if len(runs) == 2:
            raise aft.Conflict("lost")

    pay(kind(total=1000), ["start"])
    assert ("an argument has changed" in caplog.text) == bool(fee)


def test_a_file_behind_the_descriptor_of_a_field_is_rewound(client):
    upload_class = dataclasses.make_dataclass("Upload", ["file"])
    upload, file = upload_class(None), io.BytesIO(b"10 20")
    upload_class.file = property(lambda _: file)
    dag.run(lambda upload: book_all([*map(int, upload.file.read().split())]), upload, client=client)
    assert client.get("total") == b"30"


def book_file(holder, _rows=()):
    return book_all([*map(int, holder.files["amounts"].read().split())])


@pytest.mark.parametrize("kind", [type("Form", (), {"is_multipart": None}), collections.Counter])
@pytest.mark.parametrize("is_argument", [True, False])
def test_a_used_file_in_an_object_gets_a_warning(client, caplog, kind, is_argument):
    holder = kind()
    holder.files = {"amounts": io.BytesIO(b"10 20")}
    plan = (
        (book_file, holder, [[row] for row in range(3000)])
        if is_argument
        else (lambda: book_file(holder),)
    )
    dag.run(*plan, client=client)
    assert "a stream in an object" in caplog.text


def test_a_form_may_close_its_file(client):
    form = type("Form", (), {"is_multipart": None})()
    form.files = {"amounts": io.BytesIO()}
    dag.run(lambda form: form.files["amounts"].close() or book_all([10, 20]), form, client=client)
    assert client.get("total") == b"30"


@dag.function
def store_and_get_lost(txn, file, runs):
    txn.put("upload", file.read())
    if not next(runs):
        raise dag.FunctionLost("lost")


def test_a_call_that_runs_again_with_a_file_gets_a_warning(client, caplog):
    runs = itertools.count()
    dag.run(lambda file: dag.call(store_and_get_lost, file, runs), io.BytesIO(b"abc"), client=client)
    assert "runs again with a stream" in caplog.text


@pytest.mark.parametrize("kind", [Stock, collections.UserList, lambda keys: dict.fromkeys([0, *keys])])
def test_a_branch_in_another_object_gets_a_warning(client, caplog, kind):
    def plan():
        booked = dag.call(book, 1)
        return [booked, dag.call(is_missing, kind([booked]))]

    dag.run(plan, client=client)
    assert "not its value" in caplog.text


def test_finish_inside_of_a_step_gets_a_warning(client, caplog):
    with client.step(id="order", name="reserve") as first:
        first.put("item", b"lamp")
    with pytest.raises(aft.errors.UsedAfterCommit), client.step(first.token, name="charge"):
        client.finish(first.token, lambda txn: None)
    assert "without the step 'charge'" in caplog.text


@pytest.mark.parametrize("work", [Future(), [Future()], (step for step in "ab")])
def test_a_job_that_returns_unfinished_work_gets_a_warning(client, caplog, work):
    worker = aft.Worker(client, "group")
    worker.on("topic")(lambda message: work)
    worker.drain()
    client.run(lambda txn: txn.emit("topic", b""))
    worker.drain()
    assert "does not wait" in caplog.text


@pytest.mark.parametrize("has_scope", [False, True])
def test_two_groups_with_one_id_get_a_warning(client, caplog, has_scope):
    for group in "ab":
        client.declare_group("topic", group)
    client.run(lambda txn: txn.emit("topic", b""))
    for group in "ab":
        for message in client.consume("topic", group, wait=0):
            scope = group if has_scope else None
            client.run(lambda txn: txn.add("total"), id=message.idempotency_key, scope=scope)
    assert ("another group" in caplog.text) != has_scope


def test_a_named_step_that_does_not_await_its_calls_gives_no_token():
    async def order(client):
        with pytest.raises(aft.InvalidRequest, match="await each call"):
            async with client.step(id="order", name="reserve") as txn:
                forgotten = asyncio.gather(txn.add("lamps"), return_exceptions=True)
        await forgotten
        async with client.step(id="order", name="reserve") as txn:
            await txn.add("lamps")
        return (await client.finish(txn.token, lambda txn: txn.get("lamps"))).value

    assert asyncio.run(order(FakeAft().async_client())) == b"1"


def test_a_function_that_always_conflicts_reaches_its_deadline(client):
    def count_twice(txn):
        txn.increment("count")
        client.run(lambda rival: rival.increment("count"), nested="separate")

    with pytest.raises(aft.Conflict) as raised:
        client.run(count_twice, deadline=1, retries=2000)
    assert raised.value.attempts < 2000


def test_an_abort_in_a_plan_names_its_function(client):
    @client.function
    def decline(txn):
        txn.abort()

    with pytest.raises(aft.InvalidRequest, match=r"decline.* raise an exception"):
        dag.run(lambda: dag.call(decline), client=client)


def test_a_row_that_an_older_worker_cannot_check_gets_a_warning(client, caplog, monkeypatch):
    monkeypatch.setattr("aft._flows.attempt.Attempt.record_uses", lambda attempt: None)
    dag.run(lambda: [dag.call(book, 1), dag.call(book, 2)], client=client)
    assert caplog.text.count("older worker") == 1


def step_after(client, token, name, work):
    with client.step(token, name=name) as txn:
        work(txn)
    return str(txn.token)


def first_step(client, order):
    with client.step(id=order, name="first") as txn:
        pass
    return str(txn.token)


@pytest.mark.parametrize(("names", "kind"), [("xy", aft.ParallelWrites), ("xx", aft.DuplicateStep)])
@ON_ONE_WAY
def test_run_dag_commits_texts_of_named_steps_as_finish_does(world, names, kind):
    def functions(order):
        first = first_step(world.client, order)
        count = [step_after(world.client, first, name, lambda txn: txn.increment("n")) for name in names]
        return aft.Uncommitted(None, count)

    with pytest.raises(kind):
        world.client.run_dag(functions)
    done = world.client.run_dag(lambda order: aft.Uncommitted(17, first_step(world.client, order)))
    assert done.value == 17
    with pytest.raises(aft.InvalidToken):
        aft.Uncommitted(17, ["no token"])


def test_a_failed_step_does_not_call_its_chain_aborted(client):
    first = first_step(client, "order")
    with pytest.raises(ZeroDivisionError), client.step(first, name="charge") as txn:
        raise ZeroDivisionError
    with pytest.raises(aft.InvalidRequest, match="this step has failed"):
        str(txn.token)
    assert client.finish(first, lambda txn: 17).value == 17


def test_run_dag_names_an_abort_in_finish(client):
    with pytest.raises(aft.InvalidRequest, match="the last one has aborted"):
        client.run_dag(lambda order: client.finish(first_step(client, order), lambda txn: txn.abort()))
