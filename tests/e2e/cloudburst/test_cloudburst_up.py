"""`aft cluster up --cloudburst`: what it checks, where it listens, and calls while nodes come and go."""

from __future__ import annotations

import contextlib
import ipaddress
import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import zmq
from aft_cloudburst._protocol import control

from cloudburst_cluster import FILES, OLD_PYTHON, PATIENCE_S, ROOT, Installation, checkout, running
from cloudburst_stores import only_anna
from daemon import BINARY, until
from local_cluster import LocalCluster, column

# Cloudburst's client listens on all interfaces, and so would the cluster if `--bind` failed.
pytestmark = pytest.mark.own_network


class Cluster(LocalCluster):
    def __init__(self, place: Path, installation: Installation) -> None:
        super().__init__(place / "c")
        self.place, self.python = place, installation.python
        self.checkout, *others = installation.path.split(os.pathsep)
        own = installation.environment(place)
        self.environment |= {name: text for name, text in own.items() if name.startswith("STANDIN_")}
        self.environment["STANDIN_ALL_INTERFACES"] = "1"
        self.environment["PYTHONPATH"] = os.pathsep.join([*others, str(ROOT / "python")])

    @property
    def options(self):
        return ["--cloudburst", self.checkout, "--python", self.python, "--executors", "1"]

    def up(self, nodes: int, *more: str):
        return self.state("up", str(nodes), *self.options, *more)

    def executors(self, *command: str):
        return column(self.state(*command)["cloudburst"]["processes"][1:], "state")

    @contextlib.contextmanager
    def client(self, *arguments: str):
        """Run a program with the variables that the cluster prints. Gives the file of its output."""
        script = 'eval "$("$0" cluster env)" && unset STANDIN_ALL_INTERFACES && exec "$@"'
        program = [self.python, str(FILES / "programs/cluster_client.py"), *arguments]
        output = self.place / "output"
        with output.open("w") as file:
            process = subprocess.Popen(
                ["sh", "-c", script, BINARY, *program], env=self.environment, stdout=file
            )
        with process:
            try:
                yield output
                assert process.wait(PATIENCE_S) == 0
            finally:
                process.kill()


@pytest.fixture
def cluster(request, place):
    kind = getattr(request, "param", "master")
    made = Cluster(place, checkout() if kind == "checkout" else Installation(variant=kind))
    yield made
    made.run(BINARY, "cluster", "down")


on_both = pytest.mark.parametrize("cluster", ["master", "checkout"], indirect=True)


def listening(pids):
    """The addresses on which each of these processes accepts connections or datagrams."""
    by_socket = {}
    for table in ("tcp", "tcp6", "udp", "udp6"):
        file = Path("/proc/net", table)
        for row in map(str.split, file.read_text().splitlines()[1:] if file.exists() else ()):
            if table.startswith("udp") or row[3] == "0A":
                packed = bytes.fromhex(row[1].partition(":")[0])
                words = [packed[at : at + 4][::-1] for at in range(0, len(packed), 4)]
                by_socket[f"socket:[{row[9]}]"] = ipaddress.ip_address(b"".join(words))
    found = {pid: set() for pid in pids}
    for pid in pids:
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(FileNotFoundError, KeyError):
                found[pid].add(by_socket[str(descriptor.readlink())])
    return found


@on_both
def test_a_counter_stays_exact_while_nodes_are_killed_added_and_drained(cluster):
    def await_call_on(node):
        ip = cluster.nodes("status")[node - 1]["address"].partition(":")[0]
        start = len(output.read_text())
        until(lambda: f'"{ip}"' in output.read_text()[start:], PATIENCE_S)

    cluster.up(3)
    stop = cluster.place / "stop"
    with cluster.client("count", str(stop)) as output:
        await_call_on(2)
        assert cluster.executors("kill", "2") == ["up", "dead", "up"]
        await_call_on(3)
        assert cluster.executors("add") == ["up", "dead", "up", "up"]
        await_call_on(4)
        assert cluster.executors("drain", "1") == ["drained", "dead", "up", "up"]
        assert cluster.executors("restart", "2") == ["drained", "up", "up", "up"]
        await_call_on(2)
        stop.touch()
    *results, total = map(json.loads, output.read_text().splitlines())
    assert sorted(column(results, "count")) == list(range(1, total + 1))

    addresses = [one for one in listening(cluster.processes()).values() if one]
    assert len(addresses) == 8, "the store, the scheduler, three sidecars and three executors"
    assert [one for some in addresses for one in some if not one.is_loopback] == []
    assert "no isolation levels" not in (cluster.directory / "scheduler/log").read_text()
    cluster.state("down")
    assert (cluster.processes(), cluster.directory.exists()) == ([], False)


