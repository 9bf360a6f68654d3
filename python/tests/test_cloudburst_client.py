"""Threads, tasks and forked children share a client, which checks its input and keeps nothing."""

import asyncio
import gc
import inspect
import os
import pickle
import re
import signal
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import pytest

import aft_cloudburst
from aft_cloudburst import AsyncClient, Client, Continuation
from aft_cloudburst._client import messages, zmtp
from aft_cloudburst._client.messages import DONE
from tests.cloudburst_releases import Project, on_each_python
from tests.scripted_scheduler import SILENCE, ScriptedScheduler


def echo(command):
    """A call returns its argument, unless the DAG is `stuck`."""
    if command.HasField("write"):
        return {"state": DONE, "next_id": os.urandom(8).hex()}
    if command.invoke.name == "stuck":
        return SILENCE
    result = command.invoke.arguments[0].value.values[0]
    return {"state": DONE, "result": {"body": result.body, "encoding": result.encoding}}


@pytest.fixture
def scheduler():
    started = ScriptedScheduler(echo)
    yield started
    started.stop()


@pytest.fixture
def client(scheduler):
    with Client(scheduler.address) as opened:
        yield opened


def call(client, value, **options):
    return client.call_dag("echo", {"echo": [value]}, True, **options)


@pytest.mark.parametrize(
    "value",
    [None, "", "ü", b"", b"\x80", {"a": [1.5]}, "x" * 5_000_000],
    ids=lambda value: f"{value!r:.9}",
)
def test_a_value_comes_back_as_it_was(client, value):
    assert call(client, value) == value


def test_each_thread_gets_its_own_results(client):
    with ThreadPoolExecutor(8) as threads:
        assert list(threads.map(lambda number: call(client, number), range(400))) == list(range(400))


def test_each_task_gets_its_own_result_whatever_becomes_of_the_others(scheduler):
    async def main():
        async with AsyncClient(scheduler.address) as client:
            stuck = asyncio.create_task(client.call_dag("stuck", {}, True))
            abandoned = asyncio.create_task(call(client, "abandoned"))
            values = [*range(300), "x" * 5_000_000]
            results = asyncio.gather(*(call(client, value) for value in values))
            await asyncio.sleep(0)
            abandoned.cancel()
            assert await results == values
            stuck.cancel()
            await asyncio.wait([stuck, abandoned])

    asyncio.run(main())


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_a_forked_child_uses_neither_the_connection_nor_the_id_of_its_parent(client, scheduler):
    client.put_object("key", 0)
    child = os.fork()
    try:
        client.put_object("key", 1)
        results = [call(client, (child, number)) for number in range(100)]
        is_right = results == [(child, number) for number in range(100)]
    finally:
        if not child:
            os._exit(0 if locals().get("is_right") else 1)
    assert (is_right, os.waitpid(child, 0)[1]) == (True, 0)
    ids = [command.write.id for command in scheduler.received if command.HasField("write")]
    assert len(set(ids)) == 3


def test_the_error_of_a_signal_handler_ends_a_wait_and_the_client_stays_usable(client):
    def interrupt(*_):
        raise TimeoutError("the program's own")

    earlier = signal.signal(signal.SIGVTALRM, interrupt)
    stuck = ScriptedScheduler(lambda _: os.kill(os.getpid(), signal.SIGVTALRM) or SILENCE, echo)
    try:
        with Client(stuck.address) as interrupted:
            with pytest.raises(TimeoutError, match="the program's own"):
                call(interrupted, "first")
            assert call(interrupted, "second") == "second"
    finally:
        signal.signal(signal.SIGVTALRM, earlier)
        stuck.stop()


def test_memory_stays_level(client, scheduler):
    def allocated_after(calls):
        for number in range(calls):
            call(client, number)
        scheduler.received.clear()
        gc.collect()
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        before = allocated_after(50)
        assert allocated_after(300) - before < 300 * 20
    finally:
        tracemalloc.stop()


def test_a_future_and_a_reference_travel_as_cloudbursts_reference(client):
    for argument in (client.future("key"), aft_cloudburst.Reference("key")):
        [reference] = call(client, [argument])
        assert (type(reference), vars(reference)) == (
            aft_cloudburst.Reference,
            {"key": "key", "deserialize": True},
        )


