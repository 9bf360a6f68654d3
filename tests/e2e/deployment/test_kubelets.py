"""The scripts, the manifests and the image under real kubelets, with the stand-in for Cloudburst."""

from __future__ import annotations

import contextlib
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubelet_cloudburst import IDLE_IMAGES, OVERLAYS, Cloudburst, Counter
from kubelet_cluster import PATIENCE_S, Cluster, Hub, eventually, require_kubelets
from kubelet_images import build_images
from places import temporary_place

pytestmark = pytest.mark.timeout(1800)


@pytest.fixture(scope="module")
def images() -> Iterator[Path]:
    require_kubelets()
    with temporary_place("aft-images-") as place:
        build_images(place)
        yield place


@pytest.fixture
def cluster(images: Path, place: Path) -> Iterator[Cluster]:
    with contextlib.closing(Hub(place)) as hub:
        cluster = Cluster(hub, images, IDLE_IMAGES)
        yield cluster
        sys.stdout.write(cluster.describe())


def succeeds(ended: subprocess.CompletedProcess[str]) -> None:
    assert ended.returncode == 0, ended.stdout


def refusal(ended: subprocess.CompletedProcess[str]) -> str:
    assert ended.returncode == 1, ended.stdout
    return ended.stdout


def with_task(command: list[str], task: str) -> list[str]:
    return [task if word == "TASK" else word for word in command]


def sidecars(cluster: Cluster) -> set[str]:
    found = cluster.kubectl(
        "get", "pods", "--namespace=aft", "--selector=aft/role=sidecar", "--output=name"
    )
    return set(found.split())


def assert_is_removed(cloudburst: Cloudburst) -> None:
    cluster = cloudburst.cluster
    left = cluster.kubectl("get", "all,configmaps,secrets", "--namespace=aft", "--output=name").split()
    assert set(left) <= {"configmap/kube-root-ca.crt"}
    assert "aft" not in cluster.kubectl("get", "services,pods,secrets", "--output=name")
    for pod in cloudburst.pods():
        eventually(
            lambda pod=pod: "runs alone" in cluster.kubectl("exec", pod, "--", "ls"), "Cloudburst runs"
        )
        if pod.startswith("function"):
            file = "/hydro/anna-cache/conf/anna-config.yml"
            assert "threads:" in cluster.kubectl("exec", pod, "-c", "cache-container", "--", "cat", file)


@pytest.mark.parametrize("store", OVERLAYS)
def test_a_counter_stays_exact_while_nodes_and_sidecars_come_and_go(
    cluster: Cluster, store: str
) -> None:
    cluster.add_nodes(head="scheduler", one="function", two="function")
    cloudburst = Cloudburst(cluster, store)
    original = cloudburst.templates()
    client = cloudburst.start_client()
    succeeds(cloudburst.create())
    counter = Counter(cluster, with_task(client, "count"))
    for node in ("one", "two"):
        counter.await_node(cluster.ips[node])
    succeeds(cloudburst.script("status"))

    cluster.add_nodes(three="function")
    cloudburst.await_pods()
    counter.await_calls(10)

    pods, old_sidecars = cloudburst.pods(), sidecars(cluster)
    assert len(old_sidecars) == 3, "a scheduler needs none"
    succeeds(cloudburst.create(AFT_CACHE_BYTES_MAX="64MiB"))
    assert not sidecars(cluster) & old_sidecars
    assert cloudburst.pods() == pods
    counter.await_calls(10)

    cluster.kill_node("one")
    assert counter.await_calls(10) <= {cluster.ips["two"], cluster.ips["three"]}
    numbers, last = counter.finish()
    sys.stdout.write(f"The calls have drawn {len(numbers)} numbers.\n")
    assert numbers == list(range(1, last + 1))

    eventually(lambda: not cluster.is_ready("one"), "Kubernetes notices the death")
    assert "kubectl delete node one\n" in refusal(cloudburst.create(ADAPTER_FUTURE_LIFETIME="60"))
    assert "kubectl delete node one\n" in refusal(cloudburst.delete())
    assert cloudburst.pods() == pods
    cluster.kubectl("delete", "node", "one")
    succeeds(cloudburst.delete())
    assert cloudburst.templates() == original
    assert_is_removed(cloudburst)


