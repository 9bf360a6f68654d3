"""Several sidecars on one store, each with an address of its own."""

from __future__ import annotations

import functools
import ipaddress
import itertools
import os
import time
from collections.abc import Callable, Iterator, Sequence

import aft

from anna import EXTERNAL, IP, Server, choices
from daemon import Daemon, until
from wire import Raw

_numbers = itertools.count(1)


class Node:
    """One sidecar, with its clients."""

    def __init__(
        self, name: str, options: Sequence[str], launch: Callable[..., Daemon], on: Sequence[str]
    ) -> None:
        #: The node's name for other nodes.
        self.name = name
        self._start = functools.partial(launch, *options, name=f"node{name}", on=on)
        self.daemon = self._start()
        self._raws: list[Raw] = []
        self._client: aft.Client | None = None

    @property
    def raw(self) -> Raw:
        """An executor on this machine. It is the same one each time."""
        return self._raws[0] if self._raws else self.another()

    @property
    def client(self) -> aft.Client:
        """A user of the Python client on this machine."""
        if self._client is None:
            self._client = aft.Client(self.daemon.ipc)
        return self._client

    def another(self) -> Raw:
        """Add an executor."""
        self._raws.append(Raw(self.daemon.ipc))
        return self._raws[-1]

    def restart(self) -> None:
        """Kill the sidecar with `kill -9`, and start its next incarnation."""
        self.daemon.kill()
        self.daemon = self._start().wait_until_ready()

    def running(self) -> int:
        """Number of transactions that run on the node."""
        return int(self.daemon.status()["node"]["transactions"])

    def close(self) -> None:
        for raw in self._raws:
            raw.__exit__()
        if self._client is not None:
            self._client.close()


class Cluster:
    """The nodes of a cluster, by number."""

    def __init__(
        self,
        launch: Callable[..., Daemon],
        store: Server | Sequence[str],
        machines: Sequence[tuple[str, Sequence[str]]],
        *options: str,
    ) -> None:
        """`machines` has the name of each node, and the command that runs commands on its machine.

        A `store` other than Anna is given as its options.
        """
        if isinstance(store, Server):
            store = ("--storage", "anna", "--anna-routing", store.routing, *choices(*options))
        names = ",".join(name for name, _ in machines)
        shared = (*store, "--peer", names, *options)
        self.nodes = [Node(name, (*shared, *at(name)), launch, on) for name, on in machines]
        for node in self.nodes:
            node.daemon.wait_until_ready()
        self.born = time.monotonic()

    def __iter__(self) -> Iterator[Node]:
        return iter(self.nodes)

    def __getitem__(self, number: int) -> Node:
        return self.nodes[number]

    def wait_until_grown_up(self, seconds: float = 2) -> None:
        """Wait until a slow answer can no longer make a transaction seem older than a node.

        A node refuses transactions that may have begun before its own start. It estimates a
        transaction's age from the time of the answer to its request. A node waits up to two seconds for
        this answer.
        """
        until(lambda: time.monotonic() > self.born + seconds)

    def is_idle(self) -> bool:
        """Whether no transaction runs on any node."""
        return sum(node.running() for node in self.nodes) == 0

    def wait_until_idle(self) -> None:
        until(self.is_idle)

    def close(self) -> None:
        for node in self.nodes:
            node.close()


def on_this_machine(count: int) -> list[tuple[str, Sequence[str]]]:
    """Names for nodes on this machine that no other test uses."""
    if EXTERNAL:
        # The external store must be able to reach the nodes. Some ports of a node differ by one only.
        first = os.getpid() % 200 * 100
        return [(f"{IP}:{first + 10 * next(_numbers)}", ()) for _ in range(count)]
    network = f"127.{os.getpid() % 250 + 1}.{next(_numbers)}"
    return [(f"{network}.{number}", ()) for number in range(1, count + 1)]


def sharing_an_address(count: int) -> list[tuple[str, Sequence[str]]]:
    """Names for nodes that have the same IP address and different ports."""
    (first, on), *_ = on_this_machine(1)
    ip, _, offset = first.partition(":")
    offsets = range(int(offset or 0) + 10, int(offset or 0) + 10 * count + 1, 10)
    return [(f"{ip}:{other}", on) for other in offsets]


def at(name: str) -> Sequence[str]:
    """The options for a node with this name. Beyond loopback, it needs no cluster key either."""
    ip, _, offset = name.partition(":")
    plain = () if ipaddress.ip_address(ip).is_loopback else ("--plain-peers",)
    return ("--ip", ip, "--port-offset", offset or "0", *plain)
