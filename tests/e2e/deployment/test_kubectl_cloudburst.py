"""The scripts in `cluster/scripts` with the overlay cloudburst.

`test_kubectl_scripts.py` says how to record the answers of kubectl anew. On a real control plane, each
test continues with the cluster that the one before has left.
"""

from __future__ import annotations

import ipaddress
import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from control_plane import BROKEN_NODE
from hydro import ANNA_CONFIG, CONTAINERS, after, daemon_set
from kubectl_scripts import IMAGE, Ended, Scripts, real_cluster
from manifests import TREE, Object, pod_of

SETTINGS = TREE / "overlays/cloudburst/settings.env"
CREATE = ("create", "--store", "cloudburst", "--settings", str(SETTINGS), "--image", IMAGE)
REDIS_SETTINGS = TREE / "overlays/cloudburst-redis/settings.env"
ON_REDIS = ("--store", "cloudburst-redis", "--settings", str(REDIS_SETTINGS))
NAMES = [f"{role}-nodes" for role in CONTAINERS]
RESTART = f"restarts all pods of these DaemonSets in the namespace default: {' '.join(NAMES)}.\n"
DEFAULT_OPTIONS = "--future-lifetime 86400 --serve-anna --admin 127.0.0.1:5013"


@pytest.fixture(scope="module")
def config(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path | None]:
    with real_cluster(tmp_path_factory.mktemp("kubernetes")) as config:
        yield config


@pytest.fixture
def scripts(place: Path, config: Path | None) -> Scripts:
    scripts = Scripts(place, config)
    scripts.environment["FAKE_KUBECTL_PODS"] = str(place / "pods")
    (place / "pods/management-pod/hydro/anna/conf").mkdir(parents=True)
    (place / "pods/management-pod/hydro/anna/conf/anna-config.yml").write_text(ANNA_CONFIG)
    return scripts


def steps(ended: Ended) -> list[str]:
    return [line.removeprefix("== ") for line in ended.out.splitlines() if line.startswith("== ")]


def templates(scripts: Scripts) -> str:
    """Cloudburst's pods and annotations in the real cluster, if there is one."""
    if not scripts.config:
        return ""
    rows = "jsonpath={.items[*].spec.template} {.items[*].metadata.annotations.aft/cache}"
    command = [scripts.real, "--namespace=default", "get", "daemonsets", "--output", rows]
    return subprocess.check_output(command, env=scripts.environment, text=True)


def scheduler_after(*recordings: str) -> Object:
    """The scheduler's container after the patches of these runs."""
    workload = daemon_set("scheduler")
    for recording in recordings:
        workload = after(recording, workload)
    return dict(pod_of(workload)["containers"][0])


def scheduler_variables(*recordings: str) -> dict[str, str]:
    return {variable["name"]: variable["value"] for variable in scheduler_after(*recordings)["env"]}


def change_executors(scripts: Scripts, container: dict[str, object]) -> None:
    patch = json.dumps({"spec": {"template": {"spec": {"containers": [container]}}}})
    scripts.prepare("--namespace=default", "patch", "daemonset/function-nodes", "--patch", patch)


def test_cloudburst_must_be_there_and_fit_the_patches(scripts: Scripts, place: Path) -> None:
    def refusal(recording: str, *options: str) -> str:
        ended = scripts.run(f"cloudburst-{recording}", *CREATE, *options)
        assert (ended.status, ended.changes) == (1, [])
        return ended.error

    assert "deploy Cloudburst first" in refusal("missing")
    for role in CONTAINERS:
        (place / "hydro.json").write_text(json.dumps(daemon_set(role)))
        scripts.prepare("--namespace=default", "create", "--filename", str(place / "hydro.json"))
    assert "no node has the role of scheduler-nodes" in refusal("no-nodes")
    scripts.prepare("label", "nodes", "one", "role=function")
    scripts.prepare("label", "nodes", "two", "role=gpu")
    scripts.prepare("label", "nodes", BROKEN_NODE, "role=scheduler")
    assert "may not patch daemonsets.apps (namespace default)" in refusal(
        "viewer", "--context", "viewer"
    )
    executor = [{"name": "ROLE", "value": "executor"}]
    change_executors(scripts, {"name": "function-4", "image": "cloudburst", "env": executor})
    assert "function-3 function-4', but the patch is for" in refusal("fourth-executor")
    change_executors(scripts, {"name": "function-4", "$patch": "delete"})
    change_executors(scripts, {"name": "function-2", "env": [{"name": "BASH_ENV", "value": "/mine"}]})
    assert "function-2 of function-nodes sets BASH_ENV" in refusal("own-bash-env")
    change_executors(scripts, {"name": "function-2", "env": [{"name": "BASH_ENV", "$patch": "delete"}]})


