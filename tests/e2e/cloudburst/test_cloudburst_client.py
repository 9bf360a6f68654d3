"""Our own client, blocking and for asyncio, at a real scheduler."""

import asyncio
import subprocess
import sys
import traceback
import uuid
from concurrent.futures import ThreadPoolExecutor

import aft_cloudburst
import pytest
from aft_cloudburst import AsyncClient, Client, Continuation, Reference

from cloudburst_cluster import OLD_PYTHON, PATIENCE_S, ROOT, Installation, at_gate, gate, running
from pages import blocks_of

SHOP = """
import enum, sys
import aft_cloudburst

class Colour(enum.Enum):
    RED = 1

def sell(cloudburst, colour):
    return colour is Colour.RED, colour

with aft_cloudburst.Client(sys.argv[1]) as client:
    print(client.deploy("shop", {"sell": sell}), len(aft_cloudburst.versions(client, "shop")))
    assert client.call_dag("shop", {"sell": [Colour.RED]}, True) == (True, Colour.RED)
    print(client.deploy("shop", {"sell": lambda _, colour: "new"}))
    print(client.call_dag("shop", {"sell": [None]}).get(), client.rollback("shop"))
    print(client.register(lambda _, number: 2 * number, "double")(21).get())
    print(any(name.split(".")[0] in ("cloudburst", "anna", "zmq") for name in sys.modules))
"""


@pytest.fixture(scope="module")
def cloudburst():
    with running(
        Installation(), "--deadline", str(PATIENCE_S), of_sidecars=["--anna-isolation"]
    ) as started:
        yield started


@pytest.fixture(scope="module")
def dag(cloudburst):
    return cloudburst.dag("ab")


@pytest.fixture
def client(cloudburst):
    with Client(cloudburst.ip, timeout=PATIENCE_S) as opened:
        yield opened


@pytest.fixture(params=["direct", "future"])
def run(request, client, dag):
    def call(steps, *inputs, **options):
        answer = client.call_dag(
            dag.name, last(dag, steps, *inputs), request.param == "direct", **options
        )
        return answer if request.param == "direct" else answer.get()

    return call


def last(dag, steps, *inputs):
    """The arguments with which the second function takes these steps."""
    first = [{"steps": [["return", ()]]}]
    return {dag.function("a"): first, dag.function("b"): [{"steps": steps}, *inputs]}


def test_a_program_needs_nothing_but_the_package(cloudburst, tmp_path):
    (tmp_path / "shop.py").write_text(SHOP)
    command = [sys.executable, "shop.py", cloudburst.ip]
    how = {"env": {"PYTHONPATH": str(ROOT / "python")}, "cwd": tmp_path, "timeout": PATIENCE_S}
    printed = subprocess.check_output(command, text=True, **how)
    assert printed.splitlines() == ["1 1", "2", "new 1", "42", "False"]


def test_the_programs_of_the_page_run(cloudburst, tmp_path):
    variables = {"PYTHONPATH": str(ROOT / "python"), "CLOUDBURST_SCHEDULER": cloudburst.ip}
    how = {"env": variables, "cwd": tmp_path, "timeout": PATIENCE_S}
    blocks = blocks_of("docs/cloudburst/client.md")
    for program, console in zip(blocks[::2], blocks[1::2], strict=True):
        (tmp_path / program.file_name).write_text(program.text)
        printed = subprocess.check_output([sys.executable, program.file_name], text=True, **how)
        assert console.text == f"$ python3 {program.file_name}\n{printed}"


@pytest.mark.skipif(not OLD_PYTHON, reason="AFT_TEST_PYTHON36 names no Python 3.6")
def test_python_3_6_calls_puts_and_gets(cloudburst, dag, prefix):
    program = f"""if True:
        import aft_cloudburst
        client = aft_cloudburst.Client({cloudburst.ip!r})
        client.put_objects({{{prefix!r}: 1, {prefix + "set"!r}: set()}})
        print(client.call_dag({dag.name!r}, {last(dag, [["count", prefix], ["return", None]])!r}).get())
        print(client.get_object({prefix!r}), client.list_functions("absent"))
    """
    how = {"env": {"PYTHONPATH": str(ROOT / "python")}, "timeout": PATIENCE_S}
    assert subprocess.check_output([OLD_PYTHON, "-c", program], text=True, **how) == "None\n2 []\n"


@pytest.mark.parametrize("value", [None, b"", "text", ("ERROR: of my own", b"\x18\x03")], ids=repr)
def test_any_value_is_a_result(run, value):
    assert run([["return", value]]) == value


def test_a_failed_call_has_its_function_its_class_and_its_traceback(run, client, dag, prefix):
    with pytest.raises(aft_cloudburst.CallFailed, match="sold out") as raised:
        run([["put", prefix, 1], ["raise", "sold out"]])
    error = raised.value
    assert (error.function, error.class_name) == (dag.function("b"), "ValueError")
    assert "in _take_step" in error.traceback
    assert "in _take_step" in "".join(traceback.format_exception(error))
    assert client.calls(error.call_id)["calls"][0]["state"] == "failed"
    assert client.get_object(prefix, None) is None


def test_a_client_id_takes_effect_once_and_only_with_its_arguments(run, client, prefix):
    for _ in range(2):
        run([["count", prefix]], client_id=prefix)
    assert client.get_object(prefix) == 1
    with pytest.raises(aft_cloudburst.IdReused):
        run([], client_id=prefix)


