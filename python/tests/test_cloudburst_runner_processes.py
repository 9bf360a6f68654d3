"""The executor's workers and its supervisor: what starts them, and what they leave behind."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from aft_cloudburst._code import source
from tests import runner_functions as functions
from tests.runner_sidecar import CALL, PATIENCE_S, SETUPS, Scene, is_running, on, stored, until

SHOP = b"""
import atexit, os, sys, threading, time

def where(library):
    return os.getpid(), os.getcwd(), os.environ["PYTHONPATH"], os.environ["PWD"]

def fail(library):
    raise ValueError("sold out")

def litter(library, path):
    atexit.register(os.mkdir, path)
    threading.Thread(target=time.sleep, args=(3600,)).start()
    child = os.fork()
    if not child:
        time.sleep(3600)
    return os.getpid(), child
"""
SOURCE = source.pack({"shop.py": SHOP})


@pytest.fixture
def scene(setup, ipc_dir):
    with Scene(*setup, ipc_dir, variables={"EXECUTOR_TYPE": "GPU", "PWD": "as given"}) as started:
        yield started.connect()


def start_worker(scene):
    scene.answer(start_worker=b"shop")
    return scene.newcomer()


def run(worker, name, *arguments, source=SOURCE):
    code = stored(b"\x80\x02cshop\n%b\n." % name)
    worker.start(functions.echo, *arguments, code_id=name, code=code, source_id=b"shop", source=source)


def files_of(scene):
    return {*scene.temporary.iterdir(), *scene.directory.glob("cloudburst-*")}


@on(SETUPS)
def test_a_worker_runs_its_source_as_the_executor_was_started(scene):
    scene.start(functions.move_away)
    worker = start_worker(scene)
    hello = worker.request.next.hello
    assert (hello.name, hello.source_id, hello.has_gpu) == ("127.0.0.7:3", b"shop", True)
    assert worker.request.executor == scene.request.executor
    assert worker.request.sender != scene.request.sender
    run(worker, b"where", source=None)
    assert worker.report.HasField("lacks_code")
    run(worker, b"where")
    pid, *place = worker.result
    assert place == [str(scene.directory), scene.environment["PYTHONPATH"], "as given"]
    run(worker, b"fail", source=None)
    frames = [line for line in worker.report.raised.traceback.splitlines() if "File" in line]
    assert frames == ['  File "shop.py", line 8, in fail']
    # A worker that lives is left alone.
    scene.answer(start_worker=b"shop")
    children = Path(f"/proc/{scene.process.pid}/task/{scene.process.pid}/children")
    assert not children.exists() or children.read_text().split() == [str(pid)]


@on(SETUPS)
def test_a_worker_leaves_nothing_behind_however_it_ends(scene):
    before = files_of(scene)
    for ending in ("exit", "crash", "death of the executor"):
        worker = start_worker(scene)
        run(worker, b"litter", str(scene.directory / ending))
        pid, child = worker.result
        assert files_of(scene) > before
        if ending == "death of the executor":
            os.kill(child, signal.SIGKILL)
            scene.process.kill()
            until(lambda pid=pid: not (is_running(pid) or files_of(scene)))
            break
        worker.reply(exit={}) if ending == "exit" else os.kill(pid, signal.SIGKILL)
        until(lambda pid=pid: not Path(f"/proc/{pid}").exists())
        until(lambda child=child: not is_running(child) and files_of(scene) == before)
        assert (scene.directory / ending).exists() == (ending == "exit")


@on(CALL)
def test_an_executor_starts_again_without_its_forks(setup, ipc_dir):
    with Scene(*setup, ipc_dir, "--restart") as scene:
        scene.connect().start(functions.process)
        first = scene.result
        for pid in (first, scene.process.pid):
            os.kill(pid, signal.SIGHUP)
        scene.start(functions.fork_in_c)
        child = scene.result
        scene.reply(task=scene.new_task(functions.exit_in_c))
        second = scene.newcomer()
        assert second.request.executor != scene.request.executor
        assert not is_running(child)
        assert "has exited with the status 1, and starts again" in scene.log.read_text()
        second.start(functions.process)
        scene.process.kill()
        until(lambda: not is_running(second.result))


def test_a_second_executor_of_one_name_fails_and_is_not_repeated(ipc_dir):
    with Scene(sys.executable, "call", ipc_dir) as scene:
        command = [*scene.connect().process.args, "--restart"]
        second = subprocess.run(
            command, env=scene.environment, capture_output=True, text=True, timeout=PATIENCE_S
        )
    (line,) = second.stderr.splitlines()
    assert (second.returncode, "Address already in use" in line, "thread_id" in line) == (1, True, True)


def test_the_supervisor_reaps_orphans_as_the_first_process_of_a_container_must():
    program = "from tests.runner_functions import leave_an_orphan; leave_an_orphan()"
    command = [sys.executable, "-c", program]
    ended = subprocess.run(command, cwd=Path(__file__).parents[1], capture_output=True, text=True)
    assert (ended.returncode, ended.stdout, ended.stderr) == (1, "reaped\n", "")
