"""`aft.dag` on each platform: its example runs, and a DAG over two nodes outlasts a killed worker."""

from __future__ import annotations

import contextlib
import importlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from aft import dag

from cluster import Cluster
from daemon import Daemon
from dag_functions import PATIENCE_S, check_diamond, diamond
from dag_workers import EXAMPLES, Worker, environment
from redis_server import Redis

SHOWN = """bill: 150, replayed: False
bill: 150, replayed: True
stored: b'150'
no unicorn, and so no lamp: None
"""


def show(name: str, daemon: Daemon, *arguments: str) -> None:
    command = [sys.executable, str(EXAMPLES / f"on_{name}.py"), *arguments]
    done = subprocess.run(
        command, env=environment(daemon.ipc), capture_output=True, text=True, timeout=500, check=False
    )
    assert done.returncode == 0, done.stderr
    assert SHOWN in done.stdout


@pytest.mark.parametrize(
    ("name", "needs"),
    [
        ("processes", "aft"),
        ("lambda", "aft"),
        ("dask", "distributed"),
        # Ray listens on all addresses, and reports its use.
        pytest.param("ray", "ray", marks=pytest.mark.own_network),
    ],
)
def test_example(name: str, needs: str, daemon: Daemon) -> None:
    pytest.importorskip(needs)
    show(name, daemon)


def test_example_for_workers(daemon: Daemon) -> None:
    with Worker("shop", daemon.ipc) as worker:
        show("workers", daemon, worker.url)


@pytest.fixture
def broker(place: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    pytest.importorskip("celery")
    if shutil.which("redis-server") is None:
        pytest.skip("Redis is not installed")
    redis = Redis(place).start()
    monkeypatch.setenv("REDIS_URL", redis.url)
    yield redis.url
    redis.kill()


@contextlib.contextmanager
def celery_worker(module: str, daemon: Daemon) -> Iterator[None]:
    options = ["--concurrency", "2", "--without-mingle", "--without-gossip", "--without-heartbeat"]
    command = [sys.executable, "-m", "celery", "--app", module, "worker", *options]
    with subprocess.Popen(command, env=environment(daemon.ipc), start_new_session=True) as worker:
        try:
            yield
        finally:
            os.killpg(worker.pid, signal.SIGKILL)


@pytest.mark.usefixtures("broker")
def test_example_for_celery(daemon: Daemon) -> None:
    with celery_worker("on_celery", daemon):
        show("celery", daemon)


Outlast = Callable[[dag.Platform], None]


@pytest.fixture
def outlast(cluster: Cluster, place: Path, prefix: str, monkeypatch: pytest.MonkeyPatch) -> Outlast:
    """Runs a DAG in which a worker dies. Processes that start from now on use the second node."""
    for name, value in environment(cluster[1].daemon.ipc).items():
        monkeypatch.setenv(name, value)

    def run(platform: dag.Platform) -> None:
        client, mark = cluster[0].client, str(place / "mark")
        # No retry follows a time-out, so the platform must report the death.
        result = dag.run(
            lambda: diamond(prefix, "add_and_die_once", mark),
            on=platform,
            client=client,
            timeout=PATIENCE_S,
            deadline=PATIENCE_S,
        )
        assert result.attempts == 1, "only the lost function runs again"
        assert result.value is not None
        assert set(result.value) == {cluster[1].name}
        check_diamond(client, prefix, result)

    return run


def test_processes_outlast_a_death(outlast: Outlast) -> None:
    with dag.Processes(2) as platform:
        outlast(platform)


def test_dask_outlasts_a_death(outlast: Outlast, place: Path) -> None:
    distributed = pytest.importorskip("distributed")
    options = {"dashboard_address": "127.0.0.1:0", "local_directory": str(place), "timeout": PATIENCE_S}
    with distributed.Client(n_workers=1, **options) as client:
        outlast(importlib.import_module("aft.dag.dask").Dask(client))


@pytest.mark.own_network
def test_ray_outlasts_a_death(outlast: Outlast) -> None:
    ray = pytest.importorskip("ray")
    with ray.init(num_cpus=2, include_dashboard=False):
        outlast(importlib.import_module("aft.dag.ray").Ray())


@pytest.mark.usefixtures("broker")
def test_celery_outlasts_a_death(outlast: Outlast, cluster: Cluster) -> None:
    app = importlib.import_module("dag_celery").app
    with (
        celery_worker("dag_celery", cluster[1].daemon),
        importlib.import_module("aft.dag.celery").Celery(app) as platform,
    ):
        outlast(platform)
