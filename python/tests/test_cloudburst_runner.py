"""The executor of `aft scheduler` runs tasks as Cloudburst would, on each transport and Python."""

import base64
import hashlib
import pickle
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from types import ModuleType

import cloudpickle
import pytest

from aft_cloudburst._protocol.stored import LATTICES, SET, KeyValuePair
from aft_cloudburst._runner.messages import Value
from tests import runner_functions as functions
from tests.runner_sidecar import SETUPS, Scene, changes_of, decoded, encoded, merges_of, stored

FORBIDDEN = {"anna", "cloudburst", "numpy", "pandas", "pyarrow", "aft"}
FUTURE = "aft-future-60000-01234567-89ab-8af7-8123-456789abcdef"


@pytest.fixture(scope="module", params=SETUPS.values(), ids=SETUPS)
def scene(request):
    """The tests share an executor, and each leaves it waiting for a task."""
    directory = Path(tempfile.mkdtemp(prefix="aft"))
    with Scene(*request.param, directory) as shared:
        yield shared.connect()
    shutil.rmtree(directory)


@pytest.fixture
def reference(monkeypatch):
    """Cloudburst's class of references, which only the test's process has."""
    for name in ("cloudburst", "cloudburst.shared", "cloudburst.shared.reference"):
        module = ModuleType(name)
        monkeypatch.setitem(sys.modules, name, module)
    members = {"__module__": name}
    module.CloudburstReference = type("CloudburstReference", (), members)

    def make(key, deserialize=True):
        made = module.CloudburstReference()
        vars(made).update(key=key, deserialize=deserialize)
        return made

    return make


def test_each_next_introduces_the_executor(scene):
    before = scene.request.executor
    hello = scene.start(functions.echo).next.hello
    assert scene.request.sender == scene.request.executor == before != 0
    assert (hello.name, hello.protocol) == ("127.0.0.7:3", 1)
    assert hello.schedulers == ["127.0.0.1", "127.0.0.2:5015"]


def test_arguments_are_decoded_as_cloudburst_does(scene):
    scene.start(functions.echo, "é", "", b"raw", b"", b"\x80\x04 no pickle", [1], (2, (3,)), None)
    assert scene.result == ("é", "", b"raw", b"", b"\x80\x04 no pickle", [1], 2, (3,), None)


def test_a_pickle_that_cannot_be_loaded_fails_the_task(scene):
    scene.start(functions.echo, b"\x80\x02cabsent_module\nThing\n.")
    assert "absent_module" in scene.report.raised.text


@pytest.mark.parametrize("results", [(), ("text", b"bytes", 1.5, [None])])
def test_the_tuple_of_an_inner_function_becomes_several_values(scene, results):
    scene.start(functions.echo, results, is_last=False)
    assert scene.report.HasField("returned")
    assert list(scene.report.returned.values) == [Value(**encoded(result)) for result in results]


def test_puts_wait_for_the_report_and_are_read_back(scene):
    script = [
        ("put", "a", {"n": 1}),
        ("delete", ["b", "c"]),
        ("put", "c", "text"),
        ("get", ["a", "b", "d", "missing", "d"]),
        ("get", "c", False),
        ("getid",),
    ]
    access = scene.start(functions.steps, script).access
    assert (access.task, access.keys, len(access.changes)) == (scene.task, ["d", "missing"], 0)
    scene.give(d=stored(4))
    found = {"a": {"n": 1}, "b": None, "d": 4, "missing": None}
    assert scene.result == [{"a": True}, None, {"c": True}, found, stored("text"), ("127.0.0.7", 3)]
    assert changes_of(scene.report) == {"a": {"n": 1}, "b": "deleted", "c": "text"}


@pytest.mark.parametrize(("count", "value"), [(1001, 0), (2, "x" * (600 << 10))], ids=["keys", "bytes"])
def test_many_puts_go_out_before_the_report(scene, count, value):
    puts = [("put", str(number), value) for number in range(count)]
    scene.start(functions.steps, [puts[0], *puts, ("put", "rest", 1), ("get", "0")])
    assert changes_of(scene.request.access) == {key: value for _, key, _ in puts}
    assert scene.give().access.keys == ["0"]
    scene.give()
    assert changes_of(scene.report) == {"rest": 1}


