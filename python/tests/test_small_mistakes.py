"""A small mistake of a program gives the right result, an error or a warning."""

import asyncio
import dataclasses
import io
from concurrent.futures import Future

import pytest

import aft
from aft import dag
from aft.testing import FakeAft
from tests.world import ON_ONE_WAY


@pytest.fixture
def client():
    return FakeAft().client()


@dag.function
def book(txn, amount):
    txn.put("total", b"%d" % (int(txn.get("total") or 0) + amount))


def book_all(amounts):
    return [dag.call(book, amounts.pop()) for _ in range(len(amounts))]


def test_a_file_behind_the_descriptor_of_a_field_is_rewound(client):
    upload_class = dataclasses.make_dataclass("Upload", ["file"])
    upload, file = upload_class(None), io.BytesIO(b"10 20")
    upload_class.file = property(lambda _: file)
    dag.run(lambda upload: book_all([*map(int, upload.file.read().split())]), upload, client=client)
    assert client.get("total") == b"30"


def test_a_form_may_close_its_file(client):
    form = type("Form", (), {"is_multipart": None})()
    form.files = {"amounts": io.BytesIO()}
    dag.run(lambda form: form.files["amounts"].close() or book_all([10, 20]), form, client=client)
    assert client.get("total") == b"30"


def test_finish_inside_of_a_step_is_refused(client):
    with client.step(id="order", name="reserve") as first:
        first.put("item", b"lamp")
    refusal = pytest.raises(aft.InvalidRequest, match="without the step 'charge'")
    with refusal, client.step(first.token, name="charge"):
        client.finish(first.token, lambda txn: None)
    assert client.get("item") is None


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


def test_a_serial_run_whose_replies_lack_the_keys_gets_a_warning(client, caplog, monkeypatch):
    monkeypatch.setattr("aft._flows.attempts.nested.record_uses", lambda attempt: None)
    dag.run(lambda: [dag.call(book, 1), dag.call(book, 2)], client=client)
    assert caplog.text.count("lacks its keys") == 1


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


class Answer(dict):
    """Has each attribute, as the responses of some libraries do."""

    __getattr__ = dict.get


@pytest.mark.parametrize("value", [Answer(), iter("ab")])
def test_a_worker_ignores_the_value_of_a_job(client, caplog, value):
    worker, jobs = aft.Worker(client, "group"), []
    worker.on("topic", tries=2)(lambda message: jobs.append(message) or value)
    client.run(lambda txn: txn.emit("topic", b""))
    worker.drain()
    assert (len(jobs), client.groups("topic")[0].dead_letters, caplog.text) == (1, 0, "")


def test_a_retry_that_sets_a_field_of_its_argument_gets_no_warning(caplog):
    fake = FakeAft()
    fake.abort_next_commit()

    @aft.transactional(client=fake.client())
    def pay(txn, order):
        order["attempt"] = txn.attempt
        txn.put("paid", b"")

    pay({"attempt": None})
    assert (fake.values, caplog.text) == ({"paid": b""}, "")


def test_a_plan_may_print_its_branches_and_note_its_progress(client, caplog):
    def plan():
        booked = dag.call(book, 1)
        client.put("progress", f"{booked}".encode())
        return booked

    dag.run(plan, client=client)
    assert (client.get("total"), caplog.text) == (b"1", "")


def test_a_transaction_may_return_a_record_with_each_attribute(client):
    assert client.run(lambda txn: Answer(status="sent")).value.status == "sent"


def test_a_branch_cannot_be_compared_with_a_value(client):
    stock = dag.function(lambda txn: 0)
    with pytest.raises(aft.WrongType, match="used in a comparison"):
        dag.run(lambda: dag.call(stock) == 0, client=client)


@pytest.mark.parametrize("unfinished", [Future, lambda: (one for one in ())])
def test_a_job_that_returns_unfinished_work_is_not_acknowledged(client, unfinished):
    client.run(lambda txn: txn.emit("pay", b"17"))
    worker = aft.Worker(client, "shop")
    worker.on("pay", tries=1)(lambda message: unfinished())
    worker.drain()
    assert [letter.payload for letter in client.consume("pay.dead", "audit")] == [b"17"]
