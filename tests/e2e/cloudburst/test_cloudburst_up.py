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
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from cloudburst_cluster import FILES, OLD_PYTHON, PATIENCE_S, ROOT, Installation, checkout, running
from daemon import BINARY, until
from local_cluster import LocalCluster, column
from ports import free_port

# Cloudburst's client listens on all interfaces, and so would the cluster if `--bind` failed.
pytestmark = pytest.mark.own_network
CONNECT = """
import os
import aft_cloudburst
from cloudburst.client.client import CloudburstConnection
connection = CloudburstConnection(os.environ["CLOUDBURST_SCHEDULER"], "127.0.0.1")
"""
WITH_VARIABLES = 'eval "$("$0" cluster env)" && exec "$@"'


class Cluster(LocalCluster):
    def __init__(self, place: Path, installation: Installation) -> None:
        super().__init__(place / "c")
        self.place, self.python = place, installation.python
        self.checkout, *others = installation.path.split(os.pathsep)
        own = installation.environment(place)
        self.environment |= {name: text for name, text in own.items() if name.startswith("STANDIN_")}
        self.environment["PYTHONPATH"] = os.pathsep.join([*others, str(ROOT / "python")])

    @property
    def options(self):
        return ["--cloudburst", self.checkout, "--python", self.python, "--executors", "1"]

    def up(self, nodes: int, *more: str):
        return self.state("up", str(nodes), *self.options, *more)

    def executors(self, *command: str):
        return column(self.state(*command)["cloudburst"]["processes"][1:], "state")

    def output_of(self, program):
        """Run a program's text with the variables that the cluster prints, and give its words."""
        (self.place / "client.py").write_text(program)
        command = ["sh", "-c", WITH_VARIABLES, BINARY, self.python, "client.py"]
        environment = {**self.environment, "PATH": f"{Path(BINARY).parent}:{self.environment['PATH']}"}
        return subprocess.check_output(
            command, env=environment, cwd=self.place, text=True, timeout=PATIENCE_S
        ).split()

    @contextlib.contextmanager
    def client(self, *arguments: str):
        """Run a program with the variables that the cluster prints. Gives the file of its output."""
        program = [self.python, str(FILES / "programs/cluster_client.py"), *arguments]
        output = self.place / "output"
        with output.open("w") as file:
            process = subprocess.Popen(
                ["sh", "-c", WITH_VARIABLES, BINARY, *program], env=self.environment, stdout=file
            )
        with process:
            try:
                yield output
                assert process.wait(PATIENCE_S) == 0
            finally:
                process.kill()


@pytest.fixture
def cluster(request, place):
    made = Cluster(place, checkout() if getattr(request, "param", "") == "checkout" else Installation())
    yield made
    made.run(BINARY, "cluster", "down")


on_both = pytest.mark.parametrize("cluster", ["stand-in", "checkout"], indirect=True)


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
    assert len(addresses) == 5, "the store, the scheduler and three sidecars"
    assert [one for some in addresses for one in some if not one.is_loopback] == []
    cluster.state("down")
    assert (cluster.processes(), cluster.directory.exists()) == ([], False)


def test_a_cluster_needs_no_checkout_and_lists_and_rolls_back_versions(cluster):
    del cluster.environment["PYTHONPATH"]
    # The tests' binary may be anywhere, so it gets its adapter as pip would install it.
    binary = install_binary(cluster)
    install_adapter(cluster)
    up = [binary, "cluster", "up", "1", "--cloudburst", "--python", cluster.python, "--executors", "1"]
    assert cluster.run(*up).stderr == ""
    client = f"import sys; sys.path.append({cluster.checkout!r})" + CONNECT
    deploy = "aft_cloudburst.deploy(connection, '-shop', {{'price': lambda cloudburst: {}}})\n"
    call = "print(connection.call_dag('-shop', {}).get())"
    assert cluster.output_of(client + deploy.format(30) + deploy.format(35) + call) == ["35"]
    assert "-shop" in cluster.run(BINARY, "cluster", "versions").stdout
    assert "-shop" in json.dumps(json.loads(cluster.run(BINARY, "cluster", "versions", "--json").stdout))
    assert cluster.run(BINARY, "cluster", "rollback", "--", "-shop").returncode == 0
    assert cluster.output_of(client + call) == ["30"]
    assert "cannot roll back '-shop'" in cluster.refusal("rollback", "--", "-shop", "7")