def test_a_stored_value_must_have_cloudbursts_format(scene):
    entries = {"text": b"hi", "json": b'{"a": 1}', "empty": b"", "no letters": b"\x10\x02"}
    scene.start(functions.steps, [("get", key) for key in entries])
    for _ in entries:
        scene.give(**entries)
    text, document, *empty = scene.result
    assert "'text' is not in Cloudburst's format" in text
    assert "'json' is not in Cloudburst's format" in document
    assert empty == [b"", ""]


def test_a_value_of_the_branch_aft_support_is_unwrapped(scene):
    wrapped = b"\x0a\x03key" + KeyValuePair(value=stored(["value"])).SerializeToString()
    scene.start(functions.steps, [("get", "key")])
    scene.give(key=wrapped)
    assert scene.result == [["value"]]


def test_a_stored_pickle_that_cannot_be_loaded_names_its_key(scene):
    scene.start(functions.steps, [("get", "key")])
    scene.give(key=stored(b"\x80\x02cabsent_module\nThing\n."))
    assert "'key'" in scene.result[0]
    assert "absent_module" in scene.result[0]


def set_entry(key, *members):
    value = LATTICES[SET](values=map(stored, members)).SerializeToString()
    return {"entries": [{"key": key, "value": value, "lattice": SET}]}


def test_a_stored_set_is_a_list_that_has_each_member_once(scene):
    scene.start(functions.steps, [("get", "set")])
    scene.answer(read=set_entry("set", "a", pickle.dumps(1, 3), pickle.dumps(1, 4)))
    assert scene.result == [["a", 1]]


def test_members_wait_for_the_report_unless_a_later_write_replaces_them(scene):
    puts = [("a", {1}), ("a", {"two"}), ("b", {1}), ("b", 2), ("c", {1}), ("empty", set())]
    scene.start(functions.steps, [*(("put", *put) for put in puts), ("delete", "c")])
    assert merges_of(scene.report) == {"a": {1, "two"}, "empty": set()}
    assert changes_of(scene.report) == {"b": 2, "c": "deleted"}


def test_a_member_has_the_bytes_of_cloudbursts_client(scene):
    scene.start(functions.steps, [("put", "a", {1})])
    # For a number, each cloudpickle writes what the newest protocol of its Python does.
    program = "import pickle, sys; sys.stdout.buffer.write(pickle.dumps(1, -1))"
    pickled = subprocess.check_output([scene.python, "-c", program])
    assert scene.report.merges[0].members == [stored(pickled)]


def test_only_a_get_of_the_set_takes_its_members_along(scene):
    scene.start(functions.steps, [("put", "set", {1}), ("get", "other"), ("get", "set")])
    assert not scene.request.access.merges
    assert merges_of(scene.give().access) == {"set": {1}}
    scene.answer(read=set_entry("set", 1, 2))
    assert scene.result[2] == [1, 2]
    assert not scene.report.merges


def test_a_set_as_the_result_joins_only_a_set_under_its_output_key(scene):
    assert scene.start(functions.first, {1}, output_key="out").access.is_outside
    scene.answer(read=set_entry("out", 0))
    assert (scene.result, scene.report.has_merged_output) == ({1}, True)
    assert merges_of(scene.report) == {"out": {1}}
    scene.start(functions.first, {1}, output_key="out")
    scene.give(out=stored(0))
    assert (scene.report.has_merged_output, merges_of(scene.report)) == (False, {})
    # An earlier function of the call has begun the set.
    scene.start(functions.first, {1}, output_key="out")
    assert not scene.give().access.is_outside
    scene.answer(read=set_entry("out", 0))
    assert scene.report.has_merged_output


