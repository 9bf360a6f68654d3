"""The executor of `aft scheduler` runs tasks as Cloudburst would, on each transport and Python."""

import base64
import hashlib
import pickle
import shutil
import sys
import tempfile
from pathlib import Path
from types import ModuleType

import cloudpickle
import pytest

from aft_cloudburst._protocol import wire
from aft_cloudburst._runner.messages import Value
from tests import runner_functions as functions
from tests.runner_sidecar import SETUPS, Scene, decoded, encoded, stored

FORBIDDEN = {"anna", "cloudburst", "numpy", "pandas", "pyarrow", "aft"}


@pytest.fixture(scope="module", params=SETUPS.values(), ids=SETUPS)
def scene(request):
    """The tests share an executor, and each leaves it waiting for a task."""
    directory = Path(tempfile.mkdtemp(prefix="aft"))
    with Scene(*request.param, directory) as shared:
        shared.start_sidecar()
        shared.receive()
        yield shared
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


def changes_of(message):
    return {
        change.key: "deleted" if change.deletes else decoded(Value.FromString(change.value))
        for change in message.changes
    }


def test_each_next_introduces_the_executor(scene):
    before = scene.request.executor
    hello = scene.start(functions.echo).next.hello
    assert scene.request.executor == before != 0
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


def test_a_stored_set_is_a_list(scene):
    scene.start(functions.steps, [("get", "set")])
    members = wire.SetValue(values=[stored("a"), stored("b")]).SerializeToString()
    scene.answer(read={"entries": [{"key": "set", "value": members, "lattice": wire.SET}]})
    assert scene.result == [["a", "b"]]


def test_what_is_not_supported_says_so(scene):
    scene.start(functions.steps, [("put", "a", {1}), ("send", ("127.0.0.1", 0), b""), ("recv",)])
    assert ["not supported yet" in error for error in scene.result] == [True] * 3
    scene.start(functions.echo, code_id=b"class", code=stored((dict, ())))
    assert "not supported yet" in scene.report.raised.text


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


def test_a_reference_leaves_under_cloudbursts_name(scene, reference):
    scene.start(functions.steps, [("put", "a", reference("b")), ("get", "a")])
    for value in (scene.result[1], changes_of(scene.report)["a"]):
        assert type(value) is type(reference("b"))
        assert vars(value) == {"key": "b", "deserialize": True}


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (ValueError("no money"), "no money"),
        (SystemExit(3), "3"),
        (GeneratorExit(), ""),
        (OSError("\udc80" + "é" * 9000), "\\udc80" + "é" * 994),
    ],
    ids=["error", "exit", "base", "long"],
)
def test_an_exception_is_reported_without_the_puts(scene, error, text):
    scene.start(functions.put_then_raise, error)
    raised = scene.report.raised
    assert scene.report.HasField("raised")
    assert (raised.text, raised.class_name) == (text, type(error).__name__)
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


def test_the_least_recently_used_code_is_dropped(scene):
    def has(code_id):
        scene.start(functions.echo, code_id=code_id, code=None)
        return not scene.report.HasField("lacks_code")

    for number in range(1024):
        scene.start(functions.echo, code_id=b"%d" % number)
    assert has(b"0")
    scene.start(functions.echo, code_id=b"one more")
    assert [has(b"0"), has(b"1"), has(b"2")] == [True, False, True]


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


def test_a_library_ends_with_its_task(scene):
    scene.start(functions.keep_library)
    scene.start(functions.use_kept_library)
    assert "has ended" in scene.report.raised.text


def test_a_forked_child_neither_reads_nor_reports(scene):
    scene.start(functions.fork)
    assert scene.result == [7, 0]


def test_no_needless_module_is_imported(ipc_dir, reference, scene):
    for name in FORBIDDEN:
        (ipc_dir / f"{name}.py").touch()
    with Scene(scene.python, scene.transport, ipc_dir) as fresh:
        fresh.start_sidecar()
        fresh.receive()
        fresh.start(functions.echo, reference("key"))
        fresh.give(key=stored(1))
        fresh.start(functions.list_modules)
        fresh.give()
        modules = set(fresh.result)
    assert not modules & FORBIDDEN
    old_packages = ("_executor", "_front", "_scheduler", "_transaction")
    assert not modules & {f"aft_cloudburst.{name}" for name in old_packages}


def test_closures_and_arrays_travel_as_pickles(ipc_dir):
    numpy = pytest.importorskip("numpy")
    factor = 3
    code = stored(cloudpickle.dumps(lambda library, array: (array * factor, lambda: factor)))
    array = {"body": pickle.dumps(numpy.arange(3)), "encoding": 1}
    with Scene(sys.executable, "call", ipc_dir) as scene:
        scene.start_sidecar()
        scene.receive()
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
        fresh.start_sidecar()
        fresh.receive()
        fresh.start(functions.echo, arguments=[{"body": b"arrow", "encoding": 1}], is_last=False)
        assert list(fresh.report.returned.values) == [Value(body=b"ARROW", encoding=1)]