@pytest.mark.parametrize("cluster", ["aft-support"], indirect=True)
def test_a_scheduler_that_needs_a_sidecar_has_its_own(cluster):
    cluster.up(1)
    processes = cluster.state("kill", "1")["cloudburst"]["processes"]
    states = [(one["role"], one["state"]) for one in processes]
    assert states == [("scheduler", "up"), ("sidecar", "up"), ("executor", "dead")]
    cluster.state("down")
    assert (cluster.processes(), cluster.directory.exists()) == ([], False)


@on_both
def test_a_drain_waits_for_a_call_and_ends_its_children(cluster):
    scheduler = cluster.up(2)["cloudburst"]["scheduler"]
    arrived = cluster.place / "arrived"

    def is_draining():
        with control.connect(zmq.Context.instance(), scheduler) as socket:
            control.send(socket, control.WANTS_EXECUTORS, b"name")
            assert socket.poll(PATIENCE_S * 1000)
            return control.DRAINING in control.unpack(socket.recv_multipart()[2]).values()

    with cluster.client("hold", str(cluster.place)) as output:
        node = until(lambda: arrived.exists() and arrived.read_text().strip(), PATIENCE_S).split(".")[3]
        with subprocess.Popen([BINARY, "cluster", "drain", node], env=cluster.environment) as drain:
            until(is_draining, PATIENCE_S)
            [held] = cluster.state("calls")["dags"]
            assert (held["running"], drain.poll()) == (1, None)
            (cluster.place / "open").touch()
    assert (drain.returncode, output.read_text(), arrived.read_text().count("\n")) == (0, "done\n", 1)
    assert len(cluster.processes()) == 6, (
        "the store, the scheduler, a sidecar, an executor, its parent and its committer"
    )


def test_the_scheduler_restarts_while_a_function_runs(cluster):
    cluster.up(1)
    with cluster.client("hold", str(cluster.place)) as output:
        until((cluster.place / "arrived").exists, PATIENCE_S)
        processes = cluster.state("restart", "scheduler")["cloudburst"]["processes"]
        assert set(column(processes, "state")) == {"up"}
        (cluster.place / "open").touch()
    assert output.read_text() == "done\n"


@on_both
def test_executors_come_back_after_a_deletion_and_the_scheduler_after_a_kill(cluster):
    printed = cluster.run(
        BINARY, "cluster", "up", "1", "--cloudburst", cluster.checkout, "--python", cluster.python
    )
    assert f"connection = {cluster.state('status')['cloudburst']['connection']}\n" in printed.stdout
    assert cluster.state("kill", "scheduler")["cloudburst"]["processes"][0]["state"] == "dead"
    assert "restart scheduler" in cluster.refusal("kill", "scheduler")
    assert (
        column(cluster.state("restart", "scheduler")["cloudburst"]["processes"], "state") == ["up"] * 3
    )
    with cluster.client("replace") as output:
        pass
    assert output.read_text() == "{0}\n{1}\n{2}\n"
    assert "with another number of executors" in cluster.refusal(
        "up", "--cloudburst", "--executors", "3"
    )


def test_a_crashed_executor_comes_back_and_ends_with_its_parent(cluster):
    state = cluster.up(1)["cloudburst"]
    parent = state["processes"][1]["pid"]

    def children():
        place = cluster.directory / "1/executor-0"
        found = set()
        for pid in set(cluster.processes()) - {parent}:
            with contextlib.suppress(OSError):
                found |= {pid} if Path(f"/proc/{pid}/cwd").readlink() == place else set()
        return found

    # The executor's committer works in the same place, but is no child of the parent.
    before = children()
    (first,) = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
    os.kill(int(first), signal.SIGKILL)
    until(lambda: children() - before, PATIENCE_S)
    os.kill(parent, signal.SIGKILL)
    until(lambda: not children(), PATIENCE_S)
    assert (cluster.executors("status"), cluster.executors("up")) == (["dead"], ["up"])


