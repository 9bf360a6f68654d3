"""The executor of `aft scheduler` copes with refusals, restarts, signals and bad configurations."""

import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from aft_cloudburst._runner import configuration
from aft_cloudburst._runner.messages import ExecutorReply
from tests import runner_functions as functions
from tests.runner_sidecar import CALL, PATIENCE_S, SETUPS, Scene, on, stored, until


@pytest.fixture
def scene(setup, ipc_dir):
    with Scene(*setup, ipc_dir) as started:
        yield started.connect()


def interrupt(scene):
    """Sends the signal, and returns when the executor has taken it."""
    scene.process.send_signal(signal.SIGUSR1)
    until((scene.directory / "interrupted").exists)
    (scene.directory / "interrupted").unlink()


@on(SETUPS)
def test_the_word_of_the_sidecar_counts_whatever_the_function_does(scene):
    scene.start(functions.ignore_everything)
    scene.answer(ended="conflict")
    assert scene.has_no_report
    scene.start(functions.ignore_everything)
    scene.answer(refusal="the key is too long")
    assert scene.report.raised.text == "the key is too long"
    assert not scene.report.changes
    # Each of the three steps has raised, and only a refusal is an ordinary exception.
    scene.start(functions.show_kept)
    assert scene.result == [False] * 3 + [True] * 3


@on(SETUPS)
def test_a_refused_report_is_replaced_and_a_refused_executor_exits(scene):
    scene.start(functions.steps, [("put", "a", 1)])
    scene.answer(refusal="too large")
    assert (scene.report.raised.text, len(scene.report.changes)) == ("too large", 0)
    scene.answer(refusal="too many executors")
    assert scene.has_no_report
    scene.reply(refusal="too many executors")
    assert scene.process.wait(PATIENCE_S) == 1
    assert scene.log.read_text().splitlines()[-1].endswith(": too many executors")
    assert not list(scene.directory.glob("cloudburst-*"))


@on(SETUPS)
def test_old_tasks_and_replies_are_ignored_and_an_interrupt_ends_the_executor(scene):
    task = scene.new_task(functions.echo)
    scene.route.send(scene.number + 7, ExecutorReply(refusal="not for you").SerializeToString())
    scene.answer(task=task)
    assert scene.result == ()
    scene.answer(task=task)
    assert scene.has_no_report
    scene.reply(task=scene.new_task(functions.put_then_raise, KeyboardInterrupt()))
    assert scene.process.wait(PATIENCE_S) == 130


@on(CALL)
def test_a_lost_connection_ends_the_task_and_the_report(scene):
    scene.start(functions.ignore_everything)
    scene.start_sidecar()
    scene.receive()
    assert scene.has_no_report
    scene.start(functions.show_kept)
    assert scene.result == [False] * 3
    scene.start_sidecar()
    scene.receive()
    assert scene.has_no_report


@on({"zeromq": SETUPS["zeromq"]})
def test_zeromq_repeats_requests_also_to_a_restarted_sidecar(scene):
    scene.start(functions.echo)
    number = scene.number
    scene.receive(with_repetitions=True)
    assert scene.has_no_report
    assert scene.number == number
    first = scene.start(functions.ignore_everything)
    number = scene.number
    # A service manager may empty the directory when the sidecar stops.
    Path(scene.route.address.removeprefix("ipc://")).unlink()
    scene.start_sidecar()
    assert (scene.receive(with_repetitions=True), scene.number) == (first, number)
    scene.answer(ended="unknown task")
    assert scene.has_no_report


@pytest.mark.parametrize("transport", ["call", "zeromq"])
def test_the_executor_waits_for_its_sidecar(ipc_dir, transport):
    with Scene(sys.executable, transport, ipc_dir) as scene:
        until(lambda: "waiting" in scene.log.read_text())
        scene.start_sidecar()
        assert scene.receive().next.last_task == 0
        scene.start(functions.echo)
        _, line = scene.log.read_text().splitlines()
    assert f"waiting for a sidecar at {ipc_dir}" in line


@on(SETUPS)
def test_the_reply_to_an_interrupted_get_still_counts(scene):
    scene.start(functions.survive_a_signal, str(scene.directory), [("get", "a"), ("get", "b")])
    interrupt(scene)
    assert scene.give(a=stored(1)).access.keys == ["b"]
    scene.give(b=stored(2))
    assert scene.result == ["TimeoutError: ", 2]
    # The handler is still installed while the executor waits for a task.
    interrupt(scene)
    scene.start(functions.survive_a_signal, str(scene.directory), [("get", "a")])
    interrupt(scene)
    scene.answer(ended="conflict")
    assert scene.has_no_report


