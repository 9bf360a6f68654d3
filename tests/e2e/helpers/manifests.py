"""The files in `cluster/`, as Kubernetes and Compose read them."""

from __future__ import annotations

import functools
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any, TypeAlias

import pytest
import yaml

ROOT = Path(__file__).parents[3]
CLUSTER = ROOT / "cluster"
TREE = CLUSTER / "kubernetes"
OVERLAYS = sorted(path.name for path in (TREE / "overlays").iterdir())
STORES = [name for name in OVERLAYS if not name.startswith("cloudburst")]
Object: TypeAlias = dict[str, Any]


def program(name: str) -> str:
    """The path of an outside program. The test is skipped without it."""
    return shutil.which(name) or pytest.skip(f"{name} is not installed; scripts/test --all provides it")


def parse(text: str) -> list[Object]:
    return [found for found in yaml.safe_load_all(text) if found]


@functools.cache
def rendered(folder: str) -> list[Object]:
    """The objects of a kustomization, in an order that does not depend on the version of kubectl."""
    command = [program("kubectl"), "kustomize", str(TREE / folder)]
    objects = parse(subprocess.run(command, capture_output=True, text=True, check=True).stdout)
    return sorted(objects, key=lambda found: (found["kind"], found["metadata"]["name"]))


def named(objects: list[Object], kind: str, name: str) -> Object:
    (found,) = (one for one in objects if (one["kind"], one["metadata"]["name"]) == (kind, name))
    return found


def pod_of(workload: Object) -> Object:
    return dict(workload["spec"]["template"]["spec"])


def executors(name: str) -> Object:
    return parse((TREE / "executors" / f"{name}.yaml").read_text())[0]


def example_settings(store: str) -> dict[str, str]:
    lines = (TREE / "overlays" / store / "settings.env").read_text().splitlines()
    return dict(line.split("=", 1) for line in lines if not line.startswith("#"))


def environment_of(
    container: Object, objects: list[Object], secret: dict[str, str], pod_ip: str, manager_ip: str
) -> dict[str, str]:
    """The variables that a kubelet gives a container. `secret` is the secret aft-store."""
    sources = {("secretRef", "aft-store"): secret}
    for one in objects:
        if one["kind"] == "ConfigMap":
            sources["configMapRef", one["metadata"]["name"]] = one["data"]
    found: dict[str, str] = {}
    for source in container.get("envFrom", []):
        ((kind, reference),) = source.items()
        assert reference.get("optional") or (kind, reference["name"]) in sources, source
        found |= sources.get((kind, reference["name"]), {})
    assert named(objects, "Service", "aft-manager")["spec"].get("clusterIP") != "None"
    for variable in container.get("env", []):
        if variable.get("valueFrom") == {"fieldRef": {"fieldPath": "status.podIP"}}:
            found[variable["name"]] = pod_ip
        else:
            found[variable["name"]] = variable["value"].replace(
                "$(AFT_MANAGER_SERVICE_HOST)", manager_ip
            )
    return found


def compose_file() -> Object:
    return dict(yaml.safe_load((CLUSTER / "compose.yaml").read_text()))


def compose_services() -> dict[str, Object]:
    """The services of the Compose file that run a daemon of aft."""
    return {name: one for name, one in compose_file()["services"].items() if "environment" in one}


def documented_ports(role: str, *, plain: bool = False) -> set[int]:
    """The ports of a daemon with a key in the table of docs/cluster.md, or its plain ports."""
    page = (ROOT / "docs/cluster.md").read_text()
    rows = re.findall(rf"^\| {role} \|([\d, ]+)\|([\d, ]+)\|", page, re.MULTILINE)
    return {int(port) for row in rows for port in re.findall(r"\d+", row[plain])}
