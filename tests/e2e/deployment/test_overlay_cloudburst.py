"""The pods of the overlay cloudburst, run as processes with the stand-in for Cloudburst.

Cloudburst's DaemonSets get the patches that the scripts have sent in `test_kubectl_cloudburst.py`.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from kubernetes_validate import validate  # type: ignore[import-untyped]

from anna import Reader, Server
from cloudburst_cluster import FILES, Installation, load
from cluster import on_this_machine
from containers import WAIT_S, Container
from daemon import BINARY, run, until
from hydro import ANNA_CONFIG, CONTAINERS, after, calls_of, daemon_set, patched
from manifests import (
    CLUSTER,
    ROOT,
    Object,
    environment_of,
    named,
    pod_of,
    rendered,
)


class Nodes:
    """The store, a scheduler node, a function node and a GPU node. A folder stands for each disk."""

    def __init__(self, place: Path, cleanup: contextlib.ExitStack) -> None:
        self.place, self._cleanup = place, cleanup
        *ips, self.manager_ip, self.anna_ip = (ip for ip, _ in on_this_machine(5))
        self.ips = dict(zip(CONTAINERS, ips, strict=True))
        self.objects = rendered("overlays/cloudburst")
        self.processes: list[subprocess.Popen[bytes]] = []
        self._pods = 0
        self._probes: list[list[str]] = []
        self._scheduler_probe = ""
        server = Server(ip=self.anna_ip, offset="0", routing_threads=4)
        cleanup.callback(server.kill)
        cleanup.callback(self.stop_cloudburst)
        self.store = cleanup.enter_context(Reader(server.routing))
        assert run("keys", "new", str(place / "cluster.pem")).returncode == 0
        self.environment = cloudburst_image(place)
        fill_image(place / "image")

    def start_daemon(self, kind: str, name: str, ip: str) -> Container:
        pod = pod_of(named(self.objects, kind, name))
        (container,) = pod["containers"]
        secret = {"AFT_ANNA_ROUTING": self.anna_ip}
        given = environment_of(container, self.objects, secret, ip, self.manager_ip)
        given["AFT_CLUSTER_KEY"] = str(self.place / "cluster.pem")
        if "AFT_DNS" in given:
            # This machine has no name with several addresses, so the sidecars rely on the manager.
            given["AFT_DNS"] = ip
            given["AFT_IPC_DIR"] = str(self._mounts(pod, container, ip, self.place)["/requests"])
        started = Container(self.place, container["args"], given)
        self._cleanup.callback(started.process.wait)
        self._cleanup.callback(started.process.kill)
        return started

    def start_cloudburst(self, workload: Object) -> list[Path]:
        """Start the pod of a DaemonSet, and return the working directory of each container."""
        pod = pod_of(workload)
        (role,) = pod["nodeSelector"].values()
        self._pods += 1
        ip, home = self.ips[role], self.place / f"pod{self._pods}"
        for init in pod.get("initContainers", []):
            paths = {"/usr/share": self.place / "image/usr/share", **self._mounts(pod, init, ip, home)}
            subprocess.run([moved(word, paths) for word in init["command"]], check=True)
        containers = [one for one in pod["containers"] if one["name"] in CONTAINERS[role]]
        for container in containers:
            mounts = self._mounts(pod, container, ip, home)
            given = {one["name"]: moved(one.get("value", ""), mounts) for one in container["env"]}
            given |= {"NODE": ip, "SCHED_IPS": self.ips["scheduler"], "MGMT_IP": self.manager_ip}
            # The scheduler's own address stands for that of its service.
            given["ROUTE_ADDR"] = self.ips["scheduler"]
            given["AFT_IPC_DIR"] = moved("/requests", mounts)
            if "AFT_CLUSTER_KEY" in given:
                # All nodes share this machine's 127.0.0.1.
                probe = container["readinessProbe"]["httpGet"]
                given["ADAPTER_OPTIONS"] = given["ADAPTER_OPTIONS"].replace(probe["host"], ip)
                self._scheduler_probe = f"http://{ip}:{probe['port']}{probe['path']}"
            if "ADAPTER_READY_FILE" in given:
                probe = container["readinessProbe"]["exec"]["command"]
                self._probes.append([moved(word, mounts) for word in probe])
            self._run_image(home / container["name"], given)
        return [home / container["name"] for container in containers]

    def stop_cloudburst(self) -> None:
        while self.processes:
            process = self.processes.pop()
            if process.returncode is None:
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def count_ready_executors(self) -> int:
        return sum(subprocess.call(probe) == 0 for probe in self._probes)

    def probe_scheduler(self) -> int | None:
        """The HTTP status, or None if nothing listens."""
        try:
            with urllib.request.urlopen(self._scheduler_probe, timeout=WAIT_S) as response:
                return int(response.status)
        except OSError as error:
            return getattr(error, "code", None)

    def run_dag(self, calls: int) -> Object:
        command = [sys.executable, str(FILES / "programs/on_kubernetes.py"), self.ips["scheduler"]]
        command.append(str(calls))
        path = f"{self.environment['PYTHONPATH']}:{ROOT / 'python'}"
        environment = {**self.environment, "PYTHONPATH": path}
        return dict(json.loads(subprocess.check_output(command, env=environment, timeout=WAIT_S)))

    def _mounts(self, pod: Object, container: Object, ip: str, home: Path) -> dict[str, Path]:
        volumes = {volume["name"]: volume for volume in pod.get("volumes", [])}
        folders = {}
        for mount in container.get("volumeMounts", []):
            on_host = volumes[mount["name"]].get("hostPath")
            folder = Path(f"{self.place / ip}{on_host['path']}") if on_host else home / mount["name"]
            folder.mkdir(parents=True, exist_ok=True)
            if volumes[mount["name"]].get("secret", {}).get("secretName") == "aft-cluster-key":
                shutil.copy(self.place / "cluster.pem", folder)
            folders[mount["mountPath"]] = folder
        return folders

    def _run_image(self, home: Path, given: dict[str, str]) -> None:
        own = home / "cloudburst/server" / given["ROLE"] / "server.py"
        own.parent.mkdir(parents=True)
        shutil.copy(FILES / "image/alone.py", own)
        command = ["bash", str(FILES / "image/start.sh")]
        process = subprocess.Popen(
            command, cwd=home, env=self.environment | given, start_new_session=True
        )
        self.processes.append(process)


def moved(text: str, paths: dict[str, Path]) -> str:
    """A path in a container as a path on this machine."""
    inside = next((path for path in paths if f"{text}/".startswith(f"{path}/")), None)
    return f"{paths[inside]}{text.removeprefix(inside)}" if inside else text


def fill_image(root: Path) -> None:
    """Make what the Dockerfile's last stage has below /usr/share."""
    last_stage = (CLUSTER / "Dockerfile").read_text().rpartition("\nFROM ")[2]
    for source, target in re.findall(r"^COPY ([^-]\S+) /(\S+)$", last_stage, re.MULTILINE):
        (root / target).parent.mkdir(parents=True, exist_ok=True)
        (shutil.copytree if (ROOT / source).is_dir() else shutil.copy)(ROOT / source, root / target)
    (root / "usr/local/bin").mkdir(parents=True)
    (root / "usr/local/bin/aft").symlink_to(Path(BINARY).resolve())
    for step in re.findall(r"^RUN (.*/portable/.*)$", last_stage.replace("\\\n", ""), re.MULTILINE):
        subprocess.run(["sh", "-ec", step.replace(" /usr/", f" {root}/usr/")], check=True)


