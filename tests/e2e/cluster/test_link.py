"""The cluster key: its file, the one port, and whom a daemon refuses."""

from __future__ import annotations

import json
import socket
import ssl
import struct
import subprocess
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import aft
import pytest

from anna import Server, ours
from cluster import at, on_this_machine
from daemon import Daemon, Served, run, until
from manifests import documented_ports

pytestmark = ours
LINK_PORT = 7778
WAIT_S = 60


def keys(*arguments: str | Path) -> str:
    ended = run("keys", *map(str, arguments))
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


@pytest.fixture
def key(place: Path) -> Path:
    keys("new", place / "cluster.pem")
    return place / "cluster.pem"


@pytest.fixture
def names() -> list[str]:
    return [name for name, _ in on_this_machine(4)]


@pytest.fixture
def node(launch: Callable[..., Daemon], server: Server) -> Callable[..., Daemon]:
    store = ("--storage", "anna", "--anna-isolation=false", "--anna-routing", server.routing)
    return lambda name, *options: launch(*store, *at(name), *map(str, options), name=name)


@pytest.fixture
def other(place: Path) -> Iterator[Callable[..., Served]]:
    """Start a manager or a load balancer."""
    started: list[Served] = []

    def other(role: str, name: str, *options: str | Path) -> Served:
        started.append(Served(place / f"{role}.log", [role, *at(name), *map(str, options)]))
        return started[-1].wait_until_ready()

    yield other
    for one in started:
        one.kill()