def test_only_a_call_with_a_future_has_an_output_key(client, dag, prefix):
    client.call_dag(dag.name, last(dag, [["return", 5]]), output_key=prefix).get()
    assert client.get_object(prefix) == 5
    with pytest.raises(ValueError, match="output_key"):
        client.call_dag(dag.name, {}, True, continuation=Continuation(dag.name, output_key=prefix))


def test_a_continuation_gets_the_result_and_says_that_it_has_failed(run, cloudburst, client, prefix):
    second = cloudburst.dag("a")

    def then(*steps):
        return Continuation(second.name, {second.function("a"): [{"steps": steps}]})

    assert run([["return", 5]], continuation=then())["inputs"] == [5]
    with pytest.raises(aft_cloudburst.CallFailed) as raised:
        run([["put", prefix, 1]], continuation=then(["raise", "no"]))
    assert (raised.value.is_continuation, client.get_object(prefix)) == (True, 1)


def test_references_and_futures_are_arguments(run, client, dag, prefix):
    client.put_object(prefix, "stored")
    future = client.call_dag(dag.name, last(dag, [["return", 5]]))
    assert run([], Reference(prefix), future, [future])["inputs"] == ["stored", 5, [5]]


def test_a_wait_can_time_out_and_a_call_can_be_cancelled(client, cloudburst, dag, tmp_path, prefix):
    future = client.call_dag(dag.name, last(dag, [["put", prefix, 1], *gate(tmp_path)]))
    with at_gate(tmp_path):
        with pytest.raises(TimeoutError):
            future.get(timeout=0.1)
        assert client.calls(future.id)["calls"][0]["state"] == "running"
        assert future.cancel() is True
    with Client(cloudburst.ip) as other, pytest.raises(aft_cloudburst.Cancelled):
        other.future(future.id).get()
    assert client.get_objects([prefix]) == {}
    done = client.call_dag(dag.name, last(dag, []))
    done.get()
    assert done.cancel() is False


def test_what_does_not_exist_has_an_error(client, dag):
    real = client.call_dag(dag.name, last(dag, [])).id
    for call_id in (real[:-12] + uuid.uuid4().hex[:12], "no future at all"):
        with pytest.raises(aft_cloudburst.UnknownFuture):
            client.future(call_id).get()
    for method in (client.call_dag, client.delete_dag, client.get_function, client.calls, client.cancel):
        with pytest.raises(aft_cloudburst.NotFound):
            method("absent")
    with pytest.raises(KeyError, match="absent"):
        client.get_object("absent")


def test_keys_are_written_read_and_deleted_together(client, prefix):
    objects = {f"{prefix}{number}": [number] for number in range(500)}
    client.put_objects({**objects, prefix + "none": None, prefix + "set": {"a"}})
    client.put_object(prefix + "set", {"b"})
    assert client.get_objects([*objects, prefix + "absent"]) == objects
    assert client.get_object(prefix + "none", "default") is None
    assert sorted(client.get_object(prefix + "set")) == ["a", "b"]
    with pytest.raises(aft_cloudburst.Refused, match="reserved"):
        client.put_objects({prefix + "first": 1, "_aft.mine": 1})
    client.delete_objects(objects)
    assert client.get_objects([*objects, prefix + "first"]) == {}


def test_a_read_of_many_keys_is_atomic(client, dag, prefix):
    keys = [prefix + letter for letter in "abcd"]

    def write():
        for number in range(15):
            client.put_objects(dict.fromkeys(keys, 100 * number))
            client.call_dag(dag.name, last(dag, [["count", key] for key in keys]), True)

    client.put_objects(dict.fromkeys(keys, 0))
    with ThreadPoolExecutor() as threads:
        writer = threads.submit(write)
        while not writer.done():
            found = client.get_objects(keys)
            assert found == dict.fromkeys(keys, found[keys[0]])
        writer.result()


def test_registered_functions_make_a_conditional_dag(client, cloudburst, prefix):
    names = [cloudburst.function(prefix + letter) for letter in "abc"]
    assert client.list_functions(prefix) == names
    assert client.get_function(names[0])({"steps": [["return", 3]]}).get() == 3
    connections = [(names[0], names[2]), (names[1], names[2])]
    client.register_dag(prefix, [*names[:2], (names[2], ["invalid"])], connections)
    with pytest.raises(aft_cloudburst.AlreadyExists):
        client.register_dag(prefix, names[:1])
    arguments = {name: [{"steps": [["return", "invalid"]]}] for name in names}
    with pytest.raises(aft_cloudburst.CallFailed, match="no branch has a valid result"):
        client.call_dag(prefix, arguments, True)
    client.delete_dag(prefix)


def test_tasks_share_a_client(cloudburst, dag, prefix):
    async def count(client, number):
        arguments = last(dag, [["count", prefix], ["return", number]])
        answer = await client.call_dag(dag.name, arguments, bool(number % 2))
        await client.put_object(f"{prefix}{number}", answer if number % 2 else await answer.get())

    async def main():
        async with AsyncClient(cloudburst.ip, timeout=PATIENCE_S) as client:
            await asyncio.gather(*(count(client, number) for number in range(50)))
            return await client.get_objects([*(f"{prefix}{number}" for number in range(50)), prefix])

    assert list(asyncio.run(main()).values()) == list(range(51))