def cloudburst_image(place: Path) -> dict[str, str]:
    """The variables of an image with the stand-in, a `python3.6`, and a PYTHONPATH of its own."""
    (place / "bin").mkdir()
    (place / "bin/python3.6").write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} "$@"\n')
    (place / "bin/python3.6").chmod(0o755)
    own = {"PATH": f"{place / 'bin'}:{os.environ['PATH']}", "PYTHONPATH": Installation().path}
    environment = Installation().environment(place) | own
    # The image has no binary of ours.
    del environment["AFT_BIN"]
    return environment


@pytest.fixture
def nodes(place: Path) -> Iterator[Nodes]:
    with contextlib.ExitStack() as cleanup:
        yield Nodes(place, cleanup)


def test_dags_run_over_two_nodes_until_the_overlay_is_removed(nodes: Nodes) -> None:
    ips = [nodes.ips["function"], nodes.ips["gpu"]]
    nodes.start_daemon("Deployment", "aft-manager", nodes.manager_ip)
    sidecars = [nodes.start_daemon("DaemonSet", "aft-sidecar", ip) for ip in ips]
    for sidecar in sidecars:
        sidecar.await_success("aft", "health")
    workloads = [after("cloudburst-create", daemon_set(role)) for role in CONTAINERS]
    scheduler, *executors = workloads
    homes = nodes.start_cloudburst(scheduler)
    until(nodes.probe_scheduler, WAIT_S)
    assert nodes.probe_scheduler() == 503, "no call can run without an executor"
    homes += [home for workload in executors for home in nodes.start_cloudburst(workload)]
    until(lambda: nodes.count_ready_executors() == 4 and nodes.probe_scheduler() == 200, WAIT_S)

    # The DAG has four functions, and each of them adds 1 to the same key.
    first = nodes.run_dag(calls=5)
    assert first["calls"] == 20, "concurrent calls lose no update"
    assert [step["ip"] for step in first["steps"]] == [ips[0]] * 3 + [ips[1]]
    assert all(step["adapter"].startswith(f"{nodes.place}/pod") for step in first["steps"])
    assert first["future"].startswith("aft-future-"), "only a future with a lifetime has such a key"
    assert all((home / "built").exists() for home in homes), "other commands of the script still run"

    # `create` restarts Cloudburst in this way. A kubelet signals only a container's first process.
    container = nodes.processes[0]
    (pid_file,) = homes[0].parent.glob("*/scheduler.pid")
    assert int(pid_file.read_text()) == container.pid
    container.terminate()
    assert container.wait(WAIT_S) == 0
    nodes.stop_cloudburst()
    until(lambda: nodes.count_ready_executors() == 0, WAIT_S)
    for workload in workloads:
        nodes.start_cloudburst(workload)
    until(lambda: nodes.count_ready_executors() == 4 and nodes.probe_scheduler() == 200, WAIT_S)
    second = nodes.run_dag(calls=1)
    assert (second["calls"], second["version"]) == (24, first["version"])

    nodes.stop_cloudburst()
    until(lambda: nodes.count_ready_executors() == 0, WAIT_S)
    for sidecar in sidecars:
        sidecar.process.terminate()
        assert sidecar.process.wait(WAIT_S) == 0
    restored = [after("cloudburst-delete", workload) for workload in workloads]
    homes = [home for workload in restored for home in nodes.start_cloudburst(workload)]
    until(lambda: all((home / "runs alone").exists() for home in homes), WAIT_S)
    assert load(nodes.store.lww("calls").value) == 24
    for ip in ips:
        # Cloudburst's cache listens there.
        socket.create_server((ip, 7150)).close()


