"""Stores of earlier versions are read, and stores of later versions are refused.

`docs/formats.md` has the rules.
"""

from __future__ import annotations

import base64
import gzip
import shutil
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from aft._wire import aft_pb2 as aft

import cloud
import stored
from anna import Reader, Server, ours, storage
from cluster import Cluster
from daemon import Daemon, run, until
from ministack import CREDENTIALS, S3, DynamoDb, Ministack
from ports import free_offset
from postgres_server import Postgres
from redis_server import Redis
from test_peer_wire import GOSSIP, Peer
from wire import Raw


class Check:
    """Starts sidecars on one store."""

    def __init__(self, launch: Callable[..., Daemon], options: Sequence[str]) -> None:
        self.launch = launch
        self.options = [*options, *stored.KEEP_OUTCOMES]

    def reads_and_writes(self) -> None:
        """A sidecar reads the contents of a fixture, and writes. The next sidecar reads both."""
        daemon = self.launch(*self.options).wait_until_ready()
        with Raw(daemon.ipc) as raw:
            stored.check(raw)
        assert daemon.terminate() == 0
        daemon = self.launch(*self.options).wait_until_ready()
        with Raw(daemon.ipc) as raw:
            assert raw.get(["a", "b/c", "new"]) == {"a": b"3", "b/c": b"1", "new": stored.LARGE}
        assert daemon.terminate() == 0

    def refuses(self, found: int, reads: int) -> None:
        """A sidecar does not start on a newer format."""
        why = f"was written by a newer aft (format {found}, this aft reads {reads}); upgrade this aft"
        daemon = self.launch(*self.options)
        assert daemon.process.wait(20) != 0
        daemon.wait_for_log(why)


def test_the_embedded_store(place: Path, launch: Callable[..., Daemon]) -> None:
    data = place / "data"
    stored.unpack("embedded-3.tar.xz", data)
    check = Check(launch, ["--storage", "embedded"])
    check.reads_and_writes()
    file = data / "format"
    assert "format 4" in file.read_text(), "older versions refuse the store now"
    file.write_text(file.read_text().replace("format 4", "format 5") + "a line of a later version\n")
    check.refuses(found=5, reads=4)


def test_redis(place: Path, launch: Callable[..., Daemon]) -> None:
    redis = Redis(place)
    shutil.copy(stored.FIXTURES / "redis-1.rdb", redis.place / "dump.rdb")
    try:
        redis.start()
        check = Check(launch, ["--storage", "redis", "--redis-url", redis.url])
        check.reads_and_writes()
        redis.cli("HSET", "aft:format", "format", "3")
        check.refuses(found=3, reads=2)
    finally:
        redis.kill()


def test_a_running_sidecar_stops_writing_to_a_newer_format(
    place: Path, launch: Callable[..., Daemon]
) -> None:
    redis = Redis(place).start()
    try:
        daemon = launch("--storage", "redis", "--redis-url", redis.url).wait_until_ready()
        with Raw(daemon.ipc) as raw:
            raw.put({"k": b"1"})
            redis.cli("HSET", "aft:format", "format", "3")
            daemon.wait_for_log("was written by a newer aft")
            assert "newer aft" in str(raw.put_response({"k": b"2"}))
            assert raw.get("k") == {"k": b"1"}
        assert "newer aft" in str(daemon.readiness())
    finally:
        redis.kill()


def test_postgresql(launch: Callable[..., Daemon]) -> None:
    postgres = Postgres().start()
    options = ["--storage", "postgres", "--postgres-url", postgres.url]
    check = Check(launch, [*options, "--create"])
    try:
        postgres.load(gzip.decompress((stored.FIXTURES / "postgres-1.sql.gz").read_bytes()).decode())
        refused = launch(*options)
        assert refused.process.wait(20) != 0
        assert "have the format 1, and this aft needs 2" in refused.logged()
        check.reads_and_writes()
        listed = "SELECT convert_from(whole_key, 'UTF8') FROM aft.list_keys('long/', 'long0', 10)"
        assert postgres.sql(listed).splitlines() == sorted(stored.LONG_KEYS)
        upgraded = postgres.dump("--schema-only")
        postgres.sql("DROP SCHEMA aft CASCADE")
        assert launch(*options, "--create").wait_until_ready().terminate() == 0
        assert postgres.dump("--schema-only") == upgraded, (
            "an upgraded store has the tables of a new one"
        )
        postgres.sql("UPDATE aft.store SET format = 3")
        check.refuses(found=3, reads=2)
    finally:
        postgres.close()


