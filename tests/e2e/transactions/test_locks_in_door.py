"""Locks on two nodes by plain requests, and the command `aft lock`."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys

import pytest
from aft._wire import v1_pb2 as v1

from daemon import BINARY, run, until
from door import get, put
from ports import free_offset
from redis_server import Redis

LOST = ("LOCK_LOST", "lock_lost")
#: Prints the token, and waits. Its exit status tells that SIGTERM has come.
LEADER = """
import os, signal, sys, time
signal.signal(signal.SIGTERM, signal.SIG_IGN if sys.argv[1:] else lambda *_: os._exit(7))
print(os.environ["AFT_LOCK_TOKEN"], flush=True)
time.sleep(100)
"""
#: Holds a file lock, as do its children: one in another process group, and an orphan in another session.
FAMILY = """
import fcntl, os, signal, sys, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
signal.signal(signal.SIGQUIT, lambda *_: os._exit(3))
fcntl.flock(os.open(sys.argv[1], os.O_CREAT), fcntl.LOCK_EX)
if not os.fork():
    os.setpgid(0, 0)
elif sys.argv[2] == "ends":
    sys.exit()
elif not os.fork():
    os.setsid()
    os.fork() and os._exit(0)
    print(flush=True)
time.sleep(100)
"""
#: Fails if a process has the file lock.
ALONE = "import fcntl, sys; fcntl.flock(open(sys.argv[1]), fcntl.LOCK_EX | fcntl.LOCK_NB)"


def acquire(holder, **fields):
    return {"acquire": {"name": "leader", "holder": holder, **fields}}


def release(holder):
    return {"release": {"name": "leader", "holder": holder}}


def fence(token):
    return {"fence": {"name": "leader", "token": token}}


def take(door, holder):
    def token():
        return [
            result.lease.token
            for result in door.ask(acquire(holder, wait_ms=5_000)).results
            if result.lease.token
        ]

    return until(token)[0]


@pytest.fixture
def peers(place, start, door_of):
    redis = Redis(place, "--appendonly", "yes").start()
    store = ("--storage", "redis", "--redis-url", redis.url)
    offsets = [free_offset(), free_offset()]
    names = ",".join(f"127.0.0.1:{offset}" for offset in offsets)
    yield [door_of(start(*store, "--port-offset", one, "--peer", names, name=one)) for one in offsets]
    redis.kill()


def test_each_holder_reads_what_the_last_one_wrote_on_another_node(peers):
    tokens = []
    for number in range(10):
        door, holder = peers[number % 2], f"holder {number}"
        tokens.append(take(door, holder))
        assert int(door.value("count") or 0) == number
        door.do(fence(tokens[-1]), put("count", b"%d" % (number + 1)))
        door.do(release(holder))
    assert tokens == sorted(set(tokens))


def test_a_fence_travels_with_its_transaction_and_keeps_its_level(peers):
    one, other = peers
    token = take(one, "first")
    fields = {"begin": {}, "hand_on": {}, "isolation": v1.ISOLATION_READ_ATOMIC}
    early, late = (one.do(fence(token), get("k"), **fields) for _ in range(2))
    other.do(put("k", b"a write that only a higher level would notice"))
    assert other.do(attempt=early.attempt, from_node=early.node).isolation == v1.ISOLATION_READ_ATOMIC
    other.do(put("k", b"early"), attempt=early.attempt, commit={})
    one.do(release("first"))
    take(one, "second")
    assert other.refusal(put("k", b"late"), attempt=late.attempt, from_node=late.node, commit={}) == LOST
    assert other.value("k", fresh=True) == b"early"


@pytest.fixture
def lock(start):
    """The first words of `aft lock`, for a running sidecar."""
    return ("lock", "--ipc-dir", str(start().ipc), "leader")


@pytest.fixture
def lead(lock):
    """Starts a leader, and returns its process and its token."""
    started = []

    def lead(*options, ignores_sigterm=False):
        command = [
            BINARY,
            *lock,
            *options,
            "--",
            sys.executable,
            "-c",
            LEADER,
            *["ignore"] * ignores_sigterm,
        ]
        started.append(
            subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)
        )
        return started[-1], int(started[-1].stdout.readline())

    yield lead
    for process in started:
        process.send_signal(signal.SIGCONT)
        process.terminate()
        process.communicate(timeout=30)


@pytest.mark.parametrize(
    ("command", "status"),
    [
        (["true"], 0),
        (["sh", "-c", "exit 3"], 3),
        (["sh", "-c", "kill -9 $$"], 137),
        (["/no/such/program"], 127),
    ],
)
def test_the_command_gives_its_status_and_the_lock_is_released(lock, command, status):
    assert run(*lock, "--", *command).returncode == status
    assert run(*lock, "--wait", "0s", "--", "printenv", "AFT_LOCK_NAME").stdout == "leader\n"


def test_a_held_lock_runs_no_second_command_and_sigterm_is_passed_on(lock, lead):
    leader, _ = lead()
    refused = run(*lock, "--wait", "100ms", "--", "echo", "ran")
    assert (refused.returncode, refused.stdout) == (75, "")
    assert "LOCK_HELD" in refused.stderr
    leader.terminate()
    assert leader.wait(30) == 7
    assert run(*lock, "--wait", "0s", "--", "true").returncode == 0


@pytest.mark.parametrize("ignores_sigterm", [False, True])
def test_a_paused_leader_is_replaced_and_its_command_is_stopped(lock, lead, ignores_sigterm):
    paused, old = lead("--ttl", "6s", "--kill-after", "200ms", ignores_sigterm=ignores_sigterm)
    paused.send_signal(signal.SIGSTOP)
    _, new = lead()
    assert new > old
    paused.send_signal(signal.SIGCONT)
    # The pipe closes only when the command has ended, too.
    paused.communicate(timeout=30)
    assert paused.returncode == 76
    assert run(*lock, "--wait", "0s", "--", "true").returncode == 75


@pytest.mark.parametrize("name", ["SIGKILL", "SIGSTOP", "SIGQUIT", "SIGUSR1", "SIGALRM"])
def test_no_process_of_a_command_runs_beside_the_next_holder(lock, tmp_path, name):
    file, options = str(tmp_path / "alive"), ("--ttl", "9s", "--kill-after", "200ms")
    command = [BINARY, *lock, *options, "--", sys.executable, "-c", FAMILY, file, "stays"]
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, start_new_session=True, **pipes) as holder:
        try:
            holder.stdout.readline()
            os.killpg(holder.pid, getattr(signal, name))
            assert run(*lock, "--", sys.executable, "-c", ALONE, file).returncode == 0
        finally:
            holder.kill()


def test_the_lock_outlasts_the_children_that_a_command_leaves_behind(lock, tmp_path):
    file = str(tmp_path / "alive")
    assert (
        run(*lock, "--kill-after", "200ms", "--", sys.executable, "-c", FAMILY, file, "ends").returncode
        == 0
    )
    assert run(*lock, "--wait", "0s", "--", sys.executable, "-c", ALONE, file).returncode == 0


def test_an_operator_sees_a_lock_and_releases_it_by_force(lock, lead):
    def locks(*words):
        return run("locks", *words, *lock[1:3])

    leader, token = lead("--ttl", "18s")
    assert locks().stdout.split()[4:6] == ["leader", str(token)]
    assert json.loads(locks("list", "leader", "--json").stdout)["token"] == str(token)
    assert locks("release", "leader", "--token", "1").returncode == 3
    assert locks("release", "leader").returncode == 0
    assert leader.wait(30) == 76
    assert (locks().stdout, locks("release", "leader").returncode) == ("no lock is in use\n", 3)
