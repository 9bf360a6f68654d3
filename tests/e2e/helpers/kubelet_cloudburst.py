"""The stand-in for Cloudburst under real kubelets, in Hydro's layout, with a store and a client."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import Any

from daemon import BINARY
from hydro import ANNA_CONFIG, daemon_set
from kubelet_cluster import HUB_IP, PATIENCE_S, Cluster, eventually
from kubelet_images import CLOUDBURST_IMAGE, SIDECAR_IMAGE
from manifests import CLUSTER, Object, example_settings

#: The images in `hydro.py` that only have to run.
IDLE_IMAGES = ("cache.example/cache:7", "logs.example/logs:1")
PASSWORD = "s3cret#word"
OVERLAYS = {"anna": "cloudburst", "redis": "cloudburst-redis", "postgres": "cloudburst-postgres"}
_ENCODED = PASSWORD.replace("#", "%23")
_URLS = {
    "anna": {},
    "redis": {"AFT_REDIS_URL": f"redis://default:{_ENCODED}@store.default.svc:6379"},
    "postgres": {
        "AFT_POSTGRES_URL": "postgres://aft@store.default.svc/postgres",
        "PGPASSWORD": PASSWORD,
    },
}
_POSTGRES = f"""
    mkdir postgres; echo '{PASSWORD}' >postgres/password; chown -R nobody postgres; cd postgres
    run='setpriv --reuid nobody --regid nogroup --clear-groups'
    $run initdb --no-sync --no-locale --encoding UTF8 --username aft --pwfile password data
    echo 'host all all all scram-sha-256' >data/pg_hba.conf
    exec $run postgres -D data -h {HUB_IP} -k '' -F
"""
_OURS = "--selector=role in (scheduler,function)"


class Cloudburst:
    """Runs without aft at first. The scheduler is on the node `head`."""

    def __init__(self, cluster: Cluster, store: str) -> None:
        self.cluster, self._hub, self._store = cluster, cluster.hub, store
        self._start_store()
        (self._hub.place / "anna.yml").write_text(ANNA_CONFIG)
        ports = [{"name": f"port-{port}", "port": port} for port in range(5000, 5007)]
        front = _object(
            "Service", "function-service", spec={"selector": {"role": "scheduler"}, "ports": ports}
        )
        cluster.create(front, self._daemon_set("scheduler"), self._daemon_set("function"))
        self.await_pods()

    def script(self, name: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        ended = self._hub.run(CLUSTER / "scripts" / name, "--timeout", PATIENCE_S, *arguments)
        sys.stdout.write(f"$ {name} {' '.join(arguments)}\n{ended.stdout}")
        assert "s3cret" not in ended.stdout
        return ended

    def create(self, *arguments: str, **changes: str) -> subprocess.CompletedProcess[str]:
        """The settings are those of the overlay's example, as an editor on Windows saves them."""
        overlay = OVERLAYS[self._store]
        # On a busy machine, the outage of a node or a sidecar may last longer than the default.
        patient = {f"ADAPTER_{role}_OPTIONS": "--deadline 600" for role in ("SCHEDULER", "EXECUTOR")}
        settings = example_settings(overlay) | _URLS[self._store] | patient | changes
        text = "".join(f"{name}={value} \r\n" for name, value in settings.items())
        (self._hub.place / "my.env").write_bytes(text.encode("utf-8-sig"))
        return self.script(
            "create", "--store", overlay, "--settings", "my.env", "--image", SIDECAR_IMAGE, *arguments
        )

    def delete(self) -> subprocess.CompletedProcess[str]:
        return self.script("delete", "--anna-config", "anna.yml")

    def pods(self) -> list[str]:
        """The names of the pods that run, and that nobody has asked to end."""
        pods = self.cluster.get("pods", _OURS, "--field-selector=status.phase=Running")["items"]
        return [pod["metadata"]["name"] for pod in pods if "deletionTimestamp" not in pod["metadata"]]

    def templates(self) -> list[Object]:
        return [one["spec"]["template"] for one in self.cluster.get("daemonsets")["items"]]

    def await_pods(self) -> None:
        def count_ready() -> int:
            return sum(one["status"]["numberReady"] for one in self.cluster.get("daemonsets")["items"])

        eventually(lambda: count_ready() == len(self.cluster.ips), "each node has a ready pod")

    def start_client(self) -> list[str]:
        """Start a pod with the adapter. Gives the command of the client, with `TASK` in it."""
        shared = [{"name": "adapter", "mountPath": "/adapter"}]
        copy = {"image": SIDECAR_IMAGE, "command": ["cp", "-R", "/usr/share/aft/adapter/.", "/adapter"]}
        client = {"image": CLOUDBURST_IMAGE, "command": ["sleep", "infinity"]}
        spec = {
            "nodeName": "head",
            "initContainers": [{"name": "adapter", "volumeMounts": shared, **copy}],
            "containers": [{"name": "client", "volumeMounts": shared, **client}],
            "volumes": [{"name": "adapter", "emptyDir": {}}],
        }
        self.cluster.create(_object("Pod", "client", spec=spec))
        self.cluster.kubectl("wait", "--for=condition=Ready", "pod/client", f"--timeout={PATIENCE_S}s")
        ip = self.cluster.get("pod/client")["status"]["podIP"]
        python = "env PYTHONPATH=/standin:/adapter python3 /counting_client.py"
        return (
            f"kubectl exec -i client --container client -- {python} TASK function-service {ip}".split()
        )

    def _daemon_set(self, role: str) -> Object:
        workload = daemon_set(role)
        pod = workload["spec"]["template"]["spec"]
        pod["terminationGracePeriodSeconds"] = 1
        for volume in pod.get("volumes", []):
            if "hostPath" in volume:
                volume["hostPath"]["path"] = "/run/sockets"
        anna = self.cluster.get("service/routing-service")["spec"]["clusterIP"]
        for container in pod["containers"]:
            if container["image"] == CLOUDBURST_IMAGE:
                container["env"] = [
                    *(one for one in container["env"] if one["name"] != "ROUTE_ADDR"),
                    {"name": "ROUTE_ADDR", "value": anna},
                    {"name": "SCHED_IPS", "value": self.cluster.ips["head"]},
                    {"name": "MGMT_IP", "value": HUB_IP},
                    {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "status.hostIP"}}},
                ]
        return workload

    def _start_store(self) -> None:
        """On the other stores, nothing answers at Anna's service, so a request that goes there shows."""
        commands = {
            "anna": (BINARY, "anna-server", "--ip", HUB_IP, "--routing-threads", "4"),
            "redis": (
                "redis-server",
                "--bind",
                HUB_IP,
                "--appendonly",
                "yes",
                "--requirepass",
                PASSWORD,
            ),
            "postgres": ("sh", "-ec", _POSTGRES),
        }
        self._hub.place.chmod(0o755)
        self._hub.start("store", *commands[self._store])
        self.cluster.create(
            *_service_of_hub("routing-service", *range(6450, 6454)),
            *_service_of_hub("store", 6379, 5432),
        )
        port = {"anna": 6450, "redis": 6379, "postgres": 5432}[self._store]
        eventually(lambda: self._hub.output("ss", "-Hlt", f"sport = {port}"), "the store listens")