def test_the_log_of_a_talkative_function_stays_small(cluster):
    program = """
def talk(cloudburst, mebibytes):
    print("." * (mebibytes << 20) + "end", flush=True)

talk = connection.register(talk, "talk") or connection.get_function("talk")
talk({}).get()
"""
    cluster.up(1)
    log = cluster.directory / "1/executor-0/log"
    cluster.output_of(CONNECT + program.format(17))
    until(log.with_suffix(".1").exists, PATIENCE_S)
    cluster.output_of(CONNECT + program.format(0))
    assert log.read_text().endswith("end\n")
    assert log.stat().st_size < 2 << 20


@on_both
def test_a_drain_waits_for_a_call_and_ends_its_children(cluster):
    cluster.up(2)
    arrived = cluster.place / "arrived"

    def is_draining():
        return "draining" in json.dumps(cluster.state("calls")["executors"])

    with cluster.client("hold", str(cluster.place)) as output:
        node = until(lambda: arrived.exists() and arrived.read_text().strip(), PATIENCE_S).split(".")[3]
        with subprocess.Popen([BINARY, "cluster", "drain", node], env=cluster.environment) as drain:
            until(is_draining, PATIENCE_S)
            [held] = cluster.state("calls")["dags"]
            assert (held["running"], drain.poll()) == (1, None)
            (cluster.place / "open").touch()
    assert (drain.returncode, output.read_text(), arrived.read_text().count("\n")) == (0, "done\n", 1)
    assert len(cluster.processes()) == 6, (
        "the store, the scheduler, a sidecar, an executor, its parent and the trimmer of the logs"
    )


def test_a_restart_lets_the_scheduler_finish_its_call(cluster):
    cluster.up(1)
    arrived = cluster.place / "arrived"
    log = cluster.directory / "scheduler/log"
    restart = [BINARY, "cluster", "restart", "scheduler"]
    with cluster.client("hold", str(cluster.place)) as output:
        until(arrived.exists, PATIENCE_S)
        with subprocess.Popen(restart, env=cluster.environment) as process:
            until(lambda: "daemon.ending" in log.read_text(), PATIENCE_S)
            (cluster.place / "open").touch()
    assert (process.returncode, output.read_text()) == (0, "done\n")


def test_a_call_outlives_a_killed_scheduler(cluster):
    cluster.up(1)
    with cluster.client("hold", str(cluster.place)) as output:
        for name in ("accepted", "arrived"):
            until((cluster.place / name).exists, PATIENCE_S)
        cluster.state("kill", "scheduler")
        (cluster.place / "open").touch()
        processes = cluster.state("restart", "scheduler")["cloudburst"]["processes"]
        assert set(column(processes, "state")) == {"up"}
    assert output.read_text() == "done\n"


DOUBLE = """
import os, aft_cloudburst
client = aft_cloudburst.Client(os.environ["CLOUDBURST_SCHEDULER"])
client.deploy("double", {"double": lambda cloudburst, number: 2 * number})
print(os.environ["CLOUDBURST_HTTP"])
"""


def test_a_cluster_takes_calls_over_http_also_at_an_address_and_with_tokens_of_the_user(cluster):
    def call(url, **headers):
        body = json.dumps({"arguments": {"double": [21]}}).encode()
        headers["Content-Type"] = "application/json"
        request = urllib.request.Request(f"{url}/v1/dags/double/calls", body, headers)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(request, timeout=PATIENCE_S) as response:
            return json.load(response)["result"]

    usual = cluster.up(1)["cloudburst"]["http"]
    assert cluster.output_of(DOUBLE) == [usual]
    assert call(usual) == 42

    cluster.state("stop")
    tokens = cluster.place / "tokens.toml"
    token = cluster.run(BINARY, "token", "web", "--append", str(tokens)).stdout.strip()
    address = f"127.0.0.1:{free_port()}"
    options = "--http", address, "--tokens", os.path.relpath(tokens), "--calls-in-memory"
    chosen = cluster.state("up", "--", *options)["cloudburst"]["http"]
    assert (chosen, call(chosen, Authorization=f"Bearer {token}")) == (f"http://{address}", 42)
    with pytest.raises(urllib.error.HTTPError, match="401"):
        call(chosen)


