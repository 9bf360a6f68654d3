"""`aft scheduler`, and nodes that each have a sidecar and two executors without Cloudburst."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import aft_cloudburst

from cloudburst_cluster import PATIENCE_S, ROOT
from cloudburst_faults.machines import Process
from daemon import BINARY, until
from places import temporary_place
from scheduler_rig import sites
from scheduler_rig.client import Client, installation
from scheduler_rig.traps import Trap

TRANSPORTS = "call", "zeromq"
_THREADS = 0, 1
#: Starts an executor again after a signal has ended it. Any other exit fails the test.
_SUPERVISOR = "sh", "-c", 'while "$@"; [ $? -gt 128 ]; do :; done', "supervisor"
_LOG_CHARACTERS_SHOWN = 3000


def executor_command(ipc_dir: Path, transport: str) -> list[str]:
    """The command of an executor whose directory has `conf.yml`."""
    options = ["--ipc-dir", str(ipc_dir), "--transport", transport]
    return [installation().python, "-m", "aft_cloudburst", "executor", "conf.yml", *options]


def executor_settings(ip: str, thread: int, scheduler_ips: list[str]) -> dict[str, object]:
    return {"ip": ip, "mgmt_ip": None, "executor": {"thread_id": thread, "scheduler_ips": scheduler_ips}}


def executor_variables() -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": str(ROOT / "python")}


class SchedulerCluster:
    """Its nodes are called `node0`, `node1` and so on."""

    def __init__(self, site, nodes: int, schedulers: int) -> None:
        self._site = site
        self._key = str(site.place / "cluster.pem")
        self._traps = site.place / "traps"
        self._traps.mkdir()
        # Clients check the processes from their own threads, and must not see a kill in progress.
        self._killing = threading.Lock()
        self._heads = [site.machine(f"scheduler{number}") for number in range(schedulers)]
        self._nodes = {f"node{number}": site.machine(f"node{number}") for number in range(nodes)}
        self._of_clients = site.machine("clients")
        self._client_variables = {
            **installation().environment(site.place),
            # Otherwise numpy starts a thread for each processor in each real client.
            "OPENBLAS_NUM_THREADS": "1",
        }
        self._sidecars: dict[str, Process] = {}
        self._schedulers: list[Process] = []
        self.store_options: Sequence[str] = ()
        self.scheduler_ips = [machine.ip for machine in self._heads]

    def start(self, store_options, transport: str, placed: Mapping[str, str], options) -> None:
        """`placed` has the node of each function that must not run elsewhere."""
        subprocess.run([BINARY, "keys", "new", self._key], check=True, capture_output=True)
        self.store_options = store_options
        self._schedulers = [self._scheduler(machine, placed, options) for machine in self._heads]
        self._sidecars = {name: self._sidecar(name, store_options) for name in self._nodes}
        self._start_daemons(*self._schedulers, *self._sidecars.values())
        for node in self._nodes:
            for thread in _THREADS:
                self._executor(node, thread, transport).start()
        self.wait_for(lambda: all(map(self._knows_all_executors, self._schedulers)), "the executors")

    def client(self, scheduler: int = 0) -> Client:
        ip = self.scheduler_ips[scheduler]
        return Client(self._site, self._of_clients, ip, self._client_variables, self.wait_for)

    def own_client(self, scheduler: int = 0) -> aft_cloudburst.Client:
        client = aft_cloudburst.Client(self.scheduler_ips[scheduler], timeout=PATIENCE_S)
        return self._site.cleanup.enter_context(client)

    @property
    def server(self):
        """The server of the store."""
        return self._site.server

    def stored_keys(self, prefix: str) -> list[str]:
        """Anna lists no keys."""
        command = [BINARY, "scan", "--fresh", "--ipc-dir", self.ipc_dir("node0"), prefix]
        return subprocess.check_output(command, text=True).splitlines()

    def trap(self, name: str) -> Trap:
        return Trap(self._traps, name, self.wait_for)

    def ipc_dir(self, node: str) -> Path:
        return self._site.place / f"{node}-ipc"

    @contextlib.contextmanager
    def without_sidecar(self, node: str) -> Iterator[None]:
        """Kill a sidecar with SIGKILL, and start it again after the block."""
        with self._killing:
            self._sidecars[node].kill()
        yield
        self._start_daemons(self._sidecars[node])

    def kill_scheduler(self, number: int = 0) -> None:
        with self._killing:
            self._schedulers[number].kill()

    def start_scheduler(self, number: int = 0) -> None:
        self._start_daemons(self._schedulers[number])

    def restart_scheduler(self, number: int = 0) -> None:
        """Kill a scheduler with SIGKILL, and start it again."""
        self.kill_scheduler(number)
        self.start_scheduler(number)

    @contextlib.contextmanager
    def stopping_scheduler(self, number: int = 0) -> Iterator[None]:
        """Send SIGTERM, and after the block, wait for the scheduler to exit with the status 0."""
        scheduler = self._schedulers[number]
        # Its exit must not count as a crash.
        with self._killing:
            scheduler.machine.processes.remove(scheduler)
        earlier = scheduler.output().count("daemon.ending")
        os.kill(scheduler.pid, signal.SIGTERM)
        until(lambda: scheduler.output().count("daemon.ending") > earlier, PATIENCE_S)
        yield
        ended = os.waitid(os.P_PID, scheduler.pid, os.WEXITED | os.WNOWAIT)
        self.kill_scheduler(number)
        scheduler.machine.processes.append(scheduler)
        assert (ended.si_code, ended.si_status) == (os.CLD_EXITED, 0)

    @contextlib.contextmanager
    def paused_scheduler(self, number: int = 0) -> Iterator[None]:
        pid = self._schedulers[number].pid
        os.kill(pid, signal.SIGSTOP)
        os.waitpid(pid, os.WUNTRACED)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)

    def kill_store(self) -> None:
        """Kill all processes of Redis or PostgreSQL."""
        pid = self.server.process.pid
        # A stopped server starts no further child. Each of PostgreSQL's has a process group of its own.
        os.kill(pid, signal.SIGSTOP)
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(child), signal.SIGKILL)
        self.server.kill()

    def restart_everything(self) -> None:
        """Kill the store and all other processes, and start them again."""
        processes = [process for machine in self._site.machines for process in machine.processes]
        with self._killing:
            self.kill_store()
            for process in processes:
                process.kill()
        self.server.start()
        self._start_daemons(*self._schedulers, *self._sidecars.values())
        for process in processes:
            process.start()

    def wait_for(self, condition, subject: str):
        """Return the condition's first true value. Fail at once if a process has exited by itself."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            with self._killing:
                self._site.check()
            if value := condition():
                return value
            assert time.monotonic() < deadline, f"waited in vain for {subject}\n{self.logs()}"
            time.sleep(0.005)

    def logs(self) -> str:
        """The end of what each process has printed."""
        return "\n".join(
            f"--- {file.parent.name}\n{file.read_text(errors='replace')[-_LOG_CHARACTERS_SHOWN:]}"
            for file in sorted(self._site.place.glob("*/output"))
        )

    def _start_daemons(self, *daemons: Process) -> None:
        # A restarted daemon appends to the output of its predecessor.
        earlier = {daemon: _ready_lines(daemon) for daemon in daemons}
        for daemon in daemons:
            daemon.start()
        self.wait_for(lambda: all(_ready_lines(own) > earlier[own] for own in daemons), "the daemons")

    def _knows_all_executors(self, scheduler: Process) -> bool:
        lines = scheduler.output().splitlines()
        joins = "\n".join(line for line in lines if "scheduler.executor_joined" in line)
        return all(
            f"{node.ip}:{thread}" in joins for node in self._nodes.values() for thread in _THREADS
        )

    def _scheduler(self, machine, placed: Mapping[str, str], further) -> Process:
        options = ["--ip", machine.ip, "--cluster-key", self._key, *further]
        options += [f"--place={function}={self._nodes[node].ip}" for function, node in placed.items()]
        return self._site.process(machine, machine.name, BINARY, "scheduler", *options)

    def _sidecar(self, node: str, store_options) -> Process:
        machine = self._nodes[node]
        peers = ",".join(other.ip for other in self._nodes.values())
        own = ["--ip", machine.ip, "--ipc-dir", str(self.ipc_dir(node)), "--admin", "127.0.0.1:0"]
        shared = [*store_options, "--peer", peers, "--cluster-key", self._key]
        return self._site.process(machine, f"{node}-sidecar", BINARY, "sidecar", *own, *shared)

    def _executor(self, node: str, thread: int, transport: str) -> Process:
        machine = self._nodes[node]
        command = [*_SUPERVISOR, *executor_command(self.ipc_dir(node), transport)]
        variables = {**executor_variables(), "TEST_NODE": node, "TEST_TRAPS": str(self._traps)}
        process = self._site.process(machine, f"{node}-executor{thread}", *command, variables=variables)
        process.configure("conf.yml", executor_settings(machine.ip, thread, self.scheduler_ips))
        return process


def _ready_lines(daemon: Process) -> int:
    return f"\n{daemon.output()}".count("\nready") if (daemon.home / "output").exists() else 0


@contextlib.contextmanager
def running(
    store=sites.redis, transport="call", nodes=2, schedulers=1, placed=None, options=(), of_sidecars=()
) -> Iterator[SchedulerCluster]:
    """Run a cluster on a store of `sites`. The schedulers get `options`."""
    with temporary_place("aft-") as place, contextlib.ExitStack() as cleanup:
        site, store_options = store(place, cleanup)
        cluster = SchedulerCluster(site, nodes, schedulers)
        # pytest shows this if a test has failed.
        cleanup.callback(lambda: sys.stderr.write(cluster.logs()))
        cluster.start([*store_options, *of_sidecars], transport, placed or {}, options)
        yield cluster