def test_a_node_on_which_cloudburst_could_not_start_again_is_named(scripts: Scripts) -> None:
    def refusal(recording: str) -> str:
        ended = scripts.run(f"cloudburst-{recording}", *CREATE)
        assert (ended.status, ended.changes) == (1, [])
        return ended.error

    scripts.change_node("two", {"conditions": [{"type": "Ready", "status": "Unknown"}]})
    assert refusal("dead-node").endswith("kubectl delete node two\n")
    scripts.change_node("two", {"conditions": [{"type": "Ready", "status": "True"}]})
    # This is just below 8G.
    scripts.change_node("one", {"allocatable": {"memory": "7812000Ki"}})
    assert "requests 8G of memory, which is more than these nodes have" in refusal("small-node")
    scripts.change_node("one", {"allocatable": {"memory": "32Gi"}})
    scripts.prepare("taint", "nodes", BROKEN_NODE, "repair=soon:NoSchedule")
    assert f"its nodes ({BROKEN_NODE}) have a taint" in refusal("tainted-node")
    tolerant = {"spec": {"template": {"spec": {"tolerations": [{"key": "repair", "value": "soon"}]}}}}
    scripts.prepare(
        "--namespace=default", "patch", "daemonset/scheduler-nodes", "-p", json.dumps(tolerant)
    )
    tolerated = scripts.run("cloudburst-tolerated-taint", *CREATE, "--dry-run")
    assert tolerated.status == 0, tolerated.error
    scripts.prepare("taint", "nodes", BROKEN_NODE, "repair-")


def test_a_scheduler_that_the_executors_do_not_name_is_refused(scripts: Scripts) -> None:
    def name_schedulers(setting: str) -> None:
        executors = "daemonset/function-nodes", "--containers=function-*"
        scripts.prepare("--namespace=default", "set", "env", *executors, setting)

    scripts.change_node(BROKEN_NODE, {"addresses": [{"type": "InternalIP", "address": "10.0.0.3"}]})
    name_schedulers("SCHED_IPS=10.0.0.30 10.0.0.4")
    ended = scripts.run("cloudburst-unlisted-scheduler", *CREATE)
    assert (ended.status, ended.changes) == (1, [])
    assert "SCHED_IPS of function-nodes lacks the schedulers at 10.0.0.3," in ended.error
    name_schedulers("SCHED_IPS-")


def test_a_dry_run_names_the_restarts(scripts: Scripts) -> None:
    ended = scripts.run("cloudburst-dry", *CREATE, "--dry-run")
    assert (ended.status, ended.changes) == (0, []), ended.error
    assert RESTART in ended.out


def test_a_create_that_fails_halfway_can_be_undone(scripts: Scripts) -> None:
    before = templates(scripts)
    scripts.prepare("label", "nodes", BROKEN_NODE, "--overwrite", "role=function")
    scripts.prepare("label", "nodes", "two", "--overwrite", "role=scheduler")
    failed = scripts.run("cloudburst-create-fails", *CREATE, "--timeout", "8")
    assert (failed.status, steps(failed)[-1]) == (1, "wait for the sidecars"), failed.error
    status = scripts.run("cloudburst-status-stopped", "status")
    assert status.status == 1
    assert "function-nodes: stopped; run cluster/scripts/create or" in status.out
    scripts.prepare("label", "nodes", BROKEN_NODE, "--overwrite", "role=scheduler")
    scripts.prepare("label", "nodes", "two", "--overwrite", "role=gpu")
    ended = scripts.run("cloudburst-delete-stopped", "delete")
    assert ended.status == 0, ended.error
    assert templates(scripts) == before
    stopped = after("cloudburst-create-fails", daemon_set("function"))
    assert stopped != daemon_set("function") == after("cloudburst-delete-stopped", stopped)


def test_cloudburst_is_stopped_while_the_sidecars_start(scripts: Scripts) -> None:
    ended = scripts.run("cloudburst-create", *CREATE)
    assert ended.status == 0, ended.error
    announced = ended.out[: ended.out.index("== ")]
    assert RESTART in announced
    assert "no longer overwrite it" in announced
    assert "keeps the isolation levels permanently" in announced
    assert "Clients must run inside of the Kubernetes cluster" in announced
    assert steps(ended) == [
        "try the image, the settings and the store on each node",
        "try the options of the adapter in Cloudburst's image",
        "apply the service aft-anna, at which the schedulers answer Anna's protocol",
        f"apply all but the sidecars, with the image {IMAGE}",
        "wait until the manager runs this image",
        "copy the cluster key into the namespace default, for the schedulers",
        *(f"stop the pods of {name}" for name in NAMES),
        "wait until these pods have ended",
        f"apply the secrets and the overlay cloudburst with the image {IMAGE}",
        "wait for the manager",
        "wait for the sidecars",
        *(f"start {name} with the adapter" for name in NAMES),
        *(f"wait for the pods of {name}" for name in NAMES),
        "find a scheduler and an executor that are ready",
    ]
    assert ended.out.index("these pods have ended") < ended.out.index("daemonset.apps/aft-sidecar")
    status = scripts.run("cloudburst-status", "status")
    assert (status.status, status.out.count("aft-sidecar-")) == (0, 2)
    assert status.out.count(": ready, with the adapter\n") == 3
    variables = scheduler_variables("cloudburst-create")
    assert ipaddress.ip_address(variables["ROUTE_ADDR"]).is_private
    assert variables["ADAPTER_OPTIONS"] == DEFAULT_OPTIONS