@pytest.mark.parametrize("role", CONTAINERS)
def test_delete_undoes_the_patch_and_keeps_later_changes(role: str) -> None:
    def with_new_image(workload: Object) -> Object:
        container = {"name": CONTAINERS[role][0], "image": "cloudburst.example/cloudburst:2"}
        return patched(
            workload, json.dumps({"spec": {"template": {"spec": {"containers": [container]}}}})
        )

    original = daemon_set(role)
    changed = after("cloudburst-create", original)
    validate(changed, "1.29", strict=True)
    assert "cache-container" not in {one["name"] for one in pod_of(changed)["containers"]}
    restored = after("cloudburst-delete", with_new_image(changed))
    assert not any(restored["metadata"].get("annotations", {}).values())
    assert without_defaults(pod_of(restored)) == pod_of(with_new_image(original))


def test_delete_gives_the_schedulers_their_routing_address_back() -> None:
    original = daemon_set("scheduler")
    changed = after("cloudburst-redis-create", original)
    validate(changed, "1.29", strict=True)
    assert "anna.example" not in json.dumps(pod_of(changed))
    assert without_defaults(pod_of(after("cloudburst-redis-delete", changed))) == pod_of(original)


def without_defaults(found: object) -> object:
    """The API server has added these fields to what the scripts saved, and it drops empty lists."""
    defaults = ("imagePullPolicy", "terminationMessagePath", "terminationMessagePolicy")
    if isinstance(found, dict):
        kept = {key: value for key, value in found.items() if value not in ("", [])}
        return {key: without_defaults(value) for key, value in kept.items() if key not in defaults}
    return [without_defaults(one) for one in found] if isinstance(found, list) else found


