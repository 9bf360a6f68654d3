"""The files in `cluster/` are valid, and agree with the program and the documents."""

from __future__ import annotations

import difflib
import json
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from kubernetes_validate import validate  # type: ignore[import-untyped]

from daemon import run
from manifests import (
    CLUSTER,
    OVERLAYS,
    ROOT,
    STORES,
    TREE,
    Object,
    compose_services,
    documented_ports,
    environment_of,
    example_settings,
    executors,
    named,
    parse,
    pod_of,
    program,
    rendered,
)

RENDERED = Path(__file__).with_name("recordings") / "rendered.txt"
#: The oldest version that docs/kubernetes.md names, and a recent one.
VERSIONS = ("1.29", "1.37")
DOCKERFILE = (CLUSTER / "Dockerfile").read_text().replace("\\\n", " ")


def instructions(name: str) -> list[str]:
    return re.findall(rf"^{name} (.+)$", DOCKERFILE, re.MULTILINE)


def all_objects() -> list[Object]:
    """Each different object once."""
    objects = [one for name in OVERLAYS for one in rendered(f"overlays/{name}")]
    objects += [executors("on-node"), executors("in-pod"), *parse((TREE / "clients.yaml").read_text())]
    objects += parse((TREE / "plain-peers.yaml").read_text())
    objects += parse((TREE / "overlays/cloudburst/anna-service/service.yaml").read_text())
    return list({repr(one): one for one in objects}.values())


def options_of(command: str) -> set[str]:
    """The variables that a command reads."""
    flags = re.findall(r"^ +--([a-z0-9-]+)", run(command, "--help").stdout, re.MULTILINE)
    return {"AFT_" + flag.upper().replace("-", "_") for flag in flags}


@pytest.mark.parametrize("version", VERSIONS)
def test_the_objects_fit_the_schemas_of_kubernetes(version: str) -> None:
    for one in all_objects():
        validate(one, version, strict=True)


def test_the_rendered_objects_are_the_reviewed_ones() -> None:
    """After a change, run this test with AFT_WRITE_GENERATED=1, and review the difference."""
    base = yaml.safe_dump_all(rendered("base"))
    text = base + "# monitoring\n" + yaml.safe_dump_all(rendered("monitoring"))
    for store in OVERLAYS:
        overlay = yaml.safe_dump_all(rendered(f"overlays/{store}"))
        changes = difflib.unified_diff(base.splitlines(True), overlay.splitlines(True), n=0)
        text += f"# {store}, as changes of the base\n"
        text += "".join(line for line in list(changes)[2:] if not line.startswith("@@"))
    if os.environ.get("AFT_WRITE_GENERATED"):
        RENDERED.write_text(text)
    assert text == RENDERED.read_text()


@pytest.mark.parametrize("overlay", OVERLAYS)
def test_a_sidecar_accepts_the_options_of_an_overlay(overlay: str) -> None:
    store = "anna" if overlay == "cloudburst" else overlay.removeprefix("cloudburst-")
    objects = rendered(f"overlays/{overlay}") + parse((TREE / "clients.yaml").read_text())
    (container,) = pod_of(named(objects, "DaemonSet", "aft-sidecar"))["containers"]
    given = environment_of(container, objects, example_settings(overlay), "10.0.0.21", "10.0.0.9")
    ended = run("sidecar", "--print-config", **given)
    assert ended.returncode == 0, ended.stderr
    assert f'storage = "{store}"' in ended.stdout
    for variable, value in given.items():
        if variable.startswith("ADAPTER_"):
            continue
        option = variable.removeprefix("AFT_").lower().replace("_", "-")
        shown = rf'^({option} = "?{re.escape(value)}"?|# {option} is set, and not shown)$'
        assert re.search(shown, ended.stdout, re.MULTILINE), f"{variable} has no effect"


def test_each_variable_is_an_option_of_its_daemon() -> None:
    objects = rendered("overlays/redis")
    uses = [(service["command"][0], service["environment"]) for service in compose_services().values()]
    for one in [*objects, executors("in-pod")]:
        pod = pod_of(one) if one["kind"] in ("DaemonSet", "Deployment") else {"containers": []}
        daemons = [
            found for found in pod["containers"] + pod.get("initContainers", []) if "args" in found
        ]
        uses += [(found["args"][0], environment_of(found, objects, {}, "", "")) for found in daemons]
    assert len(uses) == 9
    # A manager reads all options of a sidecar, but shows only some of them.
    known = {"sidecar": options_of("sidecar"), "manager": options_of("sidecar"), "lb": options_of("lb")}
    for command, variables in uses:
        assert set(variables) <= known[command], command