@pytest.mark.parametrize(
    ("use", "error", "says"),
    [
        (lambda _: Client([]), ValueError, "at least one"),
        (lambda _: Client("tcp://10.0.0.7:5001"), ValueError, "HOST:PORT"),
        (lambda _: Client("host:99999"), ValueError, "HOST:PORT"),
        (lambda _: Client(timeout=float("nan")), ValueError, "above 0"),
        (lambda client: client.future("call").get(-1), ValueError, "above 0"),
        (lambda client: client.future(None), TypeError, "must be a str"),
        (lambda client: client.call_dag("sell", [30]), TypeError, "a list for each function"),
        (lambda client: client.call_dag("sell", client_id=17), TypeError, "client_id must be a str"),
        (lambda client: client.call_dag("sell", client_id=""), ValueError, "must not be empty"),
        (lambda client: client.call_dag("sell", continuation="ship"), TypeError, "Continuation"),
        (lambda client: client.call_dag("sell", continuation=Continuation("")), ValueError, "empty"),
        (lambda client: client.get_objects("key"), TypeError, "must be a list"),
        (lambda client: client.put_objects([("key", 1)]), TypeError, "must be a dict"),
        (lambda client: client.register("name", print), ValueError, "cannot name"),
        (lambda client: client.register_dag("dag", ["a"], [("a", "b")]), ValueError, "not among"),
        (lambda client: aft_cloudburst.versions(AsyncClient(), "shop"), TypeError, "its own methods"),
        (lambda client: client.close() or client.get_object("key"), aft_cloudburst.Error, "closed"),
    ],
)
def test_bad_input_is_refused_before_anything_is_sent(client, scheduler, use, error, says):
    with pytest.raises(error, match=says):
        use(client)
    assert scheduler.received == []


def test_a_request_above_the_limit_is_refused_before_it_is_sent(client, monkeypatch):
    monkeypatch.setattr("aft_cloudburst._client.operations._COMMAND_BYTES_MAX", 1000)
    with pytest.raises(aft_cloudburst.Refused, match=r"cannot write 'model': .* the limit is 128 MiB"):
        client.put_object("model", bytes(1000))


def test_an_error_can_be_sent_to_another_process():
    result = messages.CommandReply(result={"fault": {"text": "no", "function": "ship"}}).result
    failure = aft_cloudburst._client.errors.of_call(result.fault, "call 1")
    for error in (failure, aft_cloudburst.Unavailable("late"), aft_cloudburst.MissingKey("key")):
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


def test_both_clients_have_the_same_methods():
    def methods(kind):
        members = inspect.getmembers(kind, inspect.isfunction)
        return {
            name: (re.sub("Async|async_", "", str(inspect.signature(member))), member.__doc__)
            for name, member in members
            if not name.startswith("_") or name == "__call__"
        }

    for name in ("Client", "Future", "Function"):
        blocking, twin = (getattr(aft_cloudburst, prefix + name) for prefix in ("", "Async"))
        assert methods(blocking) == methods(twin)


def test_a_message_may_arrive_in_any_parts():
    bodies = [b"", bytes(255), bytes(256)]
    stream = zmtp.HANDSHAKE + b"".join(zmtp.request(body, b"7") for body in bodies)
    reader = zmtp.Reader()
    found = [message for byte in stream for message in reader.feed(bytes([byte]))]
    assert (reader.is_ready, found) == (True, [[b"7", b"", body] for body in bodies])


@on_each_python
def test_both_clients_run_on_each_python_and_only_one_imports_asyncio(python, scheduler, tmp_path):
    printed = Project(tmp_path, python).client(f"""
        with aft_cloudburst.Client("{scheduler.address}") as client:
            client.put_object("key", 1)
            print(client.call_dag("echo", {{"echo": [[client.future("id")]]}}, True))
        print("asyncio" in sys.modules, "zmq" in sys.modules)

        import asyncio
        async def main():
            async with aft_cloudburst.AsyncClient("{scheduler.address}") as client:
                print(await client.call_dag("echo", {{"echo": [7]}}, True))
        asyncio.new_event_loop().run_until_complete(main())
    """)
    assert printed.splitlines() == ["[Reference('id', True)]", "False False", "7"]