@ours
def test_anna(place: Path, launch: Callable[..., Daemon]) -> None:
    data = place / "anna"
    stored.unpack("anna-1.tar.xz", data)
    server = Server(data)
    try:
        check = Check(launch, storage(server, "--anna-lands-within", "1"))
        check.reads_and_writes()
        reader = Reader(server.routing)
        # The timestamp is the number, so the greatest number stays.
        found = reader.lww("aft~format")
        assert found
        assert found.timestamp == 2
        reader.put_lww("aft~format", 4, b"1")
        check.refuses(found=4, reads=3)
        inspected = run("inspect", *storage(server))
        assert inspected.returncode != 0
        assert "upgrade this aft" in inspected.stderr
        reader.close()
    finally:
        server.kill()


def test_a_server_of_annas_protocol(place: Path) -> None:
    stored.unpack("anna-1.tar.xz", place / "anna")
    (place / "anna" / "anna-server").write_text("values of aft anna-server, format 2\n")
    refused = run("anna-server", "--port-offset", "free", "--data-dir", str(place / "anna"))
    assert refused.returncode != 0
    assert "(format 2, this aft reads 1); upgrade this aft" in refused.stderr


#: The current formats of the stores on Amazon's services.
CURRENT = {"dynamodb": 2, "s3": 1}
# A table with isolation levels has the format 3.
NEWEST = {"dynamodb": 3, "s3": 1}


@pytest.fixture(params=["dynamodb-1", "dynamodb-2", "s3-1"])
def fixture(request: pytest.FixtureRequest) -> str:
    """The name of a stored table or bucket, with the number of its format."""
    return str(request.param)


@pytest.fixture
def amazon(fixture: str, place: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Ministack]:
    """A server with the contents of the fixture."""
    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    kind = S3 if fixture.startswith("s3") else DynamoDb
    server: Ministack = kind(place / "server")
    if not server.is_ours:
        pytest.skip("needs a server that does not check signatures")
    stored.load(f"{fixture}.jsonl.gz", server)
    yield server
    server.kill()


def number(amazon: Ministack, number: int) -> Any:
    """The item or the object with the number of the format."""
    if isinstance(amazon, DynamoDb):
        return {"pk": {"S": "format"}, "sk": {"S": "format"}, "format": {"N": str(number)}}
    text = f"aft store, format {number}\n"
    return ["aft/format", base64.b64encode(text.encode()).decode()]


def test_dynamodb_and_s3(amazon: Ministack, launch: Callable[..., Daemon]) -> None:
    current = CURRENT[amazon.storage]
    check = Check(launch, amazon.options_without_create)
    check.reads_and_writes()
    contents = cloud.read_all(amazon)
    assert number(amazon, current) in contents, "the first sidecar stores the number"
    if isinstance(amazon, DynamoDb):
        older = [item["pk"]["S"] for item in contents if "=" in item["pk"]["S"][:2]]
        assert not older, "the first sidecar deletes the items of the older format"
    newest = NEWEST[amazon.storage]
    cloud.put(amazon, number(amazon, newest + 1))
    check.refuses(found=newest + 1, reads=newest)
    checked = run("sidecar", "--check-config=connect", *amazon.options_without_create)
    assert checked.returncode != 0
    assert "upgrade this aft" in checked.stderr + checked.stdout


def test_several_sidecars_may_be_the_first_ones(
    amazon: Ministack, launch: Callable[..., Daemon]
) -> None:
    options = [*amazon.options_without_create, "--port-offset"]
    daemons = [launch(*options, free_offset(), name=name) for name in ("one", "two", "three")]
    for daemon in daemons:
        with Raw(daemon.wait_until_ready().ipc) as raw:
            assert raw.get("a") == {"a": b"2"}
    assert number(amazon, CURRENT[amazon.storage]) in cloud.read_all(amazon)


def test_gossip_of_a_newer_node_is_refused_and_not_misread(cluster: Cluster) -> None:
    node = cluster[0]
    peer = Peer()
    for _ in range(3):
        newer = aft.TransactionList(origin="127.255.0.8", incarnation="x", first=1, last=1, protocol=2)
        peer.send(node, GOSSIP, newer)
    until(lambda: 'aft_peer_messages_bad_total{why="newer_protocol"} 3' in node.daemon.admin("/metrics"))
    node.daemon.wait_for_log("version 2 of the protocol")
    lines = [line for line in node.daemon.logged().splitlines() if "version 2 of the protocol" in line]
    assert len(lines) == 1, "the log has one line for each node"
    assert "127.255.0.8" in lines[0]
    assert "upgrade this aft" in lines[0]
    peer.close()
