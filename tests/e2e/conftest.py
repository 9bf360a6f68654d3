"""Fixtures: a real daemon in its own directory, and raw clients that speak only the wire protocol."""

from __future__ import annotations

import contextlib
import os
import resource
import shutil
import subprocess
import uuid
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

import long_tests
from anna import Reader, Server, storage
from children import Stores
from cluster import Cluster, on_this_machine
from daemon import Daemon
from door import Door
from loopback import confine
from namespaces import Network, needs_namespaces
from places import temporary_place
from ports import free_offset
from postgres_server import Postgres
from redis_server import Redis
from tls import authority, certify
from wire import Raw


def pytest_addoption(parser: pytest.Parser) -> None:
    parts = [long_tests.CI, long_tests.LONG, *long_tests.PARTS]
    parser.addoption("--part", choices=parts, help="run only this part of tests/long-tests.txt")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "own_network: runs in a network namespace with only loopback")
    config.addinivalue_line("markers", "timed: bounds elapsed time, so scripts/test runs it alone")
    # Otherwise these programs would ask the cloud's metadata service or a registry of packages.
    os.environ.update(
        AWS_EC2_METADATA_DISABLED="true", CARGO_NET_OFFLINE="true", npm_config_offline="true"
    )
    raise_file_limit()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    wanted = config.getoption("part", None)
    is_test_file = collection_path.match("test_*.py")
    if wanted and is_test_file and not long_tests.may_have_tests(collection_path, wanted):
        return True
    return None


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if wanted := config.getoption("part", None):
        items[:] = [
            item
            for item in items
            if long_tests.selects(wanted, long_tests.part_of(item.path, item.name))
        ]
    confine(items)


def raise_file_limit() -> None:
    """Raise the limit of open files. libzmq ends the whole process when it has no descriptor left."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = 65_536 if hard == resource.RLIM_INFINITY else min(hard, 65_536)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


@pytest.fixture
def place() -> Iterator[Path]:
    """A directory whose path is short enough for sockets."""
    with temporary_place("aft-e2e-") as directory:
        yield directory


@pytest.fixture
def certificates(place: Path) -> Path:
    """The directory with certificates of a server and a client, and of another authority's client."""
    authority(place, "authority")
    authority(place, "stranger")
    certify(place, "server", "authority")
    certify(place, "client", "authority")
    certify(place, "other", "stranger")
    return place


@pytest.fixture
def launch(place: Path) -> Iterator[Callable[..., Daemon]]:
    """Start daemons without waiting for them. All of them are killed after the test."""
    started: list[Daemon] = []

    def launch_one(*arguments: str, environment: Mapping[str, str] | None = None, **how: Any) -> Daemon:
        started.append(Daemon(place, arguments, environment or {}, **how))
        return started[-1]

    yield launch_one
    for daemon in started:
        daemon.kill()


@pytest.fixture
def start(launch: Callable[..., Daemon]) -> Callable[..., Daemon]:
    """Start daemons and wait until they are ready. All of them are killed after the test."""

    def start_one(*arguments: str, name: str = "", data: Path | None = None) -> Daemon:
        return launch(*arguments, name=name, data=data).wait_until_ready()

    return start_one


@pytest.fixture(scope="session")
def common_postgres() -> Iterator[Postgres]:
    with contextlib.closing(Postgres()) as server:
        yield server.start()


@pytest.fixture
def stores(common_postgres: Postgres, place: Path) -> Iterator[Stores]:
    """Empty stores of the kinds that ephemeral sidecars can use."""
    with contextlib.ExitStack() as stack:
        yield Stores(common_postgres, place, stack)


@pytest.fixture
def daemon(start: Callable[..., Daemon]) -> Daemon:
    return start("--storage", "memory")


@pytest.fixture
def raw(daemon: Daemon) -> Iterator[Raw]:
    with Raw(daemon.ipc) as client:
        yield client


@pytest.fixture
def door_of() -> Iterator[Callable[[Daemon], Door]]:
    """Open connections for batched requests. All of them are closed after the test."""
    with contextlib.ExitStack() as stack:
        yield lambda daemon: stack.enter_context(Door(daemon.ipc))


@pytest.fixture
def door(daemon: Daemon, door_of: Callable[[Daemon], Door]) -> Door:
    return door_of(daemon)


@pytest.fixture
def strangers(
    place: Path, start: Callable[..., Daemon], door_of: Callable[[Daemon], Door]
) -> Iterator[list[Door]]:
    """Two nodes on one Redis. They do not gossip, so each hears of the other's commits late."""
    redis = Redis(place, "--appendonly", "yes").start()
    store = ("--storage", "redis", "--redis-url", redis.url)
    try:
        yield [door_of(start(*store, "--port-offset", free_offset(), name=name)) for name in "ab"]
    finally:
        redis.kill()


@pytest.fixture
def server(place: Path) -> Iterator[Server]:
    """A store that speaks Anna's protocol."""
    server = Server(place / "anna")
    yield server
    server.kill()


@pytest.fixture
def cluster_of(launch: Callable[..., Daemon], server: Server) -> Iterator[Callable[..., Cluster]]:
    """Start `count` nodes on the store, each with the given options."""
    made: list[Cluster] = []

    def cluster_of(count: int, *options: str) -> Cluster:
        made.append(Cluster(launch, server, on_this_machine(count), *options))
        return made[-1]

    yield cluster_of
    for cluster in made:
        cluster.close()


@pytest.fixture
def cluster(cluster_of: Callable[..., Cluster]) -> Cluster:
    """Three nodes that announce their commits to each other."""
    cluster = cluster_of(3)
    cluster.wait_until_grown_up(0.5)
    return cluster


@pytest.fixture
def network() -> Iterator[Network]:
    if why := needs_namespaces():
        pytest.skip(why)
    network = Network()
    yield network
    network.close()


@pytest.fixture
def store(server: Server) -> Iterator[Reader]:
    reader = Reader(server.routing)
    yield reader
    reader.close()


@pytest.fixture
def offset() -> str:
    """A port offset that gives the node a name of its own, in case other tests use the same Anna."""
    return free_offset()


@pytest.fixture
def serve(server: Server, start: Callable[..., Daemon], offset: str) -> Callable[..., Daemon]:
    """Start the same sidecar on the store, as often as the test likes."""

    def serve_one(*arguments: str) -> Daemon:
        return start(*storage(server, "--port-offset", offset, "--anna-lands-within", "1", *arguments))

    return serve_one


@pytest.fixture
def sidecar(serve: Callable[..., Daemon]) -> Daemon:
    return serve()


@pytest.fixture
def executor(sidecar: Daemon) -> Iterator[Raw]:
    with Raw(sidecar.ipc) as raw:
        yield raw


@pytest.fixture(scope="session")
def shim(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A disk that can be told to fail: see `helpers/disk.c`."""
    compiler = shutil.which("cc")
    if compiler is None:
        pytest.skip("a C compiler is needed")
    library = tmp_path_factory.mktemp("disk") / "disk.so"
    source = Path(__file__).parent / "helpers/disk.c"
    subprocess.run([compiler, "-shared", "-fPIC", "-o", str(library), str(source), "-ldl"], check=True)
    return library


@pytest.fixture
def prefix() -> str:
    """A prefix for the names of one test, because the store may hold names of other tests."""
    return f"e2e-{uuid.uuid4().hex}-"


@pytest.fixture
def client_of_any_release(monkeypatch):
    """Let the client in this process use a sidecar of the last release, as its own client does."""
    monkeypatch.setattr("aft._protocol.sidecar.FEATURE_OF_0_10_0", "lag")
