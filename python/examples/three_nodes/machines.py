"""Anna and three nodes, each on a loopback address of its own."""

import contextlib
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import zmq
from zeromq_stores import Failed

AFT = os.environ.get("AFT_BIN") or "aft"
#: Moves all ports away from those that other programs like, such as 9000.
PORT_OFFSET = 21000
PATIENCE_S = 120


@dataclass
class Machine:
    ip: str
    place: Path
    processes: list[subprocess.Popen[bytes]] = field(default_factory=list)
    is_alive: bool = True

    @property
    def address(self) -> str:
        return f"{self.ip}:{PORT_OFFSET}"

    def start(self, *command: str) -> None:
        self.place.mkdir(exist_ok=True)
        # An option in the user's shell, such as AFT_HTTP, cannot suit all nodes.
        environment = {name: text for name, text in os.environ.items() if not name.startswith("AFT_")}
        with (self.place / "log").open("ab") as log:
            self.processes.append(
                subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, env=environment)
            )

    def start_aft(self, *arguments: str) -> None:
        self.start(AFT, *arguments, "--ip", self.ip, "--port-offset", str(PORT_OFFSET))

    def wait_until_ready(self) -> None:
        output = self.processes[-1].stdout
        if output is None or not output.readline().startswith(b"ready"):
            raise SystemExit(f"a process did not start:\n{(self.place / 'log').read_text()}")

    def kill(self) -> None:
        self.is_alive = False
        while self.processes:
            with self.processes.pop() as process:
                process.kill()

    def run(self, **trigger: Any) -> Any:
        """Let the executor run a function, and return its answer."""
        until = time.monotonic() + PATIENCE_S
        context: Any = zmq.Context.instance()
        with context.socket(zmq.REQ) as socket:
            socket.linger = 0
            socket.connect(f"ipc://{self.place}/triggers")
            socket.send_json(trigger)
            while not socket.poll(50):
                if not self.is_alive or time.monotonic() > until:
                    raise Failed(f"the node {self.ip} does not answer")
            answer: Any = socket.recv_json()
        if "error" in answer:
            raise Failed(answer["error"])
        return answer


@contextlib.contextmanager
def three_nodes(with_aft: bool) -> Iterator[list[Machine]]:
    """Start an empty Anna, and on each node an executor, with or without a sidecar."""
    with contextlib.ExitStack() as cleanup:
        # The path of a socket must be short.
        place = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="aft-", dir="/tmp")))
        network = f"127.{random.randrange(1, 255)}.{random.randrange(255)}"
        anna, *nodes = (Machine(f"{network}.{host}", place / str(host)) for host in (9, 1, 2, 3))
        for machine in (anna, *nodes):
            cleanup.callback(machine.kill)
        anna.start_aft("anna-server")
        anna.wait_until_ready()
        routing = f"{anna.ip}:{6450 + PORT_OFFSET}"
        if with_aft:
            start_sidecars(nodes, routing)
        executor = str(Path(__file__).with_name("executor.py"))
        for node in nodes:
            node.start(
                sys.executable,
                executor,
                str(node.place),
                node.ip,
                f"tcp://{routing}",
                "aft" if with_aft else "",
            )
        for node in nodes:
            node.wait_until_ready()
        yield nodes


def start_sidecars(nodes: list[Machine], routing: str) -> None:
    store = "--storage", "anna", "--anna-routing", routing, "--anna-isolation"
    peers = "--peer", ",".join(node.address for node in nodes)
    for node in nodes:
        node.start_aft(
            "sidecar", *store, *peers, "--ipc-dir", str(node.place / "ipc"), "--admin", f"{node.ip}:0"
        )
    for node in nodes:
        node.wait_until_ready()