@on_both
def test_the_scheduler_comes_back_after_a_kill_and_a_dag_can_be_replaced(cluster):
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

    before = children()
    (first,) = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
    os.kill(int(first), signal.SIGKILL)
    until(lambda: children() - before, PATIENCE_S)
    os.kill(parent, signal.SIGKILL)
    until(lambda: not children(), PATIENCE_S)
    assert (cluster.executors("status"), cluster.executors("up")) == (["dead"], ["up"])


@pytest.mark.own_network(alone=True)
@pytest.mark.parametrize("bind", ["", "0.0.0.0"])
def test_a_scheduler_listens_only_on_its_ip_unless_an_option_says_otherwise(bind):
    options = ["--bind", bind] if bind else []
    # An Anna on this machine would have some of the scheduler's ports.
    with running(Installation(), *options, executors=1, store="redis") as cloudburst:
        pid = cloudburst.scheduler().pid
        assert set(map(str, listening([pid])[pid])) == {bind or cloudburst.ip}


def test_all_missing_parts_are_named_at_once(cluster):
    fresh = cluster.place / "fresh"
    shutil.copytree(FILES / "standin/cloudburst", fresh / "cloudburst")
    (fresh / "cloudburst/shared/proto/cloudburst_pb2.py").unlink()
    (fresh / "cloudburst/shared/needs.py").write_text("import absent_one\nfrom absent_two import x\n")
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
        (["/nonexistent"], "has no folder cloudburst/client"),
        (["--store", "redis", "--", "--clients-use-anna"], "whose store is Anna"),
        (["--python", "/nonexistent"], "with --python"),
    ],
)
def test_what_cannot_work_starts_nothing(cluster, options, says):
    assert says in cluster.refusal("up", "--cloudburst", *options)
    assert not cluster.directory.exists()


def install_binary(cluster):
    binary = cluster.place / "prefix/bin/aft"
    binary.parent.mkdir(parents=True)
    return shutil.copy(BINARY, str(binary))


def install_adapter(cluster):
    folder = cluster.place / "prefix/lib/python3.12/site-packages/aft_cloudburst"
    without = shutil.ignore_patterns("setup.py", "__pycache__")
    return shutil.copytree(ROOT / "python/aft_cloudburst", folder, ignore=without)


@pytest.mark.skipif(not OLD_PYTHON, reason="AFT_TEST_PYTHON36 names no Python 3.6")
def test_an_installed_binary_finds_the_adapter_or_names_it(cluster):
    del cluster.environment["PYTHONPATH"]
    up = [install_binary(cluster), "cluster", "up", "1", "--cloudburst", "--python", OLD_PYTHON]
    assert "pip install ./python/aft_cloudburst" in cluster.run(*up).stderr
    # pip would install cloudpickle with the adapter. The old Python has it in a folder of its own.
    installed = install_adapter(cluster).parent, Path(OLD_PYTHON).parents[1] / "pinned"
    cluster.environment["PYTHONPATH"] = os.pathsep.join(map(str, installed))
    assert cluster.run(*up).stderr == ""
    assert cluster.executors("status") == ["up", "up"]


def test_an_executor_that_cannot_start_leaves_nothing(cluster):
    python = cluster.place / "broken"
    python.mkdir()
    (python / "sitecustomize.py").write_text(
        "import os, sys\nif 'executor' in sys.orig_argv: print('no luck', flush=True); os._exit(1)"
    )
    cluster.environment["PYTHONPATH"] += f"{os.pathsep}{python}"
    said = cluster.refusal("up", "1", *cluster.options)
    assert "of node 1 has exited" in said
    assert "no luck" in said
    assert (cluster.processes(), cluster.directory.exists()) == ([], False)