@on(CALL)
def test_a_signal_loses_no_part_of_a_frame(scene):
    large = "x" * (8 << 20)
    script = [("put", "large", large), ("get", "a"), ("get", "b")]
    scene.reply(task=scene.new_task(functions.survive_a_signal, str(scene.directory), script))
    # The put has begun, and is too large for the socket's buffer.
    scene.route.connection.recv(1, socket.MSG_PEEK)
    interrupt(scene)
    assert scene.receive().access.changes[0].value == stored(large)
    assert scene.give().access.keys == ["a"]
    reply = ExecutorReply(read={"entries": [{"key": "a", "value": stored(large)}]})
    frame = scene.route.frame(scene.number, reply.SerializeToString())
    scene.route.connection.sendall(frame[:-5])
    interrupt(scene)
    scene.route.connection.sendall(frame[-5:])
    scene.receive()
    scene.give(b=stored(2))
    assert scene.result == ["TimeoutError: ", "TimeoutError: ", 2]


@on(CALL)
def test_a_timer_may_interrupt_a_get_anywhere(scene):
    scene.start(functions.survive_a_timer, 1500)
    while scene.request.HasField("access"):
        scene.give(**{key: stored(key) for key in scene.request.access.keys})
    assert scene.result > 0


@on(SETUPS)
def test_a_child_does_not_hide_the_death_of_the_executor(scene):
    sign = scene.directory / "child"
    scene.start(functions.leave_a_child, str(sign))
    until(sign.exists)
    scene.process.kill()
    scene.process.wait()
    assert not scene.route.sees_executor()
    sign.unlink()


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("", "ip is missing"),
        ("ip: [", "not valid YAML"),
        ("ip: 7", "ip must be"),
        ("ip: a\nmgmt_ip: [b]\nexecutor: {thread_id: 0, scheduler_ips: ['::1']}", "mgmt_ip must be"),
        ("ip: a\nexecutor: 1", "executor.thread_id is missing"),
        ("ip: a\nexecutor: {thread_id: -1}", "executor.thread_id must be"),
        ("ip: a\nexecutor: {thread_id: 0, scheduler_ips: 127.0.0.1}", "executor.scheduler_ips must be"),
        ("ip: a\nexecutor: {thread_id: 0, scheduler_ips: ['127.0.0.1:x']}", "scheduler_ips has '127"),
    ],
)
def test_a_mistake_in_the_configuration_names_its_field(tmp_path, text, named):
    (tmp_path / "conf.yml").write_text(text)
    with pytest.raises(configuration.BadConfiguration, match=named) as raised:
        configuration.load(str(tmp_path / "conf.yml"))
    assert "\n" not in str(raised.value)


def test_a_configuration_may_have_ipv6_addresses(tmp_path):
    (tmp_path / "conf.yml").write_text(
        "ip: '::1'\nexecutor:\n  thread_id: '2'\n  scheduler_ips: ['::1', '[::1]:5015']"
    )
    assert configuration.load(str(tmp_path / "conf.yml")) == ("::1", 2, ["::1", "[::1]:5015"], None)


def test_a_scheduler_needs_only_its_address(tmp_path):
    file = tmp_path / "conf.yml"
    file.write_text("ip: 127.0.0.1")
    assert configuration.load_scheduler(str(file)) == ("127.0.0.1", None, "locality")
    file.write_text("ip: a\nmgmt_ip: null\nscheduler: {routing_address: anna.example, policy: random}")
    assert configuration.load_scheduler(str(file)) == ("a", "anna.example", "random")
    file.write_text("ip: a\nscheduler: {policy: fastest}")
    with pytest.raises(configuration.BadConfiguration, match=r"conf\.yml: the field scheduler\.policy"):
        configuration.load_scheduler(str(file))


def test_a_missing_configuration_gets_one_line(tmp_path):
    command = [
        sys.executable,
        "-m",
        "aft_cloudburst",
        "executor",
        tmp_path / "absent",
        "--ipc-dir",
        tmp_path,
    ]
    done = subprocess.run(command, cwd=Path(__file__).parents[1], capture_output=True, text=True)
    assert (done.returncode, len(done.stderr.splitlines())) == (1, 1)