def test_a_second_run_leaves_cloudburst_running(scripts: Scripts) -> None:
    ended = scripts.run("cloudburst-create-again", *CREATE)
    assert ended.status == 0, ended.error
    assert ended.out.startswith(
        "Cloudburst's executors and schedulers keep running.\nThe sidecars restart"
    )
    lasting = [change for change in ended.changes if "trial" not in change]
    assert [change for change in lasting if change.startswith(("patch", "delete"))] == []


def test_commands_for_other_overlays_are_refused(scripts: Scripts) -> None:
    for script in ("add-nodes", "remove-node"):
        ended = scripts.run(f"cloudburst-{script}", script, "one")
        assert (ended.status, ended.changes) == (1, [])
        assert "with Hydro's tools" in ended.error
    ended = scripts.run("cloudburst-other-store", *CREATE, "--store", "anna")
    assert (ended.status, ended.changes) == (1, [])
    assert "aft is installed for Cloudburst" in ended.error
    ended = scripts.run("cloudburst-to-redis", *CREATE, *ON_REDIS)
    assert (ended.status, ended.changes) == (1, [])
    assert "installed with --store cloudburst, so nothing was changed" in ended.error


def test_new_options_of_the_adapter_restart_cloudburst(scripts: Scripts, place: Path) -> None:
    options = (
        "ADAPTER_EXECUTOR_OPTIONS=--outside-prefix a/b\n"
        "ADAPTER_SCHEDULER_OPTIONS=--admin=0.0.0.0:9000 --clients-use-anna\n"
    )
    (place / "settings").write_text(SETTINGS.read_text().replace("=86400", "=60") + options)
    ended = scripts.run("cloudburst-options", *CREATE, "--settings", str(place / "settings"))
    assert ended.status == 0, ended.error
    assert RESTART in ended.out
    runs = "cloudburst-create", "cloudburst-options"
    pod = pod_of(after(runs[1], after(runs[0], daemon_set("gpu"))))
    assert {"name": "ADAPTER_OPTIONS", "value": "--outside-prefix a/b"} in pod["containers"][0]["env"]
    variables = scheduler_variables(*runs)
    assert variables["ADAPTER_OPTIONS"] == "--future-lifetime 60 --admin=0.0.0.0:9000 --clients-use-anna"
    probe = scheduler_after(*runs)["readinessProbe"]["httpGet"]
    assert (probe["host"], probe["port"]) == ("127.0.0.1", 9000)
    assert variables["ROUTE_ADDR"] == "anna.example", "clients go to Anna again"
    assert "delete the service aft-anna" in steps(ended)

    back = scripts.run("cloudburst-options-back", *CREATE)
    assert back.status == 0, back.error
    assert ipaddress.ip_address(scheduler_variables(*runs, "cloudburst-options-back")["ROUTE_ADDR"])


def test_delete_restores_cloudburst_and_configures_its_caches(scripts: Scripts, place: Path) -> None:
    shutil.move(place / "pods/management-pod/hydro/anna/conf/anna-config.yml", place / "anna.yml")
    refused = scripts.run("cloudburst-delete-no-config", "delete")
    assert (refused.status, refused.changes[1:]) == (1, [])
    assert "pass a copy with --anna-config" in refused.error
    ended = scripts.run("cloudburst-delete", "delete", "--anna-config", str(place / "anna.yml"))
    assert ended.status == 0, ended.error
    announced = ended.out[: ended.out.index("== ")]
    assert RESTART in announced
    assert "lost without an error" in announced
    assert steps(ended) == [
        *(f"stop the pods of {name}" for name in NAMES),
        "wait until these pods have ended",
        "delete the daemons of aft",
        "wait until the daemons have ended",
        "delete the service aft-anna",
        "delete the schedulers' cluster key",
        *(f"start {name} without aft" for name in NAMES),
        *(f"wait for the pods of {name}" for name in NAMES),
        "copy Anna's configuration into each cache that waits for it",
        "delete the other objects of aft",
        "delete the secrets",
    ]
    assert sum("--container cache-container" in change for change in ended.changes) == 2