@pytest.mark.own_network(alone=True)
def test_without_the_option_a_scheduler_listens_where_cloudburst_does(monkeypatch):
    monkeypatch.setenv("STANDIN_ALL_INTERFACES", "1")
    with running(Installation(), executors=0) as cloudburst:
        pid = cloudburst.scheduler().pid
        assert {str(one) for one in until(lambda: listening([pid])[pid], PATIENCE_S)} == {"0.0.0.0"}


@only_anna
def test_a_scheduler_warns_once_of_a_store_without_isolation_levels():
    with running(Installation()) as cloudburst:
        until(lambda: "--anna-isolation" in cloudburst.logs("scheduler"), PATIENCE_S)
        assert cloudburst.logs("scheduler").count("updates can be lost") == 1


def test_all_missing_parts_are_named_at_once(cluster):
    fresh = cluster.place / "fresh"
    shutil.copytree(FILES / "standin/cloudburst", fresh / "cloudburst")
    (fresh / "cloudburst/shared/proto/cloudburst_pb2.py").unlink()
    (fresh / "cloudburst/server/scheduler/needs.py").write_text(
        "import absent_one\nfrom absent_two import x\n"
    )
    said = cluster.refusal("up", "--cloudburst", str(fresh), "--python", sys.executable)
    for part in (
        "client/python",
        "git submodule update",
        "cloudburst_pb2.py",
        "install absent_one absent_two",
    ):
        assert part in said

    anna = cluster.place / "anna/client/python"
    shutil.copytree(FILES / "standin/anna", anna / "anna")
    (anna / "anna/needs.py").write_text("from anna.anna_pb2 import GET\n")
    (fresh / "cloudburst/shared/proto/cloudburst_pb2.py").write_text(
        "import shared_pb2 as shared__pb2\n"
    )
    cluster.environment["PYTHONPATH"] = os.path.relpath(anna)
    said = cluster.refusal("up", "--cloudburst", str(fresh), "--python", sys.executable)
    for part in ("anna_pb2.py", f"`bash compile.sh` in {anna}", "relative imports"):
        assert part in said
    assert not cluster.directory.exists()


@pytest.mark.parametrize(
    ("options", "says"),
    [
        (["--namespaces"], "does not work with --namespaces"),
        (["/nonexistent"], "has no folder cloudburst/server"),
        ([], "name its checkout"),
        (["--python", "/nonexistent"], "with --python"),
    ],
)
def test_what_cannot_work_starts_nothing(cluster, options, says):
    assert says in cluster.refusal("up", "--cloudburst", *options)
    assert not cluster.directory.exists()


@pytest.mark.skipif(not OLD_PYTHON, reason="AFT_TEST_PYTHON36 names no Python 3.6")
def test_an_installed_binary_finds_the_adapter_or_names_it(cluster):
    binary = cluster.place / "prefix/bin/aft"
    binary.parent.mkdir(parents=True)
    shutil.copy(BINARY, binary)
    del cluster.environment["PYTHONPATH"]
    up = [str(binary), "cluster", "up", "1", "--cloudburst", cluster.checkout, "--python", OLD_PYTHON]
    assert "pip install ./python/aft_cloudburst" in cluster.run(*up).stderr
    shutil.copytree(
        ROOT / "python/aft_cloudburst",
        cluster.place / "prefix/lib/python3.12/site-packages/aft_cloudburst",
    )
    assert cluster.run(*up).stderr == ""
    assert cluster.executors("status") == ["up", "up"]


def test_an_executor_that_cannot_start_leaves_nothing(cluster):
    broken = shutil.copytree(FILES / "standin", cluster.place / "broken")
    with (broken / "cloudburst/server/executor/server.py").open("a") as source:
        source.write("def executor(ip, mgmt_ip, schedulers, thread_id): raise OSError('no luck')")
    said = cluster.refusal("up", "1", "--cloudburst", str(broken), "--python", sys.executable)
    assert "of node 1 has exited" in said
    assert "no luck" in said
    assert (cluster.processes(), cluster.directory.exists()) == ([], False)