class Counter:
    """A client that draws numbers in the background, from four functions in each call."""

    def __init__(self, cluster: Cluster, command: list[str]) -> None:
        self._log = cluster.hub.place / "counter.log"
        self._process = cluster.hub.start("counter", *command)

    def await_calls(self, count: int) -> set[str]:
        """Wait for further results. Gives the addresses of the nodes that have run the last half."""
        wanted = len(self._lines()) + count

        def has_enough() -> bool:
            assert self._process.poll() is None, self._log.read_text()[-2000:]
            return len(self._lines()) >= wanted

        eventually(has_enough, f"{count} more calls have their results")
        return {step["ip"] for line in self._lines()[-count // 2 :] for step in self._steps(line)}

    def await_node(self, ip: str) -> None:
        eventually(lambda: ip in self.await_calls(10), f"a call runs on {ip}")

    def finish(self) -> tuple[list[int], int]:
        """Gives the numbers that the calls have drawn, and the last value of the counter."""
        self._process.stdin.close()
        assert self._process.wait(PATIENCE_S) == 0, self._log.read_text()[-2000:]
        *results, last = self._lines()
        return sorted(step["number"] for line in results for step in self._steps(line)), int(last)

    def _lines(self) -> list[str]:
        return self._log.read_text().split("\n")[:-1]

    @staticmethod
    def _steps(line: str) -> list[Any]:
        assert line.startswith("[{"), f"a call has failed: {line}"
        return list(json.loads(line))


def _object(kind: str, name: str, **fields: Any) -> Object:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}


def _service_of_hub(name: str, *numbers: int) -> list[Object]:
    ports = [{"name": f"port-{port}", "port": port} for port in numbers]
    endpoints = {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [HUB_IP]}],
        "ports": ports,
    }
    return [_object("Service", name, spec={"ports": ports}), endpoints]