def test_a_cache_gets_its_configuration_once(place: Path) -> None:
    call = next(one for one in calls_of("cloudburst-delete") if "--container cache-container" in one)
    script, config = re.fullmatch(r".* -- sh -c (.*) sh \S+ (threads:.*)", call, re.DOTALL).groups()
    file = place / "conf/anna-config.yml"
    subprocess.run(["sh", "-c", script, "sh", file, config], check=True)
    assert file.read_text() == ANNA_CONFIG
    file.write_text("the cache has added its address")
    subprocess.run(["sh", "-c", script, "sh", file, config], check=True)
    assert file.read_text() == "the cache has added its address"


def test_a_wrong_option_of_the_adapter_ends_the_container(place: Path) -> None:
    fill_image(place)
    given = {"ROLE": "executor", "THREAD_ID": "0", "ADAPTER_OPTIONS": "--dead 9 --line"}
    given["BASH_ENV"] = str(place / "usr/share/aft/adapter/bash-env.sh")
    command, environment = ["bash", str(FILES / "image/start.sh")], cloudburst_image(place) | given
    ended = subprocess.run(
        command, cwd=place, env=environment, capture_output=True, text=True, timeout=WAIT_S, check=False
    )
    assert (ended.returncode, ended.stderr.count("unrecognized arguments: --line")) == (1, 1)


@pytest.mark.parametrize(("options", "status"), [("--deadline 9", 0), ("--future-lifetime 9", 2)])
def test_the_adapter_checks_options_without_cloudburst(options: str, status: int) -> None:
    command = [sys.executable, "-m", "aft_cloudburst", "check", "executor", *options.split()]
    assert subprocess.run(command, cwd=ROOT / "python", timeout=WAIT_S, check=False).returncode == status


def test_an_executor_without_a_sidecar_says_so_and_is_not_ready(place: Path) -> None:
    fill_image(place)
    (ip, _), *_ = on_this_machine(1)
    log, ready = place / "container.log", place / "ready"
    given = {"ROLE": "executor", "THREAD_ID": "0", "NODE": ip, "SCHED_IPS": ip}
    given |= {"AFT_IPC_DIR": str(place), "ADAPTER_READY_FILE": str(ready)}
    given["BASH_ENV"] = str(place / "usr/share/aft/adapter/bash-env.sh")
    command, environment = ["bash", str(FILES / "image/start.sh")], cloudburst_image(place) | given
    with (
        log.open("w") as error,
        subprocess.Popen(
            command, cwd=place, env=environment, stderr=error, start_new_session=True
        ) as pod,
    ):
        try:
            until(lambda: "waiting for a sidecar" in log.read_text(), WAIT_S)
            assert not ready.exists()
        finally:
            os.killpg(pod.pid, signal.SIGKILL)
    assert "executor of Cloudburst" in log.read_text()


def test_the_sidecars_have_the_nodes_and_addresses_of_the_executors() -> None:
    template = named(rendered("overlays/cloudburst"), "DaemonSet", "aft-sidecar")["spec"]["template"]
    pod = template["spec"]
    assert (pod["hostNetwork"], pod["dnsPolicy"]) == (True, "ClusterFirstWithHostNet")
    assert "role" not in template["metadata"]["labels"]
    assert "nodeSelector" not in pod
    required = pod["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    selected = {"key": "role", "operator": "In", "values": ["function", "gpu"]}
    assert required["nodeSelectorTerms"] == [{"matchExpressions": [selected]}]