def test_a_message_names_its_sender(scene):
    mail = scene.start(functions.steps, [("send", ("127.0.0.8", 1), {"a": 1}), ("recv",)]).access.send
    assert mail.to == "127.0.0.8:1"
    assert scene.give().access.receives
    scene.answer(inbox={"messages": [mail.body]})
    assert scene.result == [None, [(("127.0.0.7", 3), {"a": 1})]]


@pytest.mark.parametrize(
    ("result", "invalid", "is_invalid"),
    [
        (None, pickle.dumps(None, 2), True),
        ({"b": 2, "a": 1}, pickle.dumps({"a": 1, "b": 2}, 3), True),
        ("skip", "skip", True),
        (False, 0, False),
        ([1.0], [1], False),
    ],
)
def test_an_invalid_result_is_found_by_its_value_and_type(scene, result, invalid, is_invalid):
    scene.start(functions.put_then_return, result, invalid_results=[stored("other"), stored(invalid)])
    assert scene.report.HasField("invalid") == is_invalid
    assert len(scene.report.changes) == (not is_invalid)


def batch_of(*calls):
    return {"calls": [{"values": list(map(encoded, arguments))} for arguments in calls]}


def test_a_batching_function_gets_columns_also_for_one_call(scene):
    scene.start(functions.add_columns, 1, 2, is_batching=True)
    assert scene.result == 3
    scene.start(functions.add_columns, is_batching=True, batch=batch_of([1, 2], ["a", "b"]))
    assert [decoded(call.values[0]) for call in scene.report.batch.calls] == [3, "ab"]


def test_a_batch_that_does_not_fit_its_calls_fails(scene):
    scene.start(functions.add_columns, is_batching=True, batch=batch_of([1, 2], [1, 2, 3]))
    assert "different numbers of arguments" in scene.report.raised.text
    scene.start(functions.echo, is_batching=True, batch=batch_of([1], [2]))
    assert "one result for each call" in scene.report.raised.text


def test_a_batch_cannot_use_the_store(scene, reference):
    for function, argument in [
        (functions.put_and_ignore_errors, 1),
        (functions.first, {"may join an output key"}),
    ]:
        scene.start(function, is_batching=True, batch=batch_of([argument], [argument]))
        assert [field.name for field, _ in scene.report.ListFields()] == ["needs_store"]
    # A reference says nothing about the function's other calls.
    scene.start(functions.first, is_batching=True, batch=batch_of([1], [reference("key")]))
    assert "must run by itself" in scene.report.raised.text


def test_a_bad_key_raises_at_once(scene):
    script = [("put", ["a"], [1]), ("get", 1), ("delete", ["a", "\udc80"]), ("put", "\udc80", 1)]
    scene.start(functions.steps, script)
    assert [error.split(":")[0] for error in scene.result] == ["TypeError"] * 2 + [
        "UnicodeEncodeError"
    ] * 2
    assert not scene.report.changes


def test_references_are_resolved_with_one_access(scene, reference):
    scene.start(functions.echo, reference("a"), [0, reference("b")], reference("a", False))
    assert scene.request.access.keys == ["a", "b"]
    scene.give(a=stored((1, 2)), b=stored("two"))
    assert scene.result == ((1, 2), [0, "two"], stored((1, 2)))


def test_a_reference_without_a_value_is_reported(scene, reference):
    scene.start(functions.echo, reference("a"), reference("b"))
    scene.give(a=stored(1))
    assert scene.report.missing.first == "b"


def test_the_future_of_a_failed_call_fails_the_task(scene, reference):
    error = ("ERROR: pay: no money", b"\x18\x03")
    scene.start(functions.echo, reference("still missing"), reference(FUTURE))
    scene.give(**{FUTURE: stored(error)})
    assert scene.report.raised.text.endswith("which has failed: pay: no money")
    scene.start(functions.first, reference("saved error"))
    scene.give(**{"saved error": stored(error)})
    assert scene.result == error
    scene.start(functions.first, reference(FUTURE))
    scene.give(**{FUTURE: stored(("ERROR: 404", b"not found"))})
    assert scene.result == ("ERROR: 404", b"not found")


