"""The scripts in `cluster/scripts`, against recorded answers of kubectl.

If a directory of the PATH has the programs below, the tests run against a real control plane.
After a change of the scripts, record the answers anew. The directory needs etcd, kube-apiserver,
kube-controller-manager and kube-scheduler:

    AFT_RECORD_WITH=DIRECTORY pytest tests/e2e/deployment/test_kubectl_scripts.py
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from kubernetes_validate import validate  # type: ignore[import-untyped]

from control_plane import BROKEN_NODE, MONITORS
from daemon import run
from kubectl_scripts import IMAGE, RECORDINGS, Ended, Scripts, real_cluster
from manifests import TREE, named, parse, pod_of

SETTINGS = TREE / "overlays/redis/settings.env"
CREATE = ("create", "--store", "redis", "--settings", str(SETTINGS), "--image", IMAGE)


@pytest.fixture(scope="module")
def config(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path | None]:
    with real_cluster(tmp_path_factory.mktemp("kubernetes")) as config:
        yield config


@pytest.fixture
def scripts(place: Path, config: Path | None) -> Scripts:
    return Scripts(place, config)


def test_a_dry_run_changes_nothing(scripts: Scripts) -> None:
    ended = scripts.run("create-dry", *CREATE, "--dry-run", "one")
    assert (ended.status, ended.changes) == (0, []), ended.error
    assert ended.out.splitlines() == [
        "would create the namespace aft",
        "would allow a hostPath in the namespace aft",
        f"would apply the secrets and the overlay redis with the image {IMAGE}",
        "would wait for the manager",
        "would start a sidecar on the node one",
        "would wait until the sidecar on one is ready",
    ]


def test_a_dry_run_stops_before_the_first_forbidden_change(scripts: Scripts) -> None:
    ended = scripts.run("create-forbidden", *CREATE, "--dry-run", "--context", "viewer", "one")
    assert (ended.status, ended.out, ended.changes) == (1, "", [])
    assert "you may not create namespaces" in ended.error


def test_a_cluster_that_cannot_be_used_is_named(scripts: Scripts) -> None:
    away = scripts.run("create-away", *CREATE, "--context", "away")
    assert (away.status, away.changes) == (1, [])
    assert "check the context" in away.error
    for script in (("status",), ("add-nodes", "one"), ("remove-node", "one"), ("delete",)):
        ended = scripts.run(f"{script[0]}-not-installed", *script)
        assert (ended.status, ended.changes) == (1, [])
        assert "aft is not in the namespace aft" in ended.error


def test_a_cluster_is_created(scripts: Scripts, place: Path) -> None:
    for name in ("tls.crt", "tls.key", "tokens.toml"):
        (place / name).write_text(name)
    ended = scripts.run("create", *CREATE, "--clients", str(place), "one")
    assert ended.status == 0, ended.error
    assert "label namespaces aft pod-security.kubernetes.io/enforce=privileged" in ended.changes
    assert ended.changes[-1] == "label nodes one --overwrite aft/sidecar=enabled"
    assert "PASSWORD" not in ended.out + ended.error + "".join(ended.changes)
    applied = parse(scripts.calls.with_suffix(".applied").read_text())
    assert applied[0]["kind"] == "Secret", "pods cannot start before their secret exists"
    pods = [pod_of(one) for one in applied if one["kind"] in ("DaemonSet", "Deployment")]
    containers = [one for pod in pods for one in pod["containers"] + pod.get("initContainers", [])]
    assert [container["image"] for container in containers] == [IMAGE] * 4
    secret = named(applied, "Secret", "aft-store")
    assert b"PASSWORD" in base64.b64decode(secret["data"]["AFT_REDIS_URL"])
    secret["metadata"].pop("creationTimestamp", None)
    validate(secret, "1.37", strict=True)
    paths = named(applied, "ConfigMap", "aft-clients")["data"].values()
    files = {Path(path).name for path in paths if path.startswith("/")}
    assert files == named(applied, "Secret", "aft-clients")["data"].keys()
    key = base64.b64decode(named(applied, "Secret", "aft-cluster-key")["data"]["cluster.pem"])
    (place / "cluster.pem").write_bytes(key)
    (place / "cluster.pem").chmod(0o600)
    rotated = run("keys", "add", str(place / "cluster.pem"))
    assert rotated.returncode == 0, rotated.stderr
    assert "aft-plain-peers" not in {one["metadata"]["name"] for one in applied}


def test_a_second_run_restarts_the_sidecars_and_notices_prometheus(
    scripts: Scripts, place: Path
) -> None:
    (place / "monitors.json").write_text(json.dumps(MONITORS))
    scripts.prepare("apply", "--filename", str(place / "monitors.json"))
    scripts.prepare("wait", "--for=condition=Established", "--filename", str(place / "monitors.json"))
    scripts.prepare("create", "configmap", "of-the-operator")
    anna = str(TREE / "overlays/anna/network-policy.yaml")
    scripts.prepare("apply", "--server-side", "--field-manager=aft", "--filename", anna)
    ended = scripts.run("create-again", *CREATE)
    assert ended.status == 0, ended.error
    deleted = {change.split()[1] for change in ended.changes if change.startswith("delete ")}
    assert deleted == {"NetworkPolicy/aft-anna-replies"}
    assert "rollout restart daemonset/aft-sidecar" in ended.changes
    assert "servicemonitor.monitoring.coreos.com/aft serverside-applied" in ended.out


def test_the_overlay_for_cloudburst_replaces_no_other(scripts: Scripts) -> None:
    settings = str(TREE / "overlays/cloudburst/settings.env")
    ended = scripts.run("create-other-layout", *CREATE, "--store", "cloudburst", "--settings", settings)
    assert (ended.status, ended.changes) == (1, [])
    assert "run cluster/scripts/delete first" in ended.error


def test_a_running_cluster_moves_to_the_key_in_two_restarts(scripts: Scripts) -> None:
    def steps(ended: Ended) -> list[str]:
        assert ended.status == 0, ended.error
        applied = parse(scripts.calls.with_suffix(".applied").read_text())
        assert "aft-cluster-key" not in {one["metadata"]["name"] for one in applied}, "the key stays"
        return [one for one in ended.changes if one.startswith(("delete ", "rollout restart "))]

    workloads = ("deployment/aft-manager", "deployment/aft-lb", "daemonset/aft-sidecar")
    restarts = [f"rollout restart {workload}" for workload in workloads]
    scripts.prepare("run", "without-key", "--image=executor", "--labels=aft/role=sidecar")
    held = scripts.run("create-move-held", *CREATE)
    assert steps(held) == restarts
    assert "configmap/aft-plain-peers serverside-applied" in held.out
    assert "lack the key: without-key\n" in held.error
    scripts.prepare("delete", "pod", "without-key")
    deleted = "delete {} aft-plain-peers --ignore-not-found".format
    expected = [*restarts, deleted("configmap"), *restarts, deleted("networkpolicy")]
    assert steps(scripts.run("create-move", *CREATE)) == expected


def test_a_strict_namespace_stays_strict(scripts: Scripts) -> None:
    scripts.prepare("create", "namespace", "strict")
    scripts.prepare("label", "namespace", "strict", "pod-security.kubernetes.io/enforce=baseline")
    ended = scripts.run("create-strict", *CREATE, "--namespace", "strict")
    assert (ended.status, ended.changes) == (1, [])
    assert "forbids the hostPath" in ended.error


def test_nodes_are_added(scripts: Scripts) -> None:
    scripts.prepare("taint", "nodes", "two", "gpu=only:NoSchedule")
    unknown = scripts.run("add-nodes-unknown", "add-nodes", "two", "tow")
    assert (unknown.status, unknown.changes) == (1, [])
    assert "no node 'tow'" in unknown.error
    forbidden = scripts.run("add-nodes-forbidden", "add-nodes", "--context", "viewer", "two")
    assert (forbidden.status, forbidden.changes) == (1, [])
    assert "you may not patch nodes" in forbidden.error
    ended = scripts.run("add-nodes", "add-nodes", "two")
    assert (ended.status, ended.changes) == (0, ["label nodes two --overwrite aft/sidecar=enabled"])
    status = scripts.run("status", "status")
    assert (status.status, status.out.count("aft-sidecar-")) == (0, 2)
    scripts.prepare("taint", "nodes", "two", "gpu-")


def test_a_node_without_its_sidecar_is_named(scripts: Scripts, place: Path) -> None:
    metadata = {"name": "full", "labels": {"aft/sidecar": "enabled"}}
    (place / "node").write_text(json.dumps({"apiVersion": "v1", "kind": "Node", "metadata": metadata}))
    scripts.prepare("create", "--filename", str(place / "node"))
    ended = scripts.run("status-missing", "status")
    scripts.prepare("delete", "node", "full")
    scripts.prepare("delete", "pods", "--field-selector=spec.nodeName=")
    assert ended.status == 1
    assert "full: the node has no sidecar" in ended.out


def test_a_sidecar_that_is_not_ready_is_named(scripts: Scripts) -> None:
    added = scripts.run("add-nodes-not-ready", "add-nodes", "--timeout", "2", BROKEN_NODE)
    assert added.status == 1
    assert "The end of the log of pod/aft-sidecar-" in added.error
    ended = scripts.run("status-not-ready", "status")
    (asked,) = ended.changes
    assert asked.endswith("--container sidecar -- aft health")
    assert ended.status == 1
    assert ended.out.splitlines()[-1].startswith(f"{asked.split()[1]}: ")


def test_executors_leave_a_node_before_its_sidecar(scripts: Scripts) -> None:
    scripts.prepare("apply", "--filename", str(TREE / "executors/on-node.yaml"))
    scratch = {"spec": {"template": {"spec": {"volumes": [{"name": "scratch", "emptyDir": {}}]}}}}
    scripts.prepare("patch", "deployment/executor", "--patch", json.dumps(scratch))
    scripts.prepare("scale", "deployment/executor", "--replicas", "6")
    scripts.prepare("rollout", "status", "deployment/executor")
    ended = scripts.run("remove-node", "remove-node", "two")
    assert ended.status == 0, ended.error
    assert [change.split()[0] for change in ended.changes] == ["drain", "label", "uncordon"]
    assert "evicting pod aft/executor-" in ended.out
    assert "evicting pod aft/aft-" not in ended.out
    again = scripts.run("remove-node-again", "remove-node", "two")
    assert (again.status, again.changes) == (1, [])
    assert "has no sidecar" in again.error


def test_a_cluster_is_deleted_after_its_executors(scripts: Scripts) -> None:
    scripts.prepare("run", "own-sidecar", "--image=executor", "--labels=aft/role=sidecar")
    elsewhere = ("elsewhere", "--namespace=default")
    scripts.prepare("run", *elsewhere, "--image=executor", "--labels=aft/executor=true")
    refused = scripts.run("delete-refused", "delete")
    assert (refused.status, refused.changes) == (1, [])
    assert all(pod in refused.error for pod in ("aft/executor-", "aft/own-sidecar", "default/elsewhere"))
    scripts.prepare("delete", "pod", "own-sidecar")
    scripts.prepare("delete", "pod", *elsewhere)
    scripts.prepare("delete", "deployment/executor", "--cascade=foreground")
    dry = scripts.run("delete-dry", "delete", "--dry-run")
    assert (dry.status, dry.changes, dry.out.count("would ")) == (0, [], 5)
    ended = scripts.run("delete", "delete")
    assert ended.status == 0, ended.error
    created = (RECORDINGS / "create.jsonl").read_text().count("serverside-applied")
    assert ended.out.count(" deleted") == created + 1, "the second run has added the service monitor"
    assert ended.out.index("the daemons have ended") < ended.out.index("networkpolicy")


@pytest.mark.parametrize(
    ("arguments", "settings", "says"),
    [
        (("--store", "embedded"), None, "--store takes redis"),
        (("--image", "aft|x"), None, "--image takes NAME:TAG"),
        (("--namespace", "My Space"), None, "not the name of a namespace"),
        (("--timeout", "soon"), None, "--timeout takes seconds"),
        (("--clients", "/nonexistent"), None, "cannot read /nonexistent/tls.crt"),
        (("--settings", "/nonexistent"), None, "takes a readable file"),
        (("--dry",), None, "--dry is not an option"),
        (("--context",), None, "--context needs a value"),
        ((), "AFT_LOG=info", "needs AFT_REDIS_URL"),
        ((), "AFT_REDIS_ULR=secret", "sets AFT_REDIS_ULR, which is not an option"),
        ((), '# A comment\nAFT_REDIS_URL="secret"', "line 2 of"),
    ],
)
def test_broken_values_never_reach_the_cluster(
    scripts: Scripts, place: Path, arguments: tuple[str, ...], settings: str | None, says: str
) -> None:
    if settings:
        (place / "settings").write_text(settings)
        arguments = ("--settings", str(place / "settings"))
    ended = scripts.run(None, *CREATE, *arguments)
    assert ended.status == 64
    assert says in ended.error
    assert "secret" not in ended.error
