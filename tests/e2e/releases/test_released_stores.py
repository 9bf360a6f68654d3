"""The stores that each release has written open whole. They lie in `tests/fixtures`."""

from __future__ import annotations

import contextlib
import gzip
import shutil
import subprocess

import aft
import pytest

import cloud
import stored
from anna import Server, ours, storage
from daemon import BINARY
from door import Door
from ministack import CREDENTIALS, S3, DynamoDb
from postgres_server import Postgres
from redis_server import Redis
from releases import RELEASES, up_to
from wire import Raw

FILES = sorted(path for version in RELEASES for path in (stored.FIXTURES / version).glob("*-*"))
#: The stores that were written with isolation levels, which sets need.
WITH_SETS = ("embedded", "redis", "postgres", "anna-3", "dynamodb-3")
#: Release 0.1.0 ends if an item of the partition `logs` is no description of a log.
FENCE = {"pk": {"S": "logs"}, "sk": {"S": "a newer aft has written this table; upgrade this aft"}}


class Stores:
    """Each method puts a fixture into its kind of store, and returns the options of a sidecar."""

    def __init__(self, place, cleanup):
        self.place, self.cleanup = place, cleanup

    def embedded(self, file):
        stored.unpack(file, self.place / "data")
        return []

    def export(self, file):
        command = [BINARY, "import", "--data-dir", self.place / "data"]
        subprocess.run(command, input=gzip.decompress(file.read_bytes()), check=True)
        return []

    def redis(self, file):
        server = Redis(self.place)
        shutil.copy(file, server.place / "dump.rdb")
        self.cleanup.callback(server.kill)
        return ["--storage", "redis", "--redis-url", server.start().url]

    def postgres(self, file):
        server = Postgres().start()
        self.cleanup.callback(server.close)
        server.load(gzip.decompress(file.read_bytes()).decode())
        return ["--storage", "postgres", "--postgres-url", server.url]

    def anna(self, file):
        stored.unpack(file, self.place / "anna")
        server = Server(self.place / "anna")
        self.cleanup.callback(server.kill)
        isolation = ["--anna-isolation"] if file.name.startswith("anna-3") else []
        return storage(server, "--anna-lands-within", "1", *isolation)

    def dynamodb(self, file):
        server = self.amazon(DynamoDb, file)
        if file.name.startswith("dynamodb-3"):
            server.choice = ()
        return server.options_without_create

    def s3(self, file):
        return self.amazon(S3, file).options_without_create

    def amazon(self, kind, file=None):
        server = kind(self.place / "server")
        self.cleanup.callback(server.kill)
        if not server.is_ours:
            pytest.skip("needs a server that does not check signatures")
        if file:
            stored.load(file, server)
        return server


@pytest.fixture
def stores(place, monkeypatch):
    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    with contextlib.ExitStack() as cleanup:
        yield Stores(place, cleanup)


def name_of(file):
    return f"{file.parent.name}/{file.name}"


def kind_of(file):
    return file.name.split("-")[0]


def test_each_release_has_a_fixture_of_each_store():
    kinds = {"embedded", "redis", "anna", "dynamodb", "s3"}
    for version in RELEASES:
        assert kinds <= {kind_of(file) for file in FILES if file.parent.name == version}, version
        kinds |= {"postgres", "export"}


@pytest.mark.parametrize(
    "file",
    [pytest.param(file, marks=[ours] if kind_of(file) == "anna" else []) for file in FILES],
    ids=name_of,
)
def test_the_store_opens_whole_and_takes_writes(file, stores, launch):
    options = [*getattr(stores, kind_of(file))(file), *stored.KEEP_OUTCOMES]
    outcomes = dict(stored.OUTCOMES)
    if file.parent.name == "0.1.0":
        del outcomes["fixture-read-only"]  # That release stores no outcome of an id without writes.
    for is_first in (True, False):
        daemon = launch(*options).wait_until_ready()
        with Raw(daemon.ipc) as raw:
            assert raw.get(list(stored.LONG_KEYS)) == stored.LONG_KEYS
            if is_first:
                stored.check(raw, outcomes)
            assert raw.get(["a", "b/c", "new"]) == {"a": b"3", "b/c": b"1", "new": stored.LARGE}
        if file.parent.name != "0.1.0":
            with aft.Client(daemon.ipc) as client:
                stored.check_additions(client)
        if "0.3.0" in up_to(file.parent.name):
            with aft.Client(daemon.ipc) as client, Door(daemon.ipc) as door:
                stored.check_identities(client, door)
        if "0.4.0" in up_to(file.parent.name):
            with aft.Client(daemon.ipc) as client:
                stored.check_queue_and_locks(client)
        if "0.5.0" in up_to(file.parent.name):
            with aft.Client(daemon.ipc) as client:
                stored.check_pools(client)
        if "0.6.0" in up_to(file.parent.name):
            with aft.Client(daemon.ipc) as client:
                stored.check_chains_and_jobs(client)
        if "0.7.0" in up_to(file.parent.name):
            with aft.Client(daemon.ipc) as client:
                stored.check_named_steps(client)
        if "0.8.0" in up_to(file.parent.name):
            with aft.Client(daemon.ipc) as client:
                stored.check_aborted_attempts(client)
        if "0.9.0" in up_to(file.parent.name) and file.name.startswith(WITH_SETS):
            with Door(daemon.ipc) as door:
                stored.check_sets(door)
                if not is_first:
                    stored.extend_a_set(door)
        assert daemon.terminate() == 0


@pytest.mark.parametrize(
    "file",
    [None, *(file for file in FILES if kind_of(file) == "dynamodb")],
    ids=lambda f: f and name_of(f),
)
def test_a_dynamodb_table_keeps_release_0_1_0_out(file, stores, launch):
    """That release would see an empty table, and acknowledge commits that no later release reads."""
    server = stores.amazon(DynamoDb, file)
    assert launch(*server.options).wait_until_ready().terminate() == 0
    assert [item for item in cloud.read_all(server) if item["pk"]["S"] == "logs"] == [FENCE]
