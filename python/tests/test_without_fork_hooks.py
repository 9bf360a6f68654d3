"""Clients and platforms notice a fork that runs none of Python's hooks, as that of uWSGI.

Each test runs this module as a program, so that no thread of another test is alive at the fork.
"""

import asyncio
import ctypes
import os
import signal
import subprocess
import sys
import traceback
from pathlib import Path

import pytest

import aft
import aft.aio
from aft import dag
from tests.sidecar import BINARY, Sidecar

pytestmark = pytest.mark.skipif(BINARY is None, reason="the daemon is not built")

NAMES = ["ada", "bob", "cy"]


@dag.function
def read(txn, name):
    return txn.get(name)


def blocking():
    return aft.Client().get


def decorated():
    return aft.transactional(lambda txn, name: txn.get(name))


def awaiting():
    client = aft.aio.AsyncClient()
    return lambda name: asyncio.run(client.get(name))


def on(platform):
    return lambda name: dag.run(lambda: dag.call(read, name), on=platform, retries=0).value


def invoker():
    return on(dag.Invoker(dag.Handler(read), concurrency=1))


def processes():
    platform = dag.Processes(1)
    return on(platform), platform.close


def main(user, fork):
    aft.Client().put_many({name: name.encode() for name in NAMES})
    made = globals()[user]()
    get, close = made if isinstance(made, tuple) else (made, lambda: None)

    def work(name):
        for _ in range(50):
            assert get(name) == name.encode()

    work(NAMES[0])
    # Unlike with `CDLL`, the call keeps the interpreter's lock.
    fork = os.fork if fork == "python" else ctypes.PyDLL(None).fork
    children, (gate, opener) = [], os.pipe()
    for name in NAMES[1:]:
        wait_for_other_threads()
        children.append(fork())
        if not children[-1]:
            signal.alarm(100)
            try:
                os.read(gate, 1)
                work(name)
                close()
                os._exit(0)
            except BaseException:
                traceback.print_exc()
                os._exit(1)
    os.write(opener, bytes(len(children)))
    for child in children:
        # The parent asks all the time, so that the requests of the processes overlap.
        while not (ended := os.waitpid(child, os.WNOHANG))[0]:
            assert get(NAMES[0]) == NAMES[0].encode()
        assert ended[1] == 0
    work(NAMES[0])
    close()


def wait_for_other_threads():
    """Wait until the other threads block: one that waits for the interpreter would hang a child."""
    earlier = None
    while True:
        others = [task for task in Path("/proc/self/task").iterdir() if task.name != str(os.getpid())]
        try:
            states = [(task / "stat").read_text().rpartition(") ")[2][0] for task in others]
        except (FileNotFoundError, ProcessLookupError):  # A thread has just ended.
            continue
        places = {thread: frame.f_lasti for thread, frame in sys._current_frames().items()}
        if set(states) <= {"S"} and places == earlier:
            return
        earlier = places


@pytest.mark.parametrize(
    ("user", "way", "fork"),
    [
        *((user, way, "libc") for user in ("blocking", "awaiting") for way in ("call", "http")),
        *((user, "grpc", "libc") for user in ("blocking", "awaiting")),
        *((user, "call", "libc") for user in ("decorated", "invoker", "processes")),
        *((user, "call", "python") for user in ("invoker", "processes")),
    ],
)
def test_each_process_gets_its_own_answers(ipc_dir, user, way, fork):
    sidecar = Sidecar.over(way, ipc_dir)
    program = f"from tests.test_without_fork_hooks import main; main({user!r}, {fork!r})"
    try:
        subprocess.run(
            [sys.executable, "-c", program],
            cwd=Path(__file__).parents[1],
            env={**os.environ, "AFT_IPC_DIR": sidecar.url},
            check=True,
            timeout=200,
        )
    finally:
        sidecar.end(signal.SIGKILL)