@pytest.mark.parametrize("role", ["sidecar", "manager", "lb"])
def test_policies_services_and_documents_name_the_same_ports(role: str) -> None:
    objects = rendered("base")
    rules = named(objects, "NetworkPolicy", f"aft-{role}")["spec"]["ingress"]
    assert all(rule["from"] for rule in rules), "a rule without senders admits all"
    assert {port["port"] for rule in rules for port in rule["ports"]} == documented_ports(role)
    workload = named(objects, "DaemonSet" if role == "sidecar" else "Deployment", f"aft-{role}")
    assert workload["spec"]["template"]["metadata"]["labels"]["aft/role"] == role
    declared = {
        port["name"]: port["containerPort"] for port in pod_of(workload)["containers"][0]["ports"]
    }
    assert set(declared.values()) <= documented_ports(role)
    service = named(objects, "Service", "aft-nodes" if role == "sidecar" else f"aft-{role}")["spec"]
    assert service["selector"] == {"aft/role": role}
    served = {port["name"]: port["port"] for port in service["ports"]}
    undeclared = {port for _, port in served.items() - declared.items()}
    assert undeclared == (documented_ports(role, plain=True) if role == "manager" else set())
    (endpoint,) = rendered("monitoring")[0]["spec"]["endpoints"]
    assert f"[default: 127.0.0.1:{served[endpoint['port']]}]" in run(role, "--help").stdout


def test_the_policy_for_the_move_opens_the_plain_ports() -> None:
    objects = parse((TREE / "plain-peers.yaml").read_text())
    (rule,) = named(objects, "NetworkPolicy", "aft-plain-peers")["spec"]["ingress"]
    plain = [documented_ports(role, plain=True) for role in ("sidecar", "manager", "lb")]
    assert rule["from"]
    assert {port["port"] for port in rule["ports"]} == set().union(*plain)


def test_the_sidecar_in_a_pod_is_that_of_the_daemon_set() -> None:
    (on_node,) = pod_of(named(rendered("base"), "DaemonSet", "aft-sidecar"))["containers"]
    pod = pod_of(executors("in-pod"))
    (in_pod,), (executor,) = pod["initContainers"], pod["containers"]
    different = {key for key in {*on_node, *in_pod} if on_node.get(key) != in_pod.get(key)}
    assert different == {"restartPolicy", "env", "volumeMounts"}
    assert in_pod["env"] == on_node["env"] + executor["env"]
    assert in_pod["volumeMounts"][0] == executor["volumeMounts"][0]


def test_the_image_is_the_one_that_the_manifests_expect() -> None:
    image = f"aft-sidecar:{run('--version').stdout.split()[1]}"
    texts = (path.read_text() for path in [*CLUSTER.rglob("*.yaml"), CLUSTER / "Dockerfile"])
    assert set(re.findall(r"aft-sidecar:\d[\d.]*", "".join(texts))) == {image}
    pod = pod_of(named(rendered("base"), "DaemonSet", "aft-sidecar"))
    user = pod["securityContext"]
    assert instructions("USER") == [f"{user['runAsUser']}:{user['runAsGroup']}"]
    assert instructions("ENV") == [f"AFT_ADMIN=0.0.0.0:{instructions('EXPOSE')[0]}"]
    assert int(instructions("EXPOSE")[0]) in documented_ports("sidecar")
    executor = pod_of(executors("on-node"))
    assert executor["securityContext"]["supplementalGroups"] == [user["runAsGroup"]]
    assert executor["volumes"][0]["hostPath"]["path"] == pod["volumes"][0]["hostPath"]["path"]
    assert executor["nodeSelector"] == pod["nodeSelector"]


def test_the_files_that_the_image_copies_are_a_whole_workspace(tmp_path: Path) -> None:
    """The build itself takes too long for a test. So cargo only resolves what the build step names."""
    build_stage = DOCKERFILE[: DOCKERFILE.rindex("\nFROM ")]
    for copy in re.findall(r"^COPY (.+)$", build_stage, re.MULTILINE):
        *copied, target = copy.split()
        for source in copied:
            if (ROOT / source).is_dir():
                shutil.copytree(ROOT / source, tmp_path / target)
            else:
                shutil.copy(ROOT / source, tmp_path / target)
    features = instructions("ARG")[0].removeprefix("FEATURES=")
    (build,) = (step for step in instructions("RUN") if step.startswith("cargo build --release "))
    options = shlex.split(build.replace("$FEATURES", features).removesuffix(" --bin aft"))[3:]
    subprocess.run([program("cargo"), "tree", "--depth=0", *options], cwd=tmp_path, check=True)
    described = subprocess.check_output(
        ["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=tmp_path
    )
    (package,) = (one for one in json.loads(described)["packages"] if one["name"] == "aft-sidecar")
    sources = {one["name"]: Path(one["src_path"]) for one in package["targets"]}
    assert sources["aft"].exists()
    assert sorted(features.split(",")) == STORES
