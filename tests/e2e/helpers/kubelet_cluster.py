"""A Kubernetes cluster with real kubelets, in namespaces that end with the test.

`need_kubelets` in `scripts/setup.sh` installs the programs. Memory limits and network policies have no
effect here.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

import pytest

from control_plane import TOKENS, write_config
from manifests import Object

T = TypeVar("T")
FILES = Path(__file__).with_name("kubelet_files")
TOOLS = Path(os.environ.get("AFT_TEST_KUBELETS", "/nonexistent"))
#: The machine of the control plane, the DNS and the stores. `kubelet.yaml` has this address, too.
HUB_IP = "10.232.0.1"
PATIENCE_S = 400
_PRIVATE = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "--uts", "--ipc")


def require_kubelets() -> None:
    """Skip the test on a machine that cannot run kubelets."""
    if os.geteuid() != 0:
        pytest.skip("only root can run kubelets")
    if not (TOOLS / "python.tar").exists() or not shutil.which("buildah"):
        pytest.skip("AFT_TEST_KUBELETS names no kubelets; scripts/test-long kubernetes installs them")
    if not Path("/sys/fs/cgroup/memory").is_dir():
        pytest.skip("this machine cannot run kubelets: the tests are made for cgroup v1")
    command = [*_PRIVATE, "--net", "sh", "-ec", "ip link add hub type bridge; nft add table trial"]
    tried = subprocess.run(command, capture_output=True, text=True, check=False)
    if tried.returncode:
        pytest.skip(f"this machine cannot run kubelets: {tried.stderr.strip()}")


def eventually(condition: Callable[[], T], what: str) -> T:
    """Like `until`, for conditions that each cost a call of kubectl."""
    deadline = time.monotonic() + PATIENCE_S
    while not (result := condition()):
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(1)
    return result


class Hub:
    """Namespaces in which only one folder is writable, and whose network has no way out."""

    def __init__(self, place: Path) -> None:
        self.place = place
        (place / "tmp").mkdir()
        path = f"{TOOLS}/conda/bin:{TOOLS}/debian/usr/bin:{os.environ['PATH']}"
        own = {"HOME": str(place), "TMPDIR": f"{place}/tmp", "KUBECONFIG": f"{place}/kubeconfig"}
        self._environment = {**os.environ, **own, "PATH": path}
        command = [*_PRIVATE, "--net", "bash", FILES / "hub.sh", HUB_IP]
        self._first = subprocess.Popen(command, cwd=place, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._started: list[subprocess.Popen[str]] = []
        assert self._first.stdout.readline() == b"ready\n"

    def run(self, *command: object, given: str = "") -> subprocess.CompletedProcess[str]:
        """Run a command to its end. Its errors are a part of its output."""
        how = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.run(
            self._within(command), env=self._environment, input=given, check=False, **how
        )

    def output(self, *command: object, given: str = "") -> str:
        ended = self.run(*command, given=given)
        assert ended.returncode == 0, f"{command}: {ended.stdout}"
        return ended.stdout

    def start(self, name: str, *command: object) -> subprocess.Popen[str]:
        """Start a program whose output goes to NAME.log."""
        with (self.place / f"{name}.log").open("w") as log:
            how = {"stdin": subprocess.PIPE, "stdout": log, "stderr": log, "text": True}
            self._started.append(subprocess.Popen(self._within(command), env=self._environment, **how))
        return self._started[-1]

    def close(self) -> None:
        self._first.communicate()
        for process in self._started:
            process.stdin.close()
            process.wait()

    def _within(self, command: Sequence[object]) -> list[str]:
        spaces = f"/proc/{self._first.pid}/ns"
        entered = f"--net={spaces}/net", f"--mount={spaces}/mnt", f"--pid={spaces}/pid_for_children"
        return ["nsenter", *entered, "env", f"--chdir={self.place}", *map(str, command)]


class Cluster:
    """Each node imports the archives in `images`, and knows the idle image by the further names, too."""

    def __init__(self, hub: Hub, images: Path, idle_images: Sequence[str]) -> None:
        self.hub = hub
        self.ips: dict[str, str] = {}
        self._variables = f"IMAGES={images}", f"IDLE_IMAGES={' '.join(idle_images)}"
        self._nodes: dict[str, subprocess.Popen[str]] = {}
        self._start_control_plane()

    def kubectl(self, *arguments: str) -> str:
        return self.hub.output("kubectl", *arguments)

    def get(self, *arguments: str) -> Any:
        return json.loads(self.kubectl("get", *arguments, "--output=json"))

    def create(self, *objects: Object) -> None:
        self.hub.output("kubectl", "create", "--filename=-", given="".join(map(json.dumps, objects)))

    def add_nodes(self, **roles: str) -> None:
        for name, role in roles.items():
            number = len(self.ips) + 2
            ip = self.ips[name] = f"10.232.0.{number}"
            pods = f"10.233.{number}.0/24"
            self._connect(name, ip, pods)
            enter = "nsenter", f"--net=/run/netns/{name}", *_PRIVATE, "env", *self._variables
            self._nodes[name] = self.hub.start(
                name, *enter, "bash", FILES / "node.sh", name, ip, role, pods
            )
        eventually(lambda: all(map(self.is_ready, roles)), f"the nodes {list(roles)} are ready")

    def kill_node(self, name: str) -> None:
        """A machine that loses power closes no connection, so its cable goes first."""
        self.hub.output("ip", "link", "set", name, "nomaster")
        self._nodes[name].stdin.close()
        self._nodes[name].wait()

    def is_ready(self, node: str) -> bool:
        status = 'jsonpath={.status.conditions[?(@.type=="Ready")].status}'
        return self.hub.run("kubectl", "get", "node", node, "--output", status).stdout == "True"

    def describe(self) -> str:
        """What helps to understand a failed test."""
        pods = self.hub.run("kubectl", "get", "pods", "--all-namespaces", "--output=wide").stdout
        events = self.hub.run("kubectl", "events", "--all-namespaces", "--types=Warning").stdout
        logs = self.hub.run("sh", "-c", "tail -n 5 *.log | cut -c -300").stdout
        return pods + events + logs

    def _connect(self, name: str, ip: str, pods: str) -> None:
        script = f"""
            ip netns add {name}
            ip link add {name} up master hub type veth peer name eth0 netns {name}
            ip route add {pods} via {ip}
            ip -n {name} link set lo up
            ip -n {name} link set eth0 up
            ip -n {name} address add {ip}/24 dev eth0
            ip -n {name} route add default via {HUB_IP}
        """
        self.hub.output("sh", "-ec", script)

    def _start_control_plane(self) -> None:
        hub = self.hub
        server = f"https://{HUB_IP}:6443"
        write_config(hub.place, server)
        (hub.place / "tokens").write_text(TOKENS)
        (hub.place / "Corefile").write_text(
            ". {\nkubernetes cluster.local {\nkubeconfig kubeconfig admin\n}\n}\n"
        )
        hub.output("openssl", "genrsa", "-out", "key", "2048")
        hub.start("etcd", "etcd", "--unsafe-no-fsync")
        options = (
            f"--etcd-servers=http://127.0.0.1:2379 --cert-dir=. --advertise-address={HUB_IP} "
            "--token-auth-file=tokens --authorization-mode=RBAC "
            "--service-cluster-ip-range=10.234.0.0/24 "
            "--service-account-key-file=key --service-account-signing-key-file=key "
            f"--service-account-issuer={server} --kubelet-preferred-address-types=InternalIP"
        )
        hub.start("api", "kube-apiserver", *options.split())
        eventually(lambda: hub.run("kubectl", "get", "--raw=/readyz").stdout == "ok", "the API is up")
        for name in ("kube-controller-manager", "kube-scheduler"):
            hub.start(name, name, "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0")
        hub.start("dns", "coredns")
