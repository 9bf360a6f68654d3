"""Load balancers, while nodes join, die, drain and come back."""

from __future__ import annotations

import json
import re
import signal
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import aft
import grpc
import pytest
import zmq

from cluster import Cluster, at, on_this_machine
from daemon import Daemon, Served, until
from grpc_client import Grpc
from languages import count
from ports import free_offset
from redis_server import Redis

#: Seconds of silence after which a node gets no clients.
NODE_TIMEOUT = 1.0


class Balancer(Served):
    """A load balancer, with a client that asks it as clients of the original AFT do."""

    def __init__(self, log: Path, *options: str) -> None:
        ((name, _),) = on_this_machine(1)
        ip, _, offset = name.partition(":")
        self.endpoint = f"tcp://{ip}:{8000 + int(offset or 0)}"
        timeout = ("--node-timeout", str(NODE_TIMEOUT))
        super().__init__(log, ["lb", *at(name), "--http", "127.0.0.1:0", *timeout, *options])
        self.wait_until_ready()
        self.context = zmq.Context()
        self.socket = self.context.socket(zmq.REQ)
        self.socket.linger = 0
        self.socket.connect(self.endpoint)

    def ask(self, request: bytes = b"") -> str:
        """The address of a node, or an empty text."""
        self.socket.send(request)
        assert self.socket.poll(10_000), "no answer"
        return self.socket.recv().decode()

    def http(self, path: str, method: str = "GET", **headers: str) -> tuple[int, str]:
        match = re.search(r"http=(\S+)", self.ready)
        assert match
        request = urllib.request.Request(f"http://{match[1]}{path}", None, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=20) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as refused:
            return refused.code, refused.read().decode()

    def states(self) -> dict[str, str]:
        nodes = json.loads(self.http("/v1/nodes")[1])["nodes"]
        return {node["node"]: node["state"] for node in nodes}

    def live(self) -> set[str]:
        return {node for node, state in self.states().items() if state == "live"}

    def node_for(self, key: str) -> str:
        status, body = self.http(f"/v1/node?key={quote(key, safe='')}")
        assert status == 200, body
        return str(json.loads(body)["node"])

    def close(self) -> None:
        self.kill()
        self.context.destroy(linger=0)


@pytest.fixture
def balancer_of(place: Path) -> Iterator[Callable[..., Balancer]]:
    """Start another load balancer with the given options."""
    made: list[Balancer] = []

    def start(*options: str) -> Balancer:
        made.append(Balancer(place / f"balancer{len(made)}", *options))
        return made[-1]

    yield start
    for one in made:
        one.close()


def names(cluster: Cluster) -> list[str]:
    return [node.name for node in cluster]


def test_clients_get_live_nodes_only(cluster: Cluster, balancer_of: Callable[..., Balancer]) -> None:
    balancer = balancer_of("--peer", ",".join(names(cluster)))
    until(lambda: balancer.live() == set(names(cluster)))
    assert {balancer.ask(b"any request") for _ in range(100)} == set(names(cluster))

    killed = cluster[1]
    killed.daemon.kill()
    died = time.monotonic()
    last_named = died
    while (asked := time.monotonic()) < died + NODE_TIMEOUT + 0.5:
        if balancer.ask() == killed.name:
            last_named = asked
    assert last_named < died + NODE_TIMEOUT
    assert balancer.states()[killed.name] == "silent"

    killed.restart()
    until(lambda: balancer.ask() == killed.name)


def test_a_balancer_that_stood_still_names_no_dead_node(
    cluster: Cluster, balancer_of: Callable[..., Balancer]
) -> None:
    balancer = balancer_of("--peer", ",".join(names(cluster)))
    until(lambda: len(balancer.live()) == 3)
    balancer.process.send_signal(signal.SIGSTOP)
    for node in cluster:
        node.daemon.kill()
    died = time.monotonic()
    until(lambda: time.monotonic() > died + NODE_TIMEOUT)
    balancer.socket.send(b"")
    balancer.process.send_signal(signal.SIGCONT)
    assert balancer.socket.poll(10_000)
    assert balancer.socket.recv() == b""
    status, body = balancer.http("/v1/node")
    assert (status, json.loads(body)["status"]) == (503, 503)
    assert not balancer.readiness()["ready"]


def test_all_balancers_agree_on_keys_and_drained_nodes(
    cluster: Cluster, balancer_of: Callable[..., Balancer]
) -> None:
    """The second balancer gets the members in another order, and an operator never speaks to it."""
    first = balancer_of("--peer", ",".join(names(cluster)))
    second = balancer_of("--peer", ",".join(reversed(names(cluster))))
    until(lambda: len(first.live()) == len(second.live()) == 3)
    keys = [f"cart/{number} ä&=" for number in range(60)]
    before = {key: first.node_for(key) for key in keys}
    assert before == {key: second.node_for(key) for key in keys}
    assert set(before.values()) == set(names(cluster))

    drained = names(cluster)[2]
    assert first.http(f"/v1/nodes/{drained}/drain", "PUT") == (204, "")
    assert first.states()[drained] == "drained"
    until(lambda: second.states()[drained] == "drained")
    for one in (first, second):
        assert drained not in {one.ask() for _ in range(50)}
        after = {key: one.node_for(key) for key in keys}
        assert drained not in after.values()
        assert all(after[key] == node for key, node in before.items() if node != drained)

    assert second.http(f"/v1/nodes/{drained}/drain", "DELETE") == (204, "")
    until(lambda: {key: first.node_for(key) for key in keys} == before)


