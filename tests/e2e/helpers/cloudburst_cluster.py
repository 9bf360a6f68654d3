"""Schedulers and two nodes with executors, and a caller that speaks Cloudburst's protocol.

Cloudburst is on no registry, so client programs use the stand-in in `tests/cloudburst`, or the checkout
that `AFT_TEST_CLOUDBURST` names. Schedulers and executors get neither.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import pickle
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import uuid
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar

import pytest
import zmq
from google.protobuf import descriptor_pb2, message_factory

import cloudburst_stores
from anna import EXTERNAL, Reader, ReaderAt, Server
from cluster import Cluster, on_this_machine
from daemon import BINARY, Daemon, until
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
_DELETE_DAG = 5006
_DAG_ALREADY_EXISTS = 6
#: The states in the reply to a command.
_DONE, _PENDING = 1, 3
_NODES, _SCHEDULERS_MAX = 2, 2
_LOG_CHARACTERS_SHOWN = 4000
#: The letters of the functions that a test can tie to a node.
_PLACEABLE = "abc"
_CONNECT = """
import sys
import aft_cloudburst
from cloudburst.client.client import CloudburstConnection
connection = CloudburstConnection(sys.argv[1], sys.argv[1], tid=63)
"""


@dataclass(frozen=True)
class Installation:
    """Where Cloudburst's client is, and which Python runs it and the executors."""

    path: str = str(FILES / "standin")
    python: str = sys.executable

    def command(self, *arguments: str) -> list[str]:
        return [self.python, "-m", "aft_cloudburst", *arguments]

    def environment(self, place: Path) -> dict[str, str]:
        (place / "messages").write_bytes(_descriptors())
        return {
            **os.environ,
            "PYTHONPATH": os.pathsep.join([self.path, str(ROOT / "python"), str(FILES / "programs")]),
            "AFT_BIN": BINARY,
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
    if isinstance(value, bytes):
        return messages().Value(body=value)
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
    #: The functions that are not named after the DAG and their letter.
    names: Mapping[str, str] = field(default_factory=dict, compare=False)

    def function(self, letter: str) -> str:
        return self.names.get(letter, self.name + letter)

    def call(
        self,
        steps: Mapping[str, Steps],
        inputs: Mapping[str, Sequence[object]] | None = None,
        **fields: Any,
    ) -> Any:
        """Make a `DagCall`. `inputs` has the arguments that follow a function's steps."""
        call = messages().DagCall(name=self.name, **fields)
        for letter in self.letters:
            orders = {"name": letter, "steps": steps.get(letter, [])}
            arguments = [orders, *(inputs or {}).get(letter, ())]
            call.function_args[self.function(letter)].values.extend(map(dump, arguments))
        return call


class Cloudburst:
    """Schedulers, executors, sidecars and a store. The test is the caller."""

    def __init__(
        self,
        installation: Installation,
        cleanup: contextlib.ExitStack,
        *sidecars: str,
        replicas: int = 1,
        of_first_node: Mapping[str, str] | None = None,
        store: str = cloudburst_stores.DEFAULT,
        is_durable: bool = False,
        clients_use_anna: bool = False,
    ) -> None:
        """`of_first_node` has further variables for the first sidecar."""
        if EXTERNAL:
            pytest.skip("Cloudburst needs a loopback address for each node")
        if store != cloudburst_stores.ANNA and (replicas > 1 or clients_use_anna):
            pytest.skip("specific to Anna")
        self.installation, self._cleanup = installation, cleanup
        self.clients_use_anna = clients_use_anna
        self.place = cleanup.enter_context(temporary_place("aft-"))
        self.environment = installation.environment(self.place)
        self.cluster_key = str(self.place / "cluster.pem")
        subprocess.run([BINARY, "keys", "new", self.cluster_key], check=True, capture_output=True)
        machines = on_this_machine(_NODES + _SCHEDULERS_MAX)
        self._scheduler_ips = [ip for ip, _ in machines[_NODES:]]
        #: The address of the first scheduler, which it has for itself. Cloudburst's ports are fixed.
        self.ip = self._scheduler_ips[0]
        self.schedulers = [self.ip]
        self._variables = {f"node{machines[0][0]}": of_first_node or {}}
        self._processes: dict[Path, subprocess.Popen[bytes]] = {}
        self._dags: dict[str, Any] = {}
        self._gpus: Sequence[int] = ()
        #: The store, unless that is Anna.
        self.other_store: cloudburst_stores.OtherStore | None = None
        options = ["--cluster-key", self.cluster_key, *sidecars]
        if store == cloudburst_stores.ANNA:
            self._start_on_anna(machines[:_NODES], replicas, options)
        else:
            self.other_store = cloudburst_stores.start(store, self.place, cleanup, is_durable)
            options = cloudburst_stores.without_annas(options)
            self.nodes = Cluster(self._launch, self.other_store.options, machines[:_NODES], *options)
        cleanup.callback(self.nodes.close)
        cleanup.callback(self._show_logs)
        #: Reads and writes keys where Cloudburst's client does.
        self.store: Reader = (
            self.anna
            if clients_use_anna
            else cleanup.enter_context(cloudburst_stores.FrontReader(self.ip))
        )
        #: The sockets of the direct calls that the scheduler has not acknowledged.
        self._direct_calls: list[zmq.Socket[bytes]] = []
        self._responses = self.store.context.socket(zmq.PULL)
        self.response_address = (
            f"tcp://127.0.0.1:{self._responses.bind_to_random_port('tcp://127.0.0.1')}"
        )

    @property
    def server(self) -> Server:
        """The first server of Anna."""
        if self.other_store:
            pytest.skip("specific to Anna")
        return self.replicas[0]

    @functools.cached_property
    def anna(self) -> Reader:
        """Reads and writes keys directly in the first server of Anna."""
        server = self.server
        reader = ReaderAt(server) if len(self.replicas) > 1 else Reader(server.routing)
        return self._cleanup.enter_context(reader)

    def start(
        self,
        *options: str,
        executors: int = 2,
        is_local: bool = True,
        of_scheduler: Sequence[str] = (),
        of_executors: Sequence[str] = (),
        scheduler_at: str = "",
        schedulers: int = 1,
        gpus: Sequence[int] = (),
        waits: bool = True,
        can_place: bool = False,
    ) -> None:
        """Start the schedulers and the executors, and with `waits`, wait until they know each other.

        Executor `n` has the thread id `n`, runs on node `n % 2`, and has a GPU if `n` is in `gpus`.
        `scheduler_at` is the address under which the executors know the scheduler. With `can_place`,
        `dag` can tie functions to nodes.
        """
        conf = {"mgmt_ip": None if is_local else self.ip}
        self.schedulers = self._scheduler_ips[:schedulers]
        self._gpus = gpus
        of_each = ["--cluster-key", self.cluster_key, *["--clients-use-anna"] * self.clients_use_anna]
        for number, node in enumerate(self.nodes if can_place else ()):
            of_each += [f"--place={letter}@{number}={node.name}" for letter in _PLACEABLE]
        for ip in self.schedulers:
            routing = self.nodes[0].name if self.clients_use_anna else ip
            own = {"routing_address": routing, "policy": "locality"}
            self._run(
                "scheduler", {**conf, "ip": ip, "scheduler": own}, [*of_each, *options, *of_scheduler]
            )
        for thread in range(executors):
            node = self.nodes[thread % _NODES]
            own = {
                "scheduler_ips": [scheduler_at] if scheduler_at else self.schedulers,
                "thread_id": thread,
            }
            given = ["--ipc-dir", str(node.daemon.ipc), *options, *of_executors]
            self._run("executor", {**conf, "ip": node.name, "executor": own}, given)
        if waits:
            self.wait_until_ready()

    def wait_until_ready(self) -> None:
        """Wait until each scheduler can place calls on all executors that the test has not killed."""
        confs = [
            _conf_in(log.parent) for log in self._processes if log.parent.name.startswith("executor")
        ]
        names = [f"{conf['ip']}:{conf['executor']['thread_id']}" for conf in confs]
        for scheduler in range(len(self.schedulers)):
            is_ready = functools.partial(self._is_done, scheduler, wait={"keys": names})
            until(is_ready, PATIENCE_S)

    def executors(self) -> list[subprocess.Popen[bytes]]:
        """The processes of the executors."""
        processes = self._processes.items()
        return [process for log, process in processes if log.parent.name.startswith("executor")]

    @contextlib.contextmanager
    def without_executor(self, pid: int) -> Iterator[None]:
        """Kill an executor or a scheduler, and start it again after the block."""
        log, process = self._forget(pid)
        process.kill()
        process.wait()
        yield
        self._spawn(log.parent, process.args)

    @contextlib.contextmanager
    def exiting(self, pid: int) -> Iterator[None]:
        """After the block, wait for an executor to exit with the status 0."""
        _, process = self._forget(pid)
        yield
        assert process.wait(PATIENCE_S) == 0

    def kill_executor(self, pid: int, how: signal.Signals = signal.SIGKILL) -> None:
        """Kill an executor for good."""
        _, process = self._forget(pid)
        process.send_signal(how)

    def scheduler(self, number: int = 0) -> subprocess.Popen[bytes]:
        """The process of a scheduler."""
        return self._processes[self.place / f"scheduler{number}/log"]

    def restart_scheduler(self, number: int = 0) -> None:
        """Kill a scheduler, and start it again. Its executors come back a moment later."""
        with self.without_executor(self.scheduler(number).pid):
            pass

    def restart_everything(self) -> None:
        """Kill the store and all other processes at once, and start them again."""
        server = self.other_store.server
        sidecars = [node.daemon.process for node in self.nodes]
        for process in [server.process, *sidecars, *self._processes.values()]:
            process.kill()
        server.kill()
        server.start()
        for node in self.nodes:
            node.restart()
        for log, process in list(self._processes.items()):
            process.wait()
            self._spawn(log.parent, process.args)

    def register_again(self, dag: Dag, scheduler: int = 0) -> bool:
        """Repeat the registration of a DAG, and return whether that has succeeded."""
        return bool(self.ask(_CREATE_DAG, self._dags[dag.name], scheduler).success)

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
        """All that the processes of a role have printed."""
        return "".join(log.read_text() for log in self.place.glob(f"{role}*/log"))

    def function(self, name: str = "", code: str = "functions.obey") -> str:
        """Register a function of `tests/cloudburst/programs`, and return the name that it has got."""
        name = name or uuid.uuid4().hex
        module, _, attribute = code.rpartition(".")
        value = messages().Value(body=f"c{module}\n{attribute}\n.".encode())
        assert self.register(messages().Function(name=name, body=value.SerializeToString()))
        return name

    def register(self, function: Any) -> bool:
        """Register a `Function` at the scheduler, and return whether that has succeeded."""
        return bool(self.ask(_CREATE_FUNCTION, function).success)

    def dag(
        self,
        links: str,
        batched: str = "",
        special: Mapping[str, Any] | None = None,
        on: Mapping[str, int] | None = None,
        **member: Any,
    ) -> Dag:
        """Register a DAG. `"ab bc d"` has the links from a to b and from b to c, and a lone d.

        `special` has further fields of single members, and `on` the number of the node that runs them.
        """
        names = {letter: f"{letter}@{node}" for letter, node in (on or {}).items()}
        dag = Dag(uuid.uuid4().hex, "".join(sorted(set(links) - {" "})), names)
        message = messages().Dag(name=dag.name)
        for letter in dag.letters:
            own = {**member, "batching": True} if letter in batched else member
            message.functions.add(
                name=self.function(dag.function(letter)), **own, **(special or {}).get(letter, {})
            )
        for link in links.split():
            if len(link) == 2:
                message.connections.add(source=dag.function(link[0]), sink=dag.function(link[1]))
        self.register_dag(message)
        return dag

    def twin(self, dag: Dag, batching: bool | None = None) -> Dag:
        """Register another DAG with the same functions and connections."""
        message = messages().Dag.FromString(self._dags[dag.name].SerializeToString())
        message.name = uuid.uuid4().hex
        for member in message.functions if batching is not None else ():
            member.batching = batching
        self.register_dag(message)
        return Dag(message.name, dag.letters, {letter: dag.function(letter) for letter in dag.letters})

    def register_dag(self, message: Any) -> None:
        """Register a `Dag` at each scheduler. A further one may have found it in the store."""
        self._dags[message.name] = message
        for scheduler in range(len(self.schedulers)):
            response = self.ask(_CREATE_DAG, message, scheduler)
            assert response.success or (scheduler and response.error == _DAG_ALREADY_EXISTS), response

    def delete(self, dag: Dag) -> None:
        assert self.ask(_DELETE_DAG, dag.name.encode()).success

    def submit(self, call: Any, scheduler: int = 0) -> str:
        """Send a `DagCall` or a `FunctionCall`, and return the key of its future."""
        is_dag = isinstance(call, messages().DagCall)
        response = self.ask(_CALL_DAG if is_dag else _CALL_FUNCTION, call, scheduler)
        assert response.success, response
        return str(response.response_id)

    def accepts(self, call: Any) -> bool:
        """Send a `DagCall`, and return whether the scheduler has taken it."""
        return bool(self.ask(_CALL_DAG, call).success)

    def single(self, steps: Steps, *inputs: object, **fields: Any) -> str:
        """Call a single function, and return the key of its future."""
        arguments = {"values": [dump(argument) for argument in ({"steps": steps}, *inputs)]}
        name = fields.pop("name", None) or self.function()
        return self.submit(messages().FunctionCall(name=name, arguments=arguments, **fields))

    def put_object(self, key: str, value: object) -> None:
        """Write a key as a client with the adapter does."""
        if isinstance(value, set):
            serialized = [dump(member).SerializeToString() for member in value]
            write = {"merges": [{"key": key, "members": serialized}]}
        else:
            write = {"changes": [{"key": key, "value": dump(value).SerializeToString()}]}
        ticket = uuid.uuid4().bytes
        if not self._is_done(0, ticket=ticket, write=write):
            until(lambda: self._is_done(0, ticket=ticket, follow={}), PATIENCE_S)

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

    def submit_directly(self, call: Any, scheduler: int = 0) -> None:
        """Send a call that asks for a direct response. Its acknowledgement comes only after that."""
        call.response_address = self.response_address
        if call.continuation.name:
            call.continuation.call.response_address = call.response_address
        self._direct_calls.append(self._send(_CALL_DAG, call, scheduler))

    def response(self) -> Any:
        """Wait for the next direct response."""
        until(lambda: self._checked(self.has_response(100)), PATIENCE_S)
        return load(self._responses.recv())

    def has_response(self, wait_ms: int = 0) -> bool:
        """Whether a direct response has arrived. Fail if a direct call has been refused."""
        for socket in [socket for socket in self._direct_calls if socket.poll(0)]:
            self._direct_calls.remove(socket)
            with socket:
                acknowledgement = messages().GenericResponse.FromString(socket.recv())
            assert acknowledgement.success, acknowledgement
        return bool(self._responses.poll(wait_ms))

    def ask(self, port: int, request: Any, scheduler: int = 0) -> Any:
        """Send a message or bytes to a port of a scheduler, and return its `GenericResponse`."""
        return messages().GenericResponse.FromString(self._exchange(port, request, scheduler))

    def _is_done(self, scheduler: int, **command: Any) -> bool:
        request = messages().Registration(command=command)
        reply = messages().CommandReply.FromString(self._exchange(_CREATE_FUNCTION, request, scheduler))
        assert reply.state in {_DONE, _PENDING}, reply
        return bool(reply.state == _DONE)

    def _exchange(self, port: int, request: Any, scheduler: int) -> bytes:
        with self._send(port, request, scheduler) as socket:
            until(lambda: self._checked(socket.poll(100)), PATIENCE_S)
            return socket.recv()

    def _send(self, port: int, request: Any, scheduler: int) -> zmq.Socket[bytes]:
        socket: zmq.Socket[bytes] = self.store.context.socket(zmq.REQ)
        socket.linger = 0
        socket.connect(f"tcp://{self.schedulers[scheduler]}:{port}")
        socket.send(request if isinstance(request, bytes) else request.SerializeToString())
        return socket

    def _checked(self, value: T) -> T:
        for log, process in list(self._processes.items()):
            assert process.poll() is None, f"{log.parent.name} has ended: {log.read_text()}"
        return value

    def _forget(self, pid: int) -> tuple[Path, subprocess.Popen[bytes]]:
        [log] = (log for log, process in self._processes.items() if process.pid == pid)
        return log, self._processes.pop(log)

    def _show_logs(self) -> None:
        """Print the logs, which pytest shows if a test has failed."""
        for log in sorted([*self.place.glob("*/log"), *self.place.glob("node*log")]):
            text = log.read_text(errors="replace")[-_LOG_CHARACTERS_SHOWN:]
            sys.stderr.write(f"--- {log.relative_to(self.place)}\n{text}")

    def _start_on_anna(self, machines: Machines, replicas: int, sidecars: Sequence[str]) -> None:
        ips = [ip for ip, _ in machines[:replicas]]
        self.replicas: list[Server] = []
        for ip in ips:
            members = ("--members", ",".join(ips), "--replication", str(len(ips)), "--gossip", "0.2")
            shared = {"more": members, "data": self.place / f"anna{ip}"} if len(ips) > 1 else {}
            self.replicas.append(Server(ip=ip, offset="0", routing_threads=4, **shared))
            self._cleanup.callback(self.replicas[-1].kill)
        self.nodes = Cluster(self._launch, self.server, machines, "--anna-lands-within", "1", *sidecars)

    def _launch(self, *arguments: str, **how: Any) -> Daemon:
        daemon = Daemon(self.place, arguments, self._variables.get(how["name"], {}), **how)
        self._cleanup.callback(daemon.kill)
        return daemon

    def _run(self, role: str, conf: Any, options: Sequence[str]) -> None:
        home = self.place / f"{role}{len(self._processes)}"
        home.mkdir()
        (home / "conf.yml").write_text(json.dumps(conf))
        self._spawn(home, self.installation.command(role, "conf.yml", *options))

    def _spawn(self, home: Path, command: Any) -> None:
        of_client = self.installation.path.split(os.pathsep)
        paths = [
            path for path in self.environment["PYTHONPATH"].split(os.pathsep) if path not in of_client
        ]
        environment = {**self.environment, "PYTHONPATH": os.pathsep.join(paths)}
        if _conf_in(home).get("executor", {}).get("thread_id") in self._gpus:
            environment["EXECUTOR_TYPE"] = "GPU"
        with (home / "log").open("ab") as log:
            process = subprocess.Popen(command, cwd=home, env=environment, stdout=log, stderr=log)
        self._processes[home / "log"] = process
        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.kill)


