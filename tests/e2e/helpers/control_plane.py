"""A real control plane of Kubernetes without machines, for recording the answers of kubectl.

A thread stands in for the kubelets: it reports pods as ready or as succeeded, and completes their
deletion. No container runs.
"""

from __future__ import annotations

import contextlib
import json
import ssl
import subprocess
import threading
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from daemon import until
from ports import free_port

NODES = ("one", "two", "three")
#: Sidecars on this node never become ready.
BROKEN_NODE = "three"
#: The user `viewer` may read everything, and change nothing.
TOKENS = 'admin,admin,1,"system:masters"\nviewer,viewer,2\n'
#: Lets a cluster accept service monitors with any content, as if it had the Prometheus Operator.
MONITORS = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
    "spec": {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {
                    "openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
                },
            }
        ],
    },
}


@contextlib.contextmanager
def control_plane(programs: Path, place: Path) -> Iterator[Path]:
    """Start the programs in a directory. Gives a kubeconfig with the contexts admin, viewer and away."""
    server = f"https://127.0.0.1:{free_port()}"
    config = write_config(place, server)
    with contextlib.ExitStack() as stack, (place / "log").open("w") as log:
        for name, *options in commands(place, server, config):
            process = subprocess.Popen([programs / name, *options], stdout=log, stderr=log)
            stack.callback(process.wait)
            stack.callback(process.kill)
            # The controller manager would give up after ten seconds.
            if name == "kube-apiserver":
                until(lambda: fetch(server, "GET", "/healthz") == b"ok", 300)
        until(lambda: request(server, "GET", "/api/v1/namespaces/default/serviceaccounts/default"), 300)
        populate(server)
        ending = threading.Event()
        stack.callback(ending.set)
        threading.Thread(target=act_as_kubelets, args=(server, ending), daemon=True).start()
        yield config


def commands(place: Path, server: str, config: Path) -> list[list[str]]:
    etcd, key = f"http://127.0.0.1:{free_port()}", place / "key"
    subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
    (place / "tokens").write_text(TOKENS)
    client = f"--kubeconfig={config} --leader-elect=false --secure-port=0"
    lines = (
        f"etcd --data-dir={place}/etcd --unsafe-no-fsync --listen-client-urls={etcd} "
        f"--advertise-client-urls={etcd} --listen-peer-urls=http://127.0.0.1:{free_port()}",
        f"kube-apiserver --etcd-servers={etcd} --cert-dir={place} --bind-address=127.0.0.1 "
        f"--secure-port={server.rsplit(':', 1)[1]} --advertise-address=127.0.0.1 "
        f"--endpoint-reconciler-type=none --token-auth-file={place}/tokens --authorization-mode=RBAC "
        f"--service-account-key-file={key} --service-account-signing-key-file={key} "
        f"--service-account-issuer={server} --disable-admission-plugins=TaintNodesByCondition",
        f"kube-controller-manager {client} "
        "--controllers=daemonset,deployment,replicaset,serviceaccount,garbagecollector,disruption",
        f"kube-scheduler {client}",
    )
    return [line.split() for line in lines]


def write_config(place: Path, server: str) -> Path:
    clusters = {"here": server, "away": "https://127.0.0.1:1"}
    contexts = {"admin": ("here", "admin"), "viewer": ("here", "viewer"), "away": ("away", "admin")}
    config = {
        "current-context": "admin",
        "clusters": [
            {"name": name, "cluster": {"server": url, "insecure-skip-tls-verify": True}}
            for name, url in clusters.items()
        ],
        "users": [{"name": name, "user": {"token": name}} for name in ("admin", "viewer")],
        "contexts": [
            {"name": name, "context": {"cluster": cluster, "user": user}}
            for name, (cluster, user) in contexts.items()
        ],
    }
    (place / "kubeconfig").write_text(json.dumps(config))
    return place / "kubeconfig"


def populate(server: str) -> None:
    room = {"cpu": "8", "memory": "32Gi", "pods": "100"}
    for name in NODES:
        ready = [{"type": "Ready", "status": "True"}]
        status = {"capacity": room, "allocatable": room, "conditions": ready}
        node = {"metadata": {"name": name}, "status": status}
        assert request(server, "POST", "/api/v1/nodes", node)
    rights, named = "/apis/rbac.authorization.k8s.io/v1", {"metadata": {"name": "viewer"}}
    rule = {"apiGroups": ["*"], "resources": ["*"], "verbs": ["get", "list", "watch"]}
    assert request(server, "POST", f"{rights}/clusterroles", {**named, "rules": [rule]})
    binding = {
        "roleRef": {"kind": "ClusterRole", "name": "viewer"},
        "subjects": [{"kind": "User", "name": "viewer"}],
    }
    assert request(server, "POST", f"{rights}/clusterrolebindings", {**named, **binding})


def act_as_kubelets(server: str, ending: threading.Event) -> None:
    while not ending.wait(0.3):
        for pod in request(server, "GET", "/api/v1/pods").get("items", []):
            about, spec = pod["metadata"], pod["spec"]
            path = f"/api/v1/namespaces/{about['namespace']}/pods/{about['name']}"
            if "deletionTimestamp" in about:
                request(server, "DELETE", f"{path}?gracePeriodSeconds=0")
            elif spec["restartPolicy"] == "Never":
                request(server, "PATCH", f"{path}/status", {"status": {"phase": "Succeeded"}})
            elif "nodeName" in spec and pod["status"]["phase"] == "Pending":
                name = spec["containers"][0]["name"]
                ready = (name, spec["nodeName"]) != ("sidecar", BROKEN_NODE)
                status = {
                    "phase": "Running",
                    "conditions": [{"type": "Ready", "status": str(ready)}],
                    "containerStatuses": [{"name": name, "ready": ready}],
                }
                request(server, "PATCH", f"{path}/status", {"status": status})


def request(server: str, method: str, path: str, body: object = None) -> dict[str, Any]:
    """The answer of the API server. It is empty after a failure."""
    return dict(json.loads(fetch(server, method, path, body) or "{}"))


def fetch(server: str, method: str, path: str, body: object = None) -> bytes:
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": "Bearer admin", "Content-Type": kind}
    data = None if body is None else json.dumps(body).encode()
    trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trusting.check_hostname, trusting.verify_mode = False, ssl.CERT_NONE
    try:
        asked = urllib.request.Request(server + path, data, headers, method=method)
        with urllib.request.urlopen(asked, timeout=30, context=trusting) as answer:
            return bytes(answer.read())
    except OSError:
        return b""