def test_a_new_scheduler_serves_clients_once_the_executors_name_it(cluster: Cluster) -> None:
    cluster.add_nodes(head="scheduler", one="function")
    cloudburst = Cloudburst(cluster, "anna")
    client = cloudburst.start_client()
    succeeds(cloudburst.create())
    cluster.add_nodes(second="scheduler")
    counter = Counter(cluster, with_task(client, "count"))
    counter.await_calls(10)
    says = f"SCHED_IPS of function-nodes lacks the schedulers at {cluster.ips['second']},"
    assert says in refusal(cloudburst.script("status"))
    assert says in refusal(cloudburst.create())

    both = f"SCHED_IPS={cluster.ips['head']} {cluster.ips['second']}"
    cluster.kubectl("set", "env", "daemonset/function-nodes", "--containers=function-*", both)
    eventually(lambda: cloudburst.script("status").returncode == 0, "both schedulers are ready")
    counter.await_calls(10)
    numbers, last = counter.finish()
    assert numbers == list(range(1, last + 1))


def test_mistakes_leave_cloudburst_running_or_are_shown_in_its_logs(cluster: Cluster) -> None:
    cluster.add_nodes(head="scheduler", one="function")
    cloudburst = Cloudburst(cluster, "redis")
    original, pods = cloudburst.templates(), cloudburst.pods()
    wrong_password = cloudburst.create(AFT_REDIS_URL="redis://default:s3cret@store.default.svc")
    assert "password" in refusal(wrong_password).lower()
    wrong_option = cloudburst.create(ADAPTER_EXECUTOR_OPTIONS="--future-lifetime 60")
    assert "--future-lifetime is an option of the scheduler" in refusal(wrong_option)
    wrong_image = cloudburst.create("--image", "tests.example/missing:1", "--timeout", "40")
    assert "tests.example/missing:1" in refusal(wrong_image)
    assert (cloudburst.templates(), cloudburst.pods()) == (original, pods)

    succeeds(cloudburst.create())
    call = cluster.hub.output(
        "timeout", PATIENCE_S, *with_task(cloudburst.start_client(), "fail")
    ).strip()
    (scheduler,) = (name for name in cloudburst.pods() if name.startswith("scheduler"))
    assert call in cluster.kubectl("logs", scheduler, "-c", "scheduler-container")
    in_pod = "exec", scheduler, "-c", "scheduler-container", "--"
    adapter = "env", "PYTHONPATH=/aft-adapter", "python3.6", "-m", "aft_cloudburst"
    assert "ZeroDivisionError" in cluster.kubectl(*in_pod, *adapter, "calls", cluster.ips["head"], call)
    # The binary must take no library from Cloudburst's image, in which they are too old.
    mapped = cluster.kubectl(*in_pod, "sh", "-c", "cat $(grep -l lib/aft$ /proc/[0-9]*/maps)")
    assert set(re.findall(r" (/\S+)/\S+\.so\S*$", mapped, re.MULTILINE)) == {"/aft-adapter/lib"}

    # These executors start and stay up, but they find no sidecar.
    stranded = refusal(
        cloudburst.create("--timeout", "90", ADAPTER_EXECUTOR_OPTIONS="--ipc-dir /nowhere")
    )
    assert "on the node one: function-1 function-2 function-3" in stranded
    assert "waiting for a sidecar at /nowhere" in stranded
    assert "function-nodes: 0 of 1 pods are ready" in refusal(cloudburst.script("status"))
    succeeds(cloudburst.delete())
    assert cloudburst.templates() == original
    assert_is_removed(cloudburst)
