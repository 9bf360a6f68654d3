"""Three nodes and a manager, each on a machine of its own, move to a key and then suffer under load.

The cluster begins with the program that AFT_PREVIOUS_BIN names, as `scripts/test-upgrade` sets it.
Without the variable, it begins with the current program and no key.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import aft
import pytest

from daemon import BINARY, Daemon, Served, run, until
from namespaces import Network
from restarts import PATIENCE_S, is_overload

OLD = os.environ.get("AFT_PREVIOUS_BIN") or BINARY
ADMIN = "127.0.0.1:9464"
NODES = (1, 2, 3)
MANAGER, STORE = 8, 9
#: Longer than the gossip interval, so that few transactions read an old count and run again.
PAUSE_S = 0.1

pytestmark = pytest.mark.usefixtures("client_of_any_release")


class Machines:
    """The daemons of the cluster, by the number of their machine. Each machine has its own key file."""

    def __init__(self, network: Network, place: Path, cleanup: contextlib.ExitStack) -> None:
        self.place, self._cleanup = place, cleanup
        joined = {number: network.join(number) for number in (*NODES, MANAGER, STORE)}
        self.ip = {number: ip for number, (ip, _) in joined.items()}
        self._on = {number: on for number, (_, on) in joined.items()}
        self.daemons: dict[int, Served] = {}
        self._start_store()

    def _start_store(self) -> None:
        log = self.place / "redis.log"
        options = ["--bind", self.ip[STORE], "--protected-mode", "no", "--save", "", "--logfile", log]
        options += ["--appendonly", "yes", "--appendfsync", "no"]
        redis = subprocess.Popen([*self._on[STORE], "redis-server", *options], cwd=self.place)
        self._cleanup.callback(redis.wait)
        self._cleanup.callback(redis.kill)
        until(lambda: log.exists() and "Ready to accept" in log.read_text(), PATIENCE_S)

    def start(self, number: int, *options: str, program: str = BINARY) -> None:
        """Start the daemon of a machine. A running one first ends in order."""
        if (running := self.daemons.get(number)) and running.is_alive():
            assert running.terminate(PATIENCE_S) == 0
        options += ("--ip", self.ip[number], "--admin", ADMIN)
        options += ("--storage", "redis", "--redis-url", f"redis://{self.ip[STORE]}")
        on = self._on[number]
        if number == MANAGER:
            daemon = Served(self.place / "manager.log", ["manager", *options], on=on, program=program)
        else:
            options += ("--manager", self.ip[MANAGER], "--gossip-interval", "20ms")
            daemon = Daemon(self.place, options, {}, str(number), on=on, program=program)
        self._cleanup.callback(daemon.kill)
        self.daemons[number] = daemon.wait_until_ready()

    def key_of(self, number: int) -> Path:
        return self.place / f"key-{number}.pem"

    def start_with_key(self, number: int, *options: str) -> None:
        self.start(number, "--cluster-key", str(self.key_of(number)), *options)

    def metrics(self, number: int) -> str:
        command = [*self._on[number], "curl", "--silent", "--noproxy", "*", f"http://{ADMIN}/metrics"]
        # Each look starts a process, so a wait must not look without a pause.
        time.sleep(PAUSE_S)
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    def wait_for_metric(self, number: int, text: str) -> None:
        until(lambda: text in self.metrics(number), PATIENCE_S)

    def wait_until_whole(self) -> None:
        self.wait_for_metric(MANAGER, "\naft_manager_nodes 3\n")
        for number in NODES:
            self.wait_for_metric(number, "\naft_members_live 2\n")

    def wait_for_plain_peers(self, number: int, peers: set[int]) -> None:
        def found() -> set[str]:
            return set(re.findall(r'aft_plain_peer\{peer="(.*)"\} 1', self.metrics(number)))

        until(lambda: found() == {self.ip[peer] for peer in peers}, PATIENCE_S)


class Load:
    """For each node, a writer whose transactions continue on the next node, and a reader.

    A transaction adds one to two counters, one on each node. The judge: no reader sees the two differ,
    and at the end each counter on each node is the number of calls, although calls were repeated.
    """

    def __init__(self, place: Path) -> None:
        self._client = lambda number: aft.Client(place / f"{number}ipc")
        self._is_over = threading.Event()
        works = [functools.partial(work, n) for work in (self._write, self._read) for n in NODES]
        self._threads = [threading.Thread(target=self._guard, args=(work,)) for work in works]
        self.calls, self.reads = dict.fromkeys(NODES, 0), dict.fromkeys(NODES, 0)
        #: The errors that clients have raised, and the breaches of a promise.
        self.errors: list[aft.AftError] = []
        self.violations: list[Exception] = []

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        for thread in self._threads:
            thread.start()
        try:
            yield
        finally:
            self._is_over.set()
            for thread in self._threads:
                thread.join()
        assert not self.violations
        for number in NODES:
            self._wait_for_all_calls(number)

    def wait_for_progress(self, *writers: int) -> None:
        """Wait until these writers, or all, have made whole calls, and their nodes have served reads."""
        counts = [(one, n, one[n] + 2) for one in (self.calls, self.reads) for n in writers or NODES]
        until(lambda: self.violations or all(one[n] >= goal for one, n, goal in counts), PATIENCE_S)
        assert not self.violations

    def _wait_for_all_calls(self, number: int) -> None:
        expected = {writer: (count, count) for writer, count in self.calls.items()}
        with self._client(number) as client:
            until(lambda: client.run(counters).value == expected, PATIENCE_S)

    def _guard(self, work: Callable[[], None]) -> None:
        try:
            work()
        except Exception as error:
            self.violations.append(error)

    def _succeeds(self, call: Callable[[], object]) -> bool:
        try:
            call()
        except aft.AftError as error:
            self.errors.append(error)
            return False
        return True

    def _write(self, number: int) -> None:
        with self._client(number) as here, self._client(number % len(NODES) + 1) as there:

            def dag(name: str) -> aft.Uncommitted[None]:
                with here.step(id=name, name="first") as first:
                    count = int(first.get(f"{number}/first") or 0) + 1
                    first.put(f"{number}/first", b"%d" % count)
                with there.step(first.token, name="second") as second:
                    assert second.get(f"{number}/first") == b"%d" % count
                    count = int(second.get(f"{number}/second") or 0) + 1
                    second.put(f"{number}/second", b"%d" % count)
                return aft.Uncommitted(None, second.token)

            while not self._is_over.wait(PAUSE_S):
                call = functools.partial(there.run_dag, dag, id=aft.new_id(), isolation="update-atomic")
                until(functools.partial(self._succeeds, call), PATIENCE_S)
                self.calls[number] += 1

    def _read(self, number: int) -> None:
        with self._client(number) as client:
            while not self._is_over.wait(PAUSE_S):
                self.reads[number] += self._succeeds(lambda: client.run(counters))


def counters(txn: aft.Transaction) -> dict[int, tuple[int, int]]:
    found = {n: (int(txn.get(f"{n}/first") or 0), int(txn.get(f"{n}/second") or 0)) for n in NODES}
    assert all(first == second for first, second in found.values()), found
    return found


def move_to_the_key(machines: Machines, load: Load, key: Path) -> None:
    waiting = [MANAGER, *NODES]
    while waiting:
        number = waiting.pop(0)
        shutil.copy(key, machines.key_of(number))
        machines.start_with_key(number, "--plain-peers")
        machines.wait_for_plain_peers(number, set(waiting))
        load.wait_for_progress()
    assert "peer.plain_ports" in machines.daemons[1].logged()
    for number in (MANAGER, *NODES):
        machines.wait_for_plain_peers(number, set())
    for number in (MANAGER, *NODES):
        machines.start_with_key(number)
        machines.wait_until_whole()
        load.wait_for_progress()


def rotate_the_key(machines: Machines, load: Load, key: Path) -> None:
    for step in ("add", "use", "retire"):
        names = run("keys", step, str(key)).stdout.split()[0].removeprefix("keys=")
        for group in ((1, MANAGER), (2, 3)):
            for number in group:
                Path(shutil.copy(key, key.with_name("copy"))).rename(machines.key_of(number))
            for number in group:
                machines.wait_for_metric(number, f'{{keys="{names}"}}')
            load.wait_for_progress()


def part_and_kill(machines: Machines, load: Load, network: Network) -> None:
    network.cut(1, 2)
    machines.wait_for_metric(1, "\naft_members_live 1\n")
    load.wait_for_progress(2, 3)
    network.heal(1, 2)
    machines.wait_until_whole()
    load.wait_for_progress()
    network.unplug(3)
    machines.wait_for_metric(MANAGER, "\naft_manager_nodes 2\n")
    load.wait_for_progress(1)
    network.plug(3)
    for number in (2, MANAGER, 1):
        machines.wait_until_whole()
        load.wait_for_progress()
        machines.daemons[number].kill()
        machines.start_with_key(number)
    machines.wait_until_whole()
    load.wait_for_progress()


@pytest.mark.skipif(shutil.which("redis-server") is None, reason="redis-server is not installed")
def test_a_cluster_moves_to_a_key_rotates_it_and_survives_faults(network: Network, place: Path) -> None:
    key, load = place / "cluster.pem", Load(place)
    assert run("keys", "new", str(key)).returncode == 0
    with contextlib.ExitStack() as cleanup:
        machines = Machines(network, place, cleanup)
        for number in (MANAGER, *NODES):
            machines.start(number, "--plain-peers", program=OLD)
        machines.wait_until_whole()
        with load.running():
            load.wait_for_progress()
            move_to_the_key(machines, load, key)
            rotate_the_key(machines, load, key)
            assert [error for error in load.errors if not is_overload(error)] == []
            part_and_kill(machines, load, network)
        assert not any("link.refused" in daemon.logged() for daemon in machines.daemons.values())