def _conf_in(home: Path) -> Any:
    return json.loads((home / "conf.yml").read_text())


def error_of(result: Any) -> str:
    """The text of Cloudburst's error tuple."""
    text, response = result
    assert not messages().GenericResponse.FromString(response).success
    assert text.startswith("ERROR: ")
    return str(text)


def members(cloudburst: Cloudburst, key: str) -> set[Any]:
    """The members of a set, as `get_object` finds them."""
    return set(map(load, cloudburst.store.elements(key)))


def runs(notes: Path) -> int:
    """How often a step has noted a run in this file."""
    return len(notes.read_text().splitlines()) if notes.exists() else 0


def gate(place: Path) -> Steps:
    """Steps that note a run in `arrived`, and then wait for the file `open`."""
    return [["note", str(place / "arrived")], ["wait for", str(place / "open")]]


@contextlib.contextmanager
def at_gate(place: Path, calls: int = 1) -> Iterator[None]:
    """Run the block while functions stand at their `gate`, and then let them go on."""
    try:
        until(lambda: runs(place / "arrived") >= calls, PATIENCE_S)
        yield
    finally:
        (place / "open").touch()


@contextlib.contextmanager
def running(
    installation: Installation,
    *options: str,
    of_sidecars: Sequence[str] = (),
    store: str = cloudburst_stores.DEFAULT,
    clients_use_anna: bool = False,
    **how: Any,
) -> Iterator[Cloudburst]:
    """Run Cloudburst with these options of aft's command."""
    with contextlib.ExitStack() as cleanup:
        cloudburst = Cloudburst(
            installation, cleanup, *of_sidecars, store=store, clients_use_anna=clients_use_anna
        )
        cloudburst.start(*options, **how)
        yield cloudburst