def test_a_large_reference_is_sent_once_and_decoded_for_each_call(scene, reference):
    entry = {"key": "model", "timestamp_ns": 2 * 10**18}
    scene.start(functions.count_in, reference("model"))
    scene.answer(read={"entries": [{**entry, "value": stored([0, bytes(1 << 20)])}]})
    assert scene.result == 1
    access = scene.start(functions.count_in, reference("model")).access
    assert access.known_versions == [entry["timestamp_ns"]]
    scene.answer(read={"entries": [entry]})
    assert scene.result == 1
    scene.start(functions.count_in, reference("model"))
    scene.give()
    assert scene.report.missing.first == "model"


def test_a_reference_leaves_under_cloudbursts_name(scene, reference):
    scene.start(functions.steps, [("put", "a", reference("b")), ("get", "a")])
    for value in (scene.result[1], changes_of(scene.report)["a"]):
        assert type(value) is type(reference("b"))
        assert vars(value) == {"key": "b", "deserialize": True}


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (ValueError("no money"), "no money"),
        (SystemExit(3), "SystemExit(3)"),
        (GeneratorExit(), "GeneratorExit()"),
        (OSError("\udc80" + "é" * 9000), "\\udc80" + "é" * 994),
    ],
    ids=["error", "exit", "base", "long"],
)
def test_an_exception_is_reported_without_the_puts(scene, error, text):
    scene.start(functions.put_then_raise, error)
    raised = scene.report.raised
    assert scene.report.HasField("raised")
    # Python 3.6 writes a comma after the only argument.
    assert (raised.text.replace(",)", ")"), raised.class_name) == (text, type(error).__name__)
    assert "in put_then_raise" in raised.traceback
    assert "aft_cloudburst" not in raised.traceback
    assert len(raised.traceback) <= 4000
    assert not scene.report.changes


def test_errors_around_the_function_are_reported_too(scene):
    scene.start(functions.raise_unprintable)
    assert scene.report.raised.class_name == "Unprintable"
    scene.start(functions.return_unpicklable, is_last=False)
    assert [field.name for field, _ in scene.report.ListFields()] == ["raised"]
    scene.start(functions.echo, code_id=b"broken", code=stored(b"\x80\x02cabsent_module\nf\n."))
    assert scene.report.raised.class_name == "ModuleNotFoundError"


def has_code(scene, code_id, **fields):
    scene.start(functions.echo, code_id=code_id, code=None, **fields)
    return not scene.report.HasField("lacks_code")


def test_only_needed_code_is_kept(scene):
    for code_id in (b"current", b"deleted"):
        scene.start(functions.echo, code_id=code_id, only_loads=True)
        assert (scene.report.HasField("returned"), len(scene.report.returned.values)) == (True, 0)
    for code_id in (b"replaced", b"latest"):
        scene.start(functions.echo, code_id=code_id, is_single=True)
    scene.answer(keep={"ids": [b"current"]})
    assert scene.has_no_report
    assert [has_code(scene, code_id) for code_id in (b"current", b"deleted")] == [True, False]
    assert [has_code(scene, name, is_single=True) for name in (b"latest", b"replaced")] == [True, False]


def test_the_prologue_has_the_fingerprint_of_the_old_scheduler(scene):
    arguments = {"second": [{"a", "b"}, "text"], "first": [b"bytes"]}
    entries = [
        {"key": name, "value": {"values": list(map(encoded, values))}}
        for name, values in arguments.items()
    ]
    scene.start(functions.echo, function="", call_arguments=entries)
    # The release 0.9.0 has computed this.
    assert base64.b64encode(scene.report.fingerprint) == b"nck6ocghaq6NpkOWqIRncOpINqf7vkfVlwcAT8C8Uco="
    scene.start(functions.echo, function="")
    assert scene.report.fingerprint == hashlib.sha256().digest()


