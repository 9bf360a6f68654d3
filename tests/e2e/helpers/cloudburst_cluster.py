"""Cloudburst on two nodes, started by aft's command, and a caller that speaks its protocol.

Cloudburst is on no registry, so the tests use the stand-in in `tests/cloudburst`. docs/cloudburst.md
says how to run them with a checkout.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import pickle
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import uuid
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar

import pytest
import zmq
from google.protobuf import descriptor_pb2, message_factory

import cloudburst_stores
from anna import EXTERNAL, Reader, ReaderAt, Server
from cluster import Cluster, Node, on_this_machine
from daemon import Daemon, until
from places import temporary_place

T = TypeVar("T")
Machines = Sequence[tuple[str, Sequence[str]]]

ROOT = Path(__file__).parents[3]
FILES = ROOT / "tests/cloudburst"
#: An interpreter with the libraries of Cloudburst's images. `scripts/test` makes one if it can.
OLD_PYTHON = os.environ.get("AFT_TEST_PYTHON36")
PATIENCE_S = 180
#: Cloudburst's numbers for the type of a value that is text, and for the scheduler's ports.
_STRING, _CREATE_FUNCTION, _CALL_FUNCTION, _CREATE_DAG, _CALL_DAG = 2, 5001, 5002, 5004, 5005
_DELETE_DAG, _UNPIN = 5006, 4010
_CONNECT = """
import sys
import aft_cloudburst
from cloudburst.client.client import CloudburstConnection
connection = CloudburstConnection(sys.argv[1], sys.argv[1], tid=63)
"""


@dataclass(frozen=True)
class Installation:
    """Where Cloudburst is, and which Python runs it."""

    path: str = str(FILES / "standin")
    variant: str = "master"
    python: str = sys.executable

    def command(self, *arguments: str) -> list[str]:
        module = "aft.cloudburst" if self.python == sys.executable else "aft_cloudburst"
        return [self.python, "-m", module, *arguments]

    def environment(self, place: Path) -> dict[str, str]:
        (place / "messages").write_bytes(_descriptors())
        return {
            **os.environ,
            "PYTHONPATH": os.pathsep.join([self.path, str(ROOT / "python"), str(FILES / "programs")]),
            "STANDIN_VARIANT": self.variant,
            "STANDIN_MESSAGES": str(place / "messages"),
        }


def checkout() -> Installation:
    """The real Cloudburst that the environment names."""
    if not (path := os.environ.get("AFT_TEST_CLOUDBURST")):
        pytest.skip("AFT_TEST_CLOUDBURST names no checkout of Cloudburst")
    return Installation(path, python=os.environ.get("AFT_TEST_CLOUDBURST_PYTHON", sys.executable))


@functools.cache
def _descriptors() -> bytes:
    if shutil.which("protoc") is None:
        pytest.skip("protoc is not installed")
    with tempfile.NamedTemporaryFile() as made:
        subprocess.run(["protoc", f"-I{FILES}", f"-o{made.name}", "messages.proto"], check=True)
        return made.read()


@functools.cache
def messages() -> SimpleNamespace:
    """The classes of Cloudburst's messages."""
    files: Any = list(descriptor_pb2.FileDescriptorSet.FromString(_descriptors()).file)
    classes = message_factory.GetMessages(files)
    return SimpleNamespace(**{name.rpartition(".")[2]: made for name, made in classes.items()})


@dataclass(frozen=True)
class Reference:
    """An argument that stands for the value of a key."""

    key: str


def dump(value: object) -> Any:
    """Make a `Value` that Python 3.6 can load."""
    if isinstance(value, Reference):
        call = f"ccloudburst.shared.reference\nCloudburstReference\n(V{value.key}\nI01\ntR."
        return messages().Value(body=call.encode())
    return messages().Value(body=pickle.dumps(value, protocol=4))


def load(data: bytes) -> Any:
    """Read a value as a client of Cloudburst's branch master does."""
    value = messages().Value.FromString(data)
    return value.body.decode() if value.type == _STRING else pickle.loads(value.body)


#: What a function does: see `tests/cloudburst/programs/functions.py`.
Steps = Sequence[Sequence[object]]


@dataclass(frozen=True)
class Dag:
    """A registered DAG whose functions have one letter each."""

    name: str
    letters: str

    def call(self, steps: Mapping[str, Steps], **fields: Any) -> Any:
        """Make a `DagCall`."""
        call = messages().DagCall(name=self.name, **fields)
        for letter in self.letters:
            orders = {"name": letter, "steps": steps.get(letter, [])}
            call.function_args[self.name + letter].values.append(dump(orders))
        return call