def is_open(ip: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((ip, port)) == 0


def refusals(daemon: Served) -> list[str]:
    return [line for line in daemon.logged().splitlines() if "link.refused" in line]


def test_all_daemons_work_together_on_one_port(
    node: Callable[..., Daemon], other: Callable[..., Served], key: Path, names: list[str]
) -> None:
    manager = other("manager", names[0], "--cluster-key", key)
    options = ("--manager", names[0], "--cluster-key", key)
    first, second = (node(name, *options) for name in names[1:3])
    balancer = other("lb", names[3], *options, "--http", "127.0.0.1:0")
    nodes = [first.wait_until_ready(), second.wait_until_ready()]
    until(lambda: all(one.status()["node"]["members_live"] == 1 for one in nodes), WAIT_S)

    def states() -> list[str]:
        with urllib.request.urlopen(f"{balancer.url('http')}/v1/nodes", timeout=WAIT_S) as answer:
            return [one["state"] for one in json.load(answer)["nodes"]]

    until(lambda: states() == ["live", "live"], WAIT_S)
    large = bytes(range(251)) * 4_000
    with aft.Client(first.ipc) as here, aft.Client(second.ipc) as there:

        def dag(name: str) -> None:
            with here.step(id=name, name="source") as source:
                source.put("large", large)
            with there.step(source.token, name="last") as sink:
                assert sink.get("large") == large
                sink.commit()

        there.run_dag(dag)
        until(lambda: here.get("large") == large)
    until(lambda: manager.status()["cluster"]["gossip_commits"])
    for role, name in zip(("manager", "sidecar", "sidecar", "lb"), names, strict=True):
        ports = documented_ports(role, plain=True) | {LINK_PORT}
        assert [port for port in ports if is_open(name, port)] == ([] if role == "lb" else [LINK_PORT])
    for one in (manager, first, second, balancer):
        assert (one.counter("aft_plain_peer"), refusals(one)) == (0, [])


@pytest.mark.parametrize(
    ("fault", "says"),
    [("wrong", "different cluster keys"), ("expired", "has expired"), ("missing", "has no ")],
)
def test_a_node_without_the_right_key_is_refused_once_on_each_side(
    node: Callable[..., Daemon], place: Path, key: Path, names: list[str], fault: str, says: str
) -> None:
    bad = place / "bad.pem"
    run("keys", "new", str(bad), "--valid-for", "1s" if fault == "expired" else "1y")
    if fault == "expired":
        # Each side accepts the authority of the other, so only the date is at fault.
        run("keys", "add", str(bad))
        key.write_bytes(bad.read_bytes())
        keys("use", key)
        until(lambda: "has expired" in run("keys", "show", str(bad)).stderr)
    peers = ("--peer", ",".join(names[:2]), "--gossip-interval", "10ms")
    member = node(names[0], *peers, "--cluster-key", key)
    stranger = node(names[1], *peers, *(() if fault == "missing" else ("--cluster-key", bad)))
    until(lambda: refusals(member) and refusals(stranger), WAIT_S)
    member.wait_until_ready()
    if fault != "missing":
        until(lambda: member.counter("aft_link_refused_total") >= 6, WAIT_S)
    for daemon, peer in ((member, names[1]), (stranger, names[0])):
        (line,) = refusals(daemon)
        assert says in line
        assert peer in line
    assert member.status()["sockets"]["peers"]["messages_received"] == 0
    assert stranger.wait_until_ready().status()["sockets"]["peers"]["messages_received"] == 0


@pytest.mark.own_network
@pytest.mark.parametrize(
    "command",
    [
        "sidecar --ip 192.0.2.1 --peer 127.0.0.2",
        "sidecar --ip 192.0.2.1 --dns localhost",
        "sidecar --peer 127.0.0.2,192.0.2.1",
        "sidecar --manager 192.0.2.1",
        "sidecar --manager 192.0.2.1 --check-config",
        "manager --ip 192.0.2.1",
        "lb --ip 192.0.2.1 --peer 127.0.0.2",
        "lb --manager 192.0.2.1",
    ],
)
def test_a_daemon_without_a_key_refuses_addresses_beyond_loopback(command: str, place: Path) -> None:
    store = ("--storage=redis", f"--ipc-dir={place / 'ipc'}") if "sidecar" in command else ()
    ended = run(*command.split(), *store, "--admin=127.0.0.1:0")
    assert ended.returncode == 64, ended.stderr
    for says in ("192.0.2.1 is not a loopback address", "--cluster-key", "--plain-peers"):
        assert says in ended.stderr


@pytest.mark.own_network
def test_a_name_that_resolves_beyond_loopback_gets_no_messages_without_a_key(
    other: Callable[..., Served], names: list[str]
) -> None:
    # An address resolves to itself.
    other("lb", names[0], "--dns", "192.0.2.1").wait_for_log("peer.needs_key")


def test_the_authority_of_clients_does_not_count(
    node: Callable[..., Daemon], certificates: Path, key: Path, names: list[str]
) -> None:
    tls = ("--tls-cert", certificates / "server.pem", "--tls-key", certificates / "server.key")
    clients = ("--grpc", "127.0.0.1:0", *tls, "--tls-client-ca", certificates / "authority.pem")
    daemon = node(names[0], "--peer", names[0], "--cluster-key", key, *clients).wait_until_ready()

    def first_frame(certificate: Path, private_key: Path) -> bytes:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.load_cert_chain(certificate, private_key)
        with context.wrap_socket(socket.create_connection((names[0], LINK_PORT), WAIT_S)) as stream:
            return stream.recv(5)

    with pytest.raises(ssl.SSLError, match="UNKNOWN_CA"):
        first_frame(certificates / "client.pem", certificates / "client.key")
    daemon.wait_for_log("different cluster keys")
    own = certificates / "own.pem"
    own.write_text(key.read_text().split("-----END CERTIFICATE-----\n", 1)[1])
    assert first_frame(own, own) == struct.pack(">IB", 0, 0xF0)


def test_a_damaged_file_leaves_the_key_in_use(
    node: Callable[..., Daemon], key: Path, names: list[str]
) -> None:
    daemon = node(names[0], "--peer", names[0], "--cluster-key", key).wait_until_ready()
    label = keys("show", key).split()[0].replace("=", '="')
    key.write_text(key.read_text()[:700])
    daemon.wait_for_log("the old content stays in use")
    assert label in daemon.admin("/metrics")
    refused = node(names[1], "--peer", names[0], "--cluster-key", key)
    assert refused.process.wait(WAIT_S) == 1
    assert f"--cluster-key: {key}: this is no cluster key" in refused.logged()
    checked = run("sidecar", "--check-config", "--storage", "memory", "--cluster-key", str(key))
    assert checked.returncode != 0
    assert "this is no cluster key" in checked.stdout + checked.stderr


def test_a_key_that_all_users_may_read_is_refused(
    other: Callable[..., Served], key: Path, names: list[str]
) -> None:
    before = key.read_bytes()
    key.chmod(0o644)
    manager = ("manager", *at(names[0]), "--admin=127.0.0.1:0", "--cluster-key")
    check = ("sidecar", "--check-config", "--storage=memory", "--cluster-key")
    for command in (manager, check, ("keys", "add")):
        ended = run(*command, str(key))
        assert ended.returncode != 0
        assert f"chmod o-rw {key}" in ended.stderr
    assert key.read_bytes() == before
    # Kubernetes mounts a secret as a link to a file that the pod's group may read.
    key.chmod(0o440)
    mounted = key.with_name("mounted.pem")
    mounted.symlink_to(key)
    assert other("manager", names[0], "--cluster-key", mounted).is_alive()


def test_a_key_file_is_private_and_never_overwritten(key: Path) -> None:
    before = key.read_bytes()
    assert key.stat().st_mode & 0o777 == 0o600
    for command, says in (("new", "exists"), ("use", "aft keys add"), ("retire", "aft keys add")):
        ended = run("keys", command, str(key))
        assert (ended.returncode, key.read_bytes()) == (1, before)
        assert says in ended.stderr
    assert keys("new", "--if-missing", key) == keys("show", key)
    assert key.read_bytes() == before
    subprocess.run(["openssl", "x509", "-noout", "-checkend", "86400", "-in", key], check=True)


def test_a_rotation_keeps_the_permissions_and_a_link_to_the_file(key: Path) -> None:
    key.chmod(0o640)
    link = key.with_name("link.pem")
    link.symlink_to(key)
    shown = [keys(step, link).split()[0].removeprefix("keys=") for step in ("add", "use", "retire")]
    old, new = shown[0].split(",")
    assert shown[1:] == [f"{new},{old}", new]
    assert (link.is_symlink(), key.stat().st_mode & 0o777) == (True, 0o640)
    assert sorted(path.name for path in key.parent.iterdir()) == ["cluster.pem", "link.pem"]