def test_threads_share_the_library(scene):
    keys = [f"key {number}" for number in range(20)]
    scene.start(functions.get_in_threads, keys)
    for _ in keys:
        scene.give(**{key: stored(key) for key in keys})
    assert scene.result == {key: key for key in keys}


def test_a_kept_library_follows_the_running_function_only_on_its_thread(scene):
    scene.start(functions.keep_library)
    scene.start(functions.use_kept_library)
    is_equal, attribute, error = scene.result
    assert (is_equal, attribute, changes_of(scene.report)) == (True, "kept", {"own thread": 1})
    assert "kept from an earlier call" in error
    assert "wait for its threads" in scene.log.read_text()


def test_a_forked_child_does_not_report(scene):
    scene.start(functions.fork)
    assert scene.result == [7, 0]


def test_a_pool_shares_the_transaction_over_its_own_connection(scene):
    before = scene.start(functions.use_pool, [("put", "child", 1), ("get", "before")])
    assert changes_of(before.access) == {"before": 1}
    scene.reply(read={})
    child = scene.newcomer()
    assert (child.request.executor, child.request.access.task) == (before.executor, scene.task)
    assert child.request.sender != before.sender
    assert changes_of(child.request.access) == {"child": 1}
    assert child.give().access.keys == ["before"]
    child.reply(read={"entries": [{"key": "before", "value": stored(1)}]})
    assert changes_of(scene.receive().access) == {"after": 1}
    scene.give()
    assert scene.result == [{"child": True}, 1]


def test_a_refused_put_of_a_child_fails_the_task(scene):
    scene.start(functions.use_pool, [("put", "child", 1)])
    scene.reply(read={})
    scene.newcomer().reply(refusal="too large")
    scene.receive()
    scene.give()
    assert scene.report.raised.text == "too large"


def test_a_failure_is_logged_without_forged_lines(scene):
    scene.start(functions.put_then_raise, ValueError("lamp\nforged \x1b[2J"))
    assert "'put_then_raise' has failed: ValueError: lamp\\nforged \\x1b[2J" in scene.log.read_text()
    assert "\nforged" not in scene.log.read_text()


def test_no_needless_module_is_imported(ipc_dir, reference, scene):
    for name in FORBIDDEN:
        (ipc_dir / f"{name}.py").touch()
    with Scene(scene.python, scene.transport, ipc_dir) as fresh:
        fresh.connect()
        fresh.start(functions.echo, reference("key"))
        fresh.give(key=stored(1))
        fresh.start(functions.list_modules)
        fresh.give()
        modules = set(fresh.result)
    assert not modules & FORBIDDEN


def test_closures_and_arrays_travel_as_pickles(ipc_dir):
    numpy = pytest.importorskip("numpy")
    factor = 3
    code = stored(cloudpickle.dumps(lambda library, array: (array * factor, lambda: factor)))
    array = {"body": pickle.dumps(numpy.arange(3)), "encoding": 1}
    with Scene(sys.executable, "call", ipc_dir) as scene:
        scene.connect()
        scene.start(functions.echo, code=code, arguments=[array], is_last=False)
        product, closure = scene.report.returned.values
    assert (product.encoding, decoded(product).tolist()) == (1, [0, 3, 6])
    assert decoded(closure)() == 3


def test_an_old_pyarrow_serializes_arrays(ipc_dir, scene):
    (ipc_dir / "numpy.py").write_text("class ndarray(bytes): pass")
    (ipc_dir / "pyarrow.py").write_text(
        "from types import SimpleNamespace as Object\n"
        "from numpy import ndarray as deserialize\n"
        "def serialize(array): return Object(to_buffer=lambda: Object(to_pybytes=array.upper))"
    )
    with Scene(scene.python, scene.transport, ipc_dir) as fresh:
        fresh.connect()
        fresh.start(functions.echo, arguments=[{"body": b"arrow", "encoding": 1}], is_last=False)
        assert list(fresh.report.returned.values) == [Value(body=b"ARROW", encoding=1)]