def test_cloudburst_moves_to_redis_and_stays_there_until_delete(scripts: Scripts, place: Path) -> None:
    def create(recording: str, old: str, new: str, *options: str) -> Ended:
        (place / "settings").write_text(REDIS_SETTINGS.read_text().replace(old, new))
        settings = "--settings", str(place / "settings")
        ended = scripts.run(f"cloudburst-redis-{recording}", *CREATE, *ON_REDIS, *settings, *options)
        assert "PASSWORD" not in ended.out + ended.error + scripts.calls.read_text()
        return ended

    before = templates(scripts)
    scripts.prepare("label", "nodes", BROKEN_NODE, "role-")
    scripts.prepare("label", "nodes", "two", "--overwrite", "role=scheduler")
    ended = create("create", "", "")
    assert ended.status == 0, ended.error
    assert "takes no data along" in ended.out
    variables = scheduler_variables("cloudburst-redis-create")
    assert ipaddress.ip_address(variables["ROUTE_ADDR"]).is_private
    assert variables["ADAPTER_OPTIONS"] == DEFAULT_OPTIONS

    new_password = create("password", "PASSWORD", "PASSWORD2", "--dry-run")
    assert "executors and schedulers keep running" in new_password.out, new_password.error
    others = {
        "AFT_REDIS_URL in": create("other-server", "redis.example", "other.example"),
        "AFT_REDIS_PREFIX in": create("other-prefix", ":6379", ":6379\nAFT_REDIS_PREFIX=new:"),
        "installed with --store cloudburst-redis": scripts.run("cloudburst-redis-to-anna", *CREATE),
    }
    for says, refused in others.items():
        assert (refused.status, refused.changes) == (1, [])
        assert says in refused.error

    deleted = scripts.run("cloudburst-redis-delete", "delete")
    assert deleted.status == 0, deleted.error
    assert "All later data stays in redis" in deleted.out
    assert "delete services aft-anna --ignore-not-found" in deleted.changes
    assert templates(scripts) == before


def test_an_upgrade_replaces_all_that_0_9_0_has_set_up(scripts: Scripts) -> None:
    before = templates(scripts)
    scripts.prepare_with_release("0.9.0", *CREATE, *ON_REDIS, "--image", "registry.example/aft:0.9.0")
    ended = scripts.run("cloudburst-upgrade", *CREATE, *ON_REDIS)
    assert ended.status == 0, ended.error
    order = [
        "copy the cluster key into the namespace default, for the schedulers",
        "wait until these pods have ended",
        "wait for the sidecars",
        "start scheduler-nodes with the adapter",
    ]
    assert [step for step in steps(ended) if step in order] == order
    assert not re.search("ADAPTER_LOG_STDERR|tcpSocket|name.:.aft-requests", templates(scripts))
    status = scripts.run("cloudburst-upgraded-status", "status")
    assert (status.status, status.out.count("aft-sidecar-")) == (0, 1), "the scheduler has lost its own"
    assert scripts.run("cloudburst-upgraded-delete", "delete").status == 0
    assert templates(scripts) == before


def test_delete_also_removes_0_9_0(scripts: Scripts) -> None:
    before = templates(scripts)
    scripts.prepare_with_release("0.9.0", *CREATE, *ON_REDIS)
    ended = scripts.run("cloudburst-delete-0.9.0", "delete")
    assert ended.status == 0, ended.error
    assert templates(scripts) == before


@pytest.mark.parametrize(
    ("arguments", "setting", "says"),
    [
        (("one",), "", "takes no nodes"),
        ((), "ADAPTER_FUTURE_LIFETIME=1d", "takes seconds from 1 to"),
        ((), "ADAPTER_FUTURE_LIFETIME=99999999", "takes seconds from 1 to"),
        ((), "ADAPTER_EXECUTOR_OPTIONS=--outside-prefix a|b", "takes options with only"),
        ((), "ADAPTER_OPTIONS=--deadline 9", "sets ADAPTER_OPTIONS, which is not in"),
        ((), "AFT_STORAGE=redis", "contradicts --store cloudburst"),
        ((), "ADAPTER_SCHEDULER_OPTIONS=--admin localhost", "takes an IPv4 address and a port"),
        (
            ON_REDIS[:2],
            "AFT_REDIS_URL=redis://here\nADAPTER_SCHEDULER_OPTIONS=--clients-use-anna",
            "needs Anna as the store",
        ),
    ],
)
def test_broken_settings_never_reach_the_cluster(
    scripts: Scripts, place: Path, arguments: tuple[str, ...], setting: str, says: str
) -> None:
    (place / "settings").write_text(SETTINGS.read_text() + setting + "\n")
    ended = scripts.run(None, *CREATE, "--settings", str(place / "settings"), *arguments)
    assert ended.status == 64
    assert says in ended.error