def test_bad_requests_over_http(cluster: Cluster, balancer_of: Callable[..., Balancer]) -> None:
    balancer = balancer_of("--peer", ",".join(names(cluster)))

    def refused(path: str, method: str) -> tuple[int, Any]:
        status, body = balancer.http(path, method)
        return status, json.loads(body)["detail"]

    status, why = refused("/v1/nodes/somewhere/drain", "PUT")
    assert status == 400
    assert "somewhere" in why
    status, why = refused("/v1/nodes/10.9.9.9/drain", "PUT")
    assert status == 404
    assert "10.9.9.9" in why
    assert balancer.http("/v1/nodes?format=xml")[0] == 400
    assert balancer.http("/v1/node", "POST")[0] == 405


def test_nodes_join_through_a_manager(
    launch: Callable[..., Any], place: Path, server: Any, balancer_of: Callable[..., Balancer]
) -> None:
    (manager_name, _), *machines = on_this_machine(3)
    manager = Served(place / "managerlog", ["manager", *at(manager_name)]).wait_until_ready()
    try:
        balancer = balancer_of("--manager", manager_name)
        assert balancer.ask() == ""
        shared = (
            "--storage",
            "anna",
            "--anna-isolation=false",
            "--anna-routing",
            server.routing,
            "--manager",
            manager_name,
        )
        assert balancer.http("/v1/nodes?format=target")[0] == 503
        joined: set[str] = set()
        for name, _ in machines:
            launch(*shared, *at(name), "--grpc", "127.0.0.1:0", name=f"node{name}").wait_until_ready()
            joined.add(name)
            until(lambda: balancer.live() == joined)
        target = balancer.http("/v1/nodes?format=target")[1]
        assert target.startswith("ipv4:")
        assert len(target.split(",")) == len(joined)
        with grpc.insecure_channel(target) as channel:
            grpc.channel_ready_future(channel).result(timeout=20)
    finally:
        manager.kill()


def test_grpc_js_takes_the_list_of_nodes_as_its_target(
    launch: Callable[..., Any], place: Path, balancer_of: Callable[..., Balancer]
) -> None:
    redis = Redis(place).start()
    try:
        machines = [name for name, _ in on_this_machine(2)]
        peers = ("--peer", ",".join(machines))
        shared = ("--storage=redis", f"--redis-url={redis.url}", "--grpc=127.0.0.1:0", *peers)
        nodes = [launch(*shared, *at(name), name=f"node{name}") for name in machines]
        by_address = {
            node.wait_until_ready().url("grpc").removeprefix("grpc://"): node for node in nodes
        }
        balancer = balancer_of(*peers)

        def with_both_nodes() -> str:
            status, text = balancer.http("/v1/nodes?format=target")
            return text.strip() if status == 200 and "," in text else ""

        target = until(with_both_nodes, 60)
        first, second = (by_address[one] for one in target.removeprefix("ipv4:").split(","))
        assert count("node", target, "event-1") == "visits: 1"
        # The list is old now. The library goes on to the next address.
        first.kill()
        assert count("node", target, "event-1") == "counted before"
        with aft.Client(second.ipc, deadline=60) as local:
            until(lambda: local.get("visits") == b"1", 60)
    finally:
        redis.kill()


def test_a_node_without_its_store_gets_no_clients(
    place: Path,
    start: Callable[..., Daemon],
    balancer_of: Callable[..., Balancer],
    request: pytest.FixtureRequest,
) -> None:
    store, offset = Redis(place).start(), free_offset()
    request.addfinalizer(store.kill)
    options = ("--port-offset", offset, "--peer=127.255.0.1", "--grpc=127.0.0.1:0")
    node = start("--storage=redis", "--redis-url", store.url, *options)
    balancer = balancer_of("--peer", f"localhost:{offset}")
    with Grpc(node.ready.split("grpc=")[1].split()[0]) as client:

        def seen() -> tuple[list[str], int, bool]:
            is_serving = client.call("grpc.health.v1.Health", "Check").status == 1
            return list(balancer.states().values()), balancer.http("/v1/node")[0], is_serving

        until(lambda: seen() == (["live"], 200, True), 60)
        store.kill()
        until(lambda: seen() == (["unready"], 503, False), 60)
        store.start()
        until(lambda: seen() == (["live"], 200, True), 60)


def test_web_pages_cannot_use_a_balancer_on_loopback(balancer_of: Callable[..., Balancer]) -> None:
    balancer = balancer_of("--peer=127.255.0.1")
    for path, method in (("/v1/nodes", "GET"), ("/v1/nodes/127.255.0.1/drain", "PUT")):
        assert balancer.http(path, method, Host="site.example")[0] == 403
    assert balancer.http("/v1/nodes", Host="localhost")[0] == 200
    assert json.loads(balancer.http("/v2")[1])["status"] == 404