class Cloudburst:
    """A scheduler, executors, sidecars and a store. The test is the caller."""

    def __init__(
        self,
        installation: Installation,
        cleanup: contextlib.ExitStack,
        *sidecars: str,
        replicas: int = 1,
        of_first_node: Mapping[str, str] | None = None,
        store: str = cloudburst_stores.DEFAULT,
        is_durable: bool = False,
    ) -> None:
        """`of_first_node` has further variables for the first sidecar."""
        if EXTERNAL:
            pytest.skip("Cloudburst needs a loopback address for each node")
        self.installation, self._cleanup = installation, cleanup
        self.place = cleanup.enter_context(temporary_place("aft-"))
        self.environment = installation.environment(self.place)
        machines = on_this_machine(3)
        #: The address of the scheduler and of the store. Cloudburst's ports are fixed.
        self.ip = machines[0][0]
        self.schedulers = [self.ip]
        self._variables = {f"node{self.ip}": of_first_node or {}}
        #: The store and the schedulers' sidecar, unless the store is Anna.
        self.other_store: cloudburst_stores.OtherStore | None = None
        self.front_node: Node | None = None
        if store == cloudburst_stores.ANNA:
            self._start_on_anna(machines[:2], replicas, sidecars)
        elif replicas > 1:
            pytest.skip("specific to Anna")
        else:
            self.other_store = cloudburst_stores.start(store, self.place, cleanup, is_durable)
            self._start_on_other_store(machines, sidecars)
        self._processes: dict[Path, subprocess.Popen[bytes]] = {}
        self._dags: dict[str, Any] = {}
        self._responses = self.store.context.socket(zmq.PULL)
        self._response_port = self._responses.bind_to_random_port("tcp://127.0.0.1")
        self.response_address = f"tcp://127.0.0.1:{self._response_port}"

    @property
    def server(self) -> Server:
        """The first server of Anna."""
        if self.other_store:
            pytest.skip("specific to Anna")
        return self.replicas[0]

    def _start_on_anna(self, machines: Machines, replicas: int, sidecars: Sequence[str]) -> None:
        self.replicas = self._start_replicas([ip for ip, _ in machines[:replicas]])
        server = self.server
        self.nodes = Cluster(self._launch, server, machines, "--anna-lands-within", "1", *sidecars)
        self._cleanup.callback(self.nodes.close)
        reader = ReaderAt(server) if replicas > 1 else Reader(server.routing)
        self.store = self._cleanup.enter_context(reader)

    def _start_on_other_store(self, machines: Machines, sidecars: Sequence[str]) -> None:
        options = cloudburst_stores.without_annas(sidecars)
        self.nodes = Cluster(self._launch, self.other_store.options, machines, *options)
        # The schedulers' sidecar belongs to no node, so a test can kill those of all nodes.
        self.front_node = self.nodes.nodes.pop()
        self._cleanup.callback(self.nodes.close)
        self._cleanup.callback(self.front_node.close)
        self.store = self._cleanup.enter_context(cloudburst_stores.FrontReader(self.ip))

    def start(
        self,
        *options: str,
        executors: int = 2,
        is_local: bool = True,
        of_scheduler: Sequence[str] = (),
        of_executors: Sequence[str] = (),
        scheduler_at: str = "",
        schedulers: int = 1,
    ) -> None:
        """Start Cloudburst. Only in local mode can an executor hold several functions.

        `scheduler_at` is the address under which the executors know the scheduler.
        """
        conf = {"mgmt_ip": None if is_local else self.ip}
        places = [(self.nodes[thread % 2], thread) for thread in range(executors)]
        self._locations = [f"{node.name}:{thread}" for node, thread in places]
        self.environment["STANDIN_EXECUTORS"] = " ".join(self._locations)
        own = {"routing_address": self.ip, "policy": "locality"}
        self.schedulers = [node.name for node in self.nodes][:schedulers]
        for ip, node in zip(self.schedulers, self.nodes, strict=False):
            sidecar = (self.front_node or node).daemon
            given = [*options, *of_scheduler, *["--serve-anna"] * bool(self.front_node)]
            self._run("scheduler", {**conf, "ip": ip, "scheduler": own}, sidecar, given)
        for node, thread in places:
            executor = {
                "scheduler_ips": [scheduler_at] if scheduler_at else self.schedulers,
                "thread_id": thread,
            }
            self._run(
                "executor",
                {**conf, "ip": node.name, "executor": executor},
                node.daemon,
                [*options, *of_executors],
            )
        if is_local:
            self._wait_for(executors)

    def _wait_for(self, executors: int) -> None:
        """The real scheduler places functions only on executors that have reported to it."""
        name, seen = self.function(), set()

        def have_all_answered() -> bool:
            call = messages().FunctionCall(name=name, arguments={"values": [dump({"steps": []})]})
            response = self._ask(_CALL_FUNCTION, call)
            if response.success and isinstance(result := self.result(response.response_id), dict):
                seen.add(result["process"])
            return len(seen) == executors

        until(have_all_answered, PATIENCE_S)

    def wait_until_ready(self) -> None:
        """Wait until each scheduler can place calls on all executors."""
        for ip in self.schedulers:
            command = self.installation.command("wait", ip, *self._locations, f"--timeout={PATIENCE_S}")
            subprocess.run(command, env=self.environment, check=True)

    def reports(self) -> set[str]:
        """The executors that a real scheduler has heard of, by its log."""
        log = self.place / "scheduler0/log_scheduler.txt"
        return self._checked(set(re.findall(r"executor (\S+)", log.read_text() if log.exists() else "")))

    def executors(self) -> list[subprocess.Popen[bytes]]:
        """The processes of the executors."""
        return [one for log, one in self._processes.items() if log.parent.name.startswith("executor")]

    @contextlib.contextmanager
    def without_executor(self, pid: int) -> Iterator[None]:
        """Kill an executor, and start it again after the block."""
        [(log, process)] = (one for one in self._processes.items() if one[1].pid == pid)
        del self._processes[log]
        process.kill()
        process.wait()
        yield
        self._spawn(log.parent, process.args)

    @contextlib.contextmanager
    def exiting(self, pid: int) -> Iterator[None]:
        """After the block, wait for an executor to exit with the status 0."""
        [log] = (log for log, process in self._processes.items() if process.pid == pid)
        process = self._processes.pop(log)
        yield
        assert process.wait(PATIENCE_S) == 0

    def unpin(self, location: str, function: str) -> None:
        """Take a function from an executor, as the management server does."""
        ip, thread = location.split(":")
        with self.store.context.socket(zmq.PUSH) as socket:
            socket.linger = 1000 * PATIENCE_S
            socket.connect(f"tcp://{ip}:{_UNPIN + int(thread)}")
            socket.send_string(function)

    def kill_executor(self, pid: int, how: signal.Signals = signal.SIGKILL) -> None:
        """Kill an executor for good."""
        [log] = (log for log, process in self._processes.items() if process.pid == pid)
        self._processes.pop(log).send_signal(how)

    def committer_of(self, pid: int) -> int:
        """The process id of an executor's committer or a scheduler's front, by its directory."""
        home = Path(f"/proc/{pid}/cwd").readlink()
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if int(process.name) != pid and (process / "cwd").readlink() == home:
                    return int(process.name)
        raise AssertionError("the executor has no committer")

    def scheduler(self, number: int = 0) -> subprocess.Popen[bytes]:
        """The process of a scheduler."""
        return self._processes[self.place / f"scheduler{number}/log"]

    def restart_scheduler(self) -> None:
        """Kill the scheduler, and start one that knows only what the executors report."""
        self.environment["STANDIN_EXECUTORS"] = ""
        with self.without_executor(self.scheduler().pid):
            pass

    def all_nodes(self) -> list[Node]:
        """The nodes, and the sidecar of the schedulers if they have one."""
        return [*self.nodes, *filter(None, [self.front_node])]

    def restart_everything(self) -> None:
        """Kill the store, the sidecars and all processes of Cloudburst at once, and start them again."""
        server = self.other_store.server
        children = [self.committer_of(process.pid) for process in self._processes.values()]
        sidecars = [node.daemon.process for node in self.all_nodes()]
        for process in [server.process, *sidecars, *self._processes.values()]:
            process.kill()
        for pid in children:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        server.kill()
        server.start()
        for node in self.all_nodes():
            node.restart()
        for log, process in list(self._processes.items()):
            process.wait()
            self._spawn(log.parent, process.args)

    def register_again(self, dag: Dag) -> bool:
        """Repeat the registration of a DAG, and return whether that has succeeded."""
        return bool(self._ask(_CREATE_DAG, self._dags[dag.name]).success)

    def operate(self, command: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run one of the adapter's commands for the first scheduler."""
        words = self.installation.command(command, self.ip, f"--timeout={PATIENCE_S}", *arguments)
        return subprocess.run(words, env=self.environment, capture_output=True, text=True, check=False)

    def calls(self, *name: str) -> Any:
        """What the command `calls` prints as JSON."""
        return json.loads(self.operate("calls", "--json", *name).stdout)

    def python(self, program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a program in which `connection` is a client with the adapter."""
        (self.place / "program.py").write_text(_CONNECT + textwrap.dedent(program))
        command = [self.installation.python, "program.py", self.ip, *arguments]
        how: Any = {"env": self.environment, "cwd": self.place, "timeout": 3 * PATIENCE_S}
        return subprocess.run(command, capture_output=True, text=True, check=False, **how)

    def logs(self, role: str = "executor") -> str:
        """All that the processes of a role have printed or logged."""
        return "".join(log.read_text() for log in self.place.glob(f"{role}*/log*"))

    def function(self, name: str = "") -> str:
        """Register `functions.obey`, under the keys of both variants."""
        name = name or uuid.uuid4().hex
        value = messages().Value(body=b"cfunctions\nobey\n.").SerializeToString()
        for prefix in ("funcs/", "funcs:"):
            self.store.put_object(prefix + name, value)
        return name

    def register(self, function: Any) -> bool:
        """Register a `Function` at the scheduler, and return whether that has succeeded."""
        return bool(self._ask(_CREATE_FUNCTION, function).success)

    def dag(
        self, links: str, batched: str = "", special: Mapping[str, Any] | None = None, **member: Any
    ) -> Dag:
        """Register a DAG. `"ab bc d"` has the links from a to b and from b to c, and a lone d.

        `special` has further fields of single members.
        """
        dag = Dag(uuid.uuid4().hex, "".join(sorted(set(links) - {" "})))
        message = messages().Dag(name=dag.name)
        for letter in dag.letters:
            own = {**member, "batching": True} if letter in batched else member
            message.functions.add(
                name=self.function(dag.name + letter), **own, **(special or {}).get(letter, {})
            )
        for link in links.split():
            if len(link) == 2:
                message.connections.add(source=dag.name + link[0], sink=dag.name + link[1])
        self._dags[dag.name] = message
        for scheduler in range(len(self.schedulers)):
            assert self._ask(_CREATE_DAG, message, scheduler).success
        return dag

    def twin(self, dag: Dag, batching: bool | None = None) -> Dag:
        """Register another DAG with the same functions."""
        message = messages().Dag(name=uuid.uuid4().hex, functions=self._dags[dag.name].functions)
        for member in message.functions if batching is not None else ():
            member.batching = batching
        assert self._ask(_CREATE_DAG, message).success
        return Dag(message.name, dag.letters)

    def delete(self, dag: Dag) -> None:
        assert self._ask(_DELETE_DAG, dag.name.encode()).success

    def submit(self, call: Any, scheduler: int = 0) -> str:
        """Send a `DagCall` or a `FunctionCall`, and return the key of its future."""
        is_dag = isinstance(call, messages().DagCall)
        response = self._ask(_CALL_DAG if is_dag else _CALL_FUNCTION, call, scheduler)
        assert response.success
        return str(response.response_id)

    def accepts(self, call: Any) -> bool:
        """Send a `DagCall`, and return whether the scheduler has taken it."""
        return bool(self._ask(_CALL_DAG, call).success)

    def single(self, steps: Steps, *inputs: object, **fields: Any) -> str:
        """Call a single function, and return the key of its future."""
        arguments = {"values": [dump(one) for one in ({"steps": steps}, *inputs)]}
        fields = {"name": self.function(), **fields}
        return self.submit(messages().FunctionCall(arguments=arguments, **fields))

    def put_object(self, key: str, value: object) -> None:
        """Write a key as a client with the adapter does."""
        if self.other_store:
            self.store.put_object(key, dump(value).SerializeToString())
            return
        bodies = [{"body": key.encode()}, {"body": dump(value).SerializeToString()}]
        self.submit(messages().FunctionCall(name="_aft.put_object", arguments={"values": bodies}))

    def stored(self, key: str) -> Any:
        """Wait for a plain key in the store, and return its `LWWValue`."""
        return until(lambda: self._checked(self.store.lww(key)), PATIENCE_S)

    def result(self, key: str) -> Any:
        """Wait for the value of a future or of another key."""
        return load(self.stored(key).value)

    def run(self, call: Any) -> Any:
        """Call a DAG, and wait for its future."""
        return self.result(self.submit(call))

    def run_directly(self, call: Any) -> Any:
        """Call a DAG, and wait for its direct response."""
        self.submit_directly(call)
        return self.response()

    def submit_directly(self, call: Any) -> None:
        """Call a DAG, and ask for a direct response."""
        call.response_address = self.response_address
        if call.continuation.name:
            call.continuation.call.response_address = call.response_address
        self.submit(call)

    def response(self) -> Any:
        """Wait for the next direct response."""
        until(lambda: self._checked(self._responses.poll(100)), PATIENCE_S)
        return load(self._responses.recv())

    def has_response(self) -> bool:
        """Whether a direct response has arrived."""
        return bool(self._responses.poll(0))

    def _ask(self, port: int, request: Any, scheduler: int = 0) -> Any:
        with self.store.context.socket(zmq.REQ) as socket:
            socket.linger = 0
            socket.connect(f"tcp://{self.schedulers[scheduler]}:{port}")
            socket.send(request if isinstance(request, bytes) else request.SerializeToString())
            until(lambda: self._checked(socket.poll(100)), PATIENCE_S)
            return messages().GenericResponse.FromString(socket.recv())

    def _checked(self, value: T) -> T:
        for log, process in list(self._processes.items()):
            assert process.poll() is None, f"a process of Cloudburst has ended: {log.read_text()}"
        return value

    def _start_replicas(self, ips: Sequence[str]) -> list[Server]:
        servers = []
        for ip in ips:
            members = ("--members", ",".join(ips), "--replication", str(len(ips)), "--gossip", "0.2")
            shared = {"more": members, "data": self.place / f"anna{ip}"} if len(ips) > 1 else {}
            servers.append(Server(ip=ip, offset="0", routing_threads=4, **shared))
            self._cleanup.callback(servers[-1].kill)
        return servers

    def _launch(self, *arguments: str, **how: Any) -> Daemon:
        daemon = Daemon(self.place, arguments, self._variables.get(how["name"], {}), **how)
        self._cleanup.callback(daemon.kill)
        return daemon

    def _run(self, role: str, conf: Any, sidecar: Daemon, options: Sequence[str]) -> None:
        home = self.place / f"{role}{len(self._processes)}"
        home.mkdir()
        (home / "conf.yml").write_text(json.dumps(conf))
        # The real Cloudburst would take its ports on all addresses, also those of other clusters.
        if self.installation.path != Installation.path:
            options = [f"--bind={conf['ip']}", *options]
        command = self.installation.command(role, "conf.yml", "--ipc-dir", str(sidecar.ipc), *options)
        self._spawn(home, command)

    def _spawn(self, home: Path, command: Any) -> None:
        ip = json.loads((home / "conf.yml").read_text())["ip"]
        environment = {**self.environment, "STANDIN_SCHEDULER": ip}
        with (home / "log").open("ab") as log:
            process = subprocess.Popen(command, cwd=home, env=environment, stdout=log, stderr=log)
        self._processes[home / "log"] = process
        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.kill)


def error_of(result: Any) -> str:
    """The text of Cloudburst's error tuple."""
    text, response = result
    assert not messages().GenericResponse.FromString(response).success
    assert text.startswith("ERROR: ")
    return str(text)


def runs(notes: Path) -> int:
    """How often a step has noted a run in this file."""
    return len(notes.read_text().splitlines()) if notes.exists() else 0


def gate(place: Path) -> Steps:
    """Steps that note a run in `arrived`, and then wait for the file `open`."""
    return [["note", str(place / "arrived")], ["wait for", str(place / "open")]]


@contextlib.contextmanager
def running(
    installation: Installation,
    *options: str,
    of_sidecars: Sequence[str] = (),
    store: str = cloudburst_stores.DEFAULT,
    **how: Any,
) -> Iterator[Cloudburst]:
    """Run Cloudburst with these options of aft's command."""
    with contextlib.ExitStack() as cleanup:
        cloudburst = Cloudburst(installation, cleanup, *of_sidecars, store=store)
        cloudburst.start(*options, **how)
        yield cloudburst
