"""What works outside of a call's transaction, and how long a function may poll."""

import time

import pytest

from tests import runner_functions as functions
from tests.runner_sidecar import SETUPS, Scene, changes_of, merges_of, on, stored

OPTIONS = "--outside-prefix", "board/", "--outside-function", "free", "--deadline", "0.2"


@pytest.fixture
def scene(setup, ipc_dir):
    with Scene(*setup, ipc_dir, *OPTIONS) as started:
        yield started.connect()


def miss_until_report(scene):
    """Answers each get with no value, and counts them."""
    gets = 0
    while scene.request.HasField("access"):
        scene.give()
        gets += 1
    return gets


@on(SETUPS)
def test_options_take_keys_and_functions_out_of_the_transaction(scene):
    script = [("put", "a", 1), ("put", "board/a", 1), ("put", "board/b", {1}), ("get", ["board/a", "b"])]
    access = scene.start(functions.steps, script).access
    assert (access.is_outside, changes_of(access)) == (True, {"board/a": 1})
    access = scene.give().access
    assert (access.is_outside, merges_of(access)) == (True, {"board/b": {1}})
    access = scene.give().access
    assert (access.is_outside, access.keys) == (False, ["b"])
    access = scene.give(b=stored(2)).access
    assert (access.is_outside, access.keys) == (True, ["board/a"])
    scene.give(**{"board/a": stored(3)})
    assert (scene.result[3], changes_of(scene.report)) == ({"board/a": 3, "b": 2}, {"a": 1})
    access = scene.start(functions.steps, [("delete", "a")], function="free").access
    assert (access.is_outside, changes_of(access)) == (True, {"a": "deleted"})


@on(SETUPS)
def test_polling_is_slow_and_ends_at_the_deadline(scene):
    began = time.monotonic()
    scene.start(functions.poll, "key")
    gets = miss_until_report(scene)
    assert gets < 25 + 1000 * (time.monotonic() - began)
    assert "--outside-function poll" in scene.report.raised.text
    assert "the function poll has polled the missing key 'key'" in scene.log.read_text().splitlines()[1]
    # The scheduler waits for a future while its call is at work.
    future = "01234567-89ab-8af7-8123-456789abcdef"
    scene.start(functions.poll, future)
    miss_until_report(scene)
    assert scene.report.missing.first == future
    # Outside of the transaction, there is no deadline.
    scene.start(functions.poll, "board/key")
    began = time.monotonic()
    while time.monotonic() < began + 0.3:
        assert scene.give().HasField("access")


@on(SETUPS)
def test_the_library_of_a_constructor_belongs_to_the_running_call_or_to_none(setup, ipc_dir):
    fields = {"code_id": b"class", "code": stored((functions.Counter, (str(ipc_dir),)))}
    with Scene(*setup, ipc_dir) as scene:
        scene.connect().reply(task=scene.new_task(functions.echo, only_loads=True, **fields))
        outside = scene.newcomer()
        # No scheduler would retry this put.
        for request in (outside.request, outside.answer(ended="the store is away")):
            assert (request.access.is_outside, changes_of(request.access)) == (True, {"constructed": 1})
        outside.reply(read={})
        scene.receive()
        scene.start(functions.echo, False, **fields)
        assert scene.result == 1
        (ipc_dir / "between").mkdir()
        access = outside.receive().access
        assert (access.task, access.is_outside, changes_of(access)) == (0, True, {"between": 1})
        outside.reply(read={})
        scene.start(functions.echo, True, is_single=True, **fields)
        assert (scene.result, changes_of(scene.report)) == (2, {"during": 1})
