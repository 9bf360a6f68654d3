"""The containers of the manifests and of the Compose file, run as processes without an engine.

Each container gets a loopback address of its own, so the daemons use the very ports that the files name.
"""

from __future__ import annotations

import json
import os
import random
import shutil
import subprocess
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from containers import WAIT_S, Container
from daemon import BINARY, run, until
from manifests import (
    TREE,
    compose_file,
    compose_services,
    documented_ports,
    environment_of,
    executors,
    named,
    parse,
    pod_of,
    program,
    rendered,
)
from redis_server import Redis
from tls import certificate


@pytest.fixture
def contain(place: Path) -> Iterator[Callable[..., Container]]:
    started: list[Container] = []

    def contain(command: list[str], given: dict[str, str], user: tuple[str, ...] = ()) -> Container:
        started.append(Container(place, command, given, user))
        return started[-1]

    yield contain
    for container in started:
        container.process.kill()
        container.process.wait()


@pytest.fixture
def redis(place: Path) -> Iterator[Redis]:
    program("redis-server")
    server = Redis(place).start()
    yield server
    server.kill()


@pytest.fixture
def subnet() -> str:
    return f"127.{random.randrange(1, 255)}.{random.randrange(256)}"


def live_nodes(balancer: Container) -> set[str]:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{balancer.given['AFT_HTTP']}/v1/nodes", timeout=WAIT_S) as answer:
        return {node["node"] for node in json.load(answer)["nodes"] if node["state"] == "live"}


def await_sharing(writer: Container, reader: Container) -> None:
    writer.await_success("aft", "put", "greeting", "hello")
    reader.await_success("aft", "get", "greeting")

    def peers() -> int:
        status = reader.execute("aft", "health", "--status").stdout
        return int(json.loads(status)["node"]["members_live"]) if status else 0

    until(peers, WAIT_S)


@pytest.mark.parametrize("is_moving", [False, True], ids=["with the key", "moving to the key"])
def test_the_pods_form_a_cluster(
    contain: Callable[..., Container], redis: Redis, subnet: str, place: Path, is_moving: bool
) -> None:
    objects = rendered("overlays/redis") + parse((TREE / "clients.yaml").read_text())
    objects += parse((TREE / "plain-peers.yaml").read_text()) if is_moving else []
    assert run("keys", "new", str(place / "cluster.pem")).returncode == 0
    for path, name in zip(certificate(place), ("tls.crt", "tls.key"), strict=True):
        path.rename(place / name)
    (place / "tokens.toml").write_text(
        '[[token]]\nname = "test"\ntoken = "a token for this test only"\n'
    )
    specifications = [
        pod_of(named(objects, "Deployment", "aft-manager"))["containers"][0],
        pod_of(named(objects, "DaemonSet", "aft-sidecar"))["containers"][0],
        pod_of(executors("in-pod"))["initContainers"][0],
        pod_of(named(objects, "Deployment", "aft-lb"))["containers"][0],
    ]
    containers = []
    for host, specification in enumerate(specifications, 1):
        secret = {"AFT_REDIS_URL": redis.url}
        given = environment_of(specification, objects, secret, f"{subnet}.{host}", f"{subnet}.1")
        if "AFT_DNS" in given:
            assert named(objects, "Service", given["AFT_DNS"])["spec"]["clusterIP"] == "None"
            # This machine has no name with several addresses. An address resolves to itself.
            given["AFT_DNS"] = f"{subnet}.2"
        for mount in specification.get("volumeMounts", []):
            given = {name: text.replace(mount["mountPath"], str(place)) for name, text in given.items()}
        containers.append(contain(specification["args"], given))
    for container, specification in zip(containers, specifications, strict=True):
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            if probe in specification:
                container.await_success(*specification[probe]["exec"]["command"])
        plain = documented_ports(container.role, plain=True) if is_moving else set()
        container.await_ports(documented_ports(container.role) | plain)
    _, on_node, in_pod, balancer = containers
    await_sharing(in_pod, on_node)
    until(lambda: live_nodes(balancer) == {on_node.ip}, WAIT_S)


def test_the_services_of_the_compose_file_form_a_cluster(
    contain: Callable[..., Container], redis: Redis, subnet: str, place: Path
) -> None:
    containers, key = {}, compose_file()["services"]["key"]
    (volume,) = key["volumes"]
    mount = volume.split(":")[1]
    # The second run is that of the next `docker compose up`.
    for _ in range(2):
        assert run(*(word.replace(mount, str(place)) for word in key["command"])).returncode == 0
    for name, service in compose_services().items():
        assert service["environment"]["AFT_IP"] == service["networks"]["default"]["ipv4_address"]
        given = {"AFT_ADMIN": "0.0.0.0:9464"}  # As in the image.
        for variable, value in service["environment"].items():
            given[variable] = value.replace("172.28.0", subnet).replace("redis://redis:6379", redis.url)
        assert f"{volume}:ro" in service["volumes"]
        given["AFT_CLUSTER_KEY"] = given["AFT_CLUSTER_KEY"].replace(mount, str(place))
        containers[name] = contain(service["command"], given)
    for name, container in containers.items():
        container.await_success("aft", "health")
        # The nodes of the Compose file do not serve gRPC.
        container.await_ports(documented_ports(container.role) - {7654})
        published = compose_services()[name].get("ports", [])
        assert {int(port.rsplit(":", 1)[1]) for port in published} <= documented_ports(container.role)
    await_sharing(containers["node1"], containers["node2"])
    until(lambda: len(live_nodes(containers["lb"])) == 3, WAIT_S)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as other users")
def test_only_the_group_of_the_sidecar_can_use_the_host_path(
    contain: Callable[..., Container], subnet: str, place: Path
) -> None:
    setpriv, requests = program("setpriv"), place / "requests"
    place.chmod(0o755)
    requests.mkdir(0o755)
    shutil.copy(BINARY, place / "aft")
    pod = pod_of(named(rendered("base"), "DaemonSet", "aft-sidecar"))
    user, group = pod["securityContext"]["runAsUser"], pod["securityContext"]["runAsGroup"]
    (init,) = pod["initContainers"]
    kept = ",".join(f"+{name.lower()}" for name in init["securityContext"]["capabilities"]["add"])
    as_init = [setpriv, f"--regid={group}", "--clear-groups", f"--bounding-set=-all,{kept}"]
    # The second run is that of the node's next pod.
    for _ in range(2):
        subprocess.run([*as_init, *init["command"][:-1], requests], check=True)
    assert requests.stat().st_mode & 0o7777 == 0o2770
    given = {"AFT_IP": f"{subnet}.1", "AFT_ADMIN": "0.0.0.0:9464", "AFT_IPC_DIR": str(requests)}
    as_sidecar = (setpriv, f"--reuid={user}", f"--regid={group}", "--clear-groups")
    contain(["sidecar", "--storage", "memory"], given, as_sidecar).await_success("aft", "health")

    def put(groups: str) -> subprocess.CompletedProcess[str]:
        command = [setpriv, "--reuid=1000", "--regid=1000", groups, str(place / "aft"), "put", "k", "v"]
        command += ["--ipc-dir", str(requests)]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    (granted,) = pod_of(executors("on-node"))["securityContext"]["supplementalGroups"]
    assert put(f"--groups={granted}").returncode == 0
    assert "Permission denied" in put("--clear-groups").stderr
