"""`aft export | aft import`: from the embedded store to each other store, and back."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import aft
import pytest
from aft._wire import anna_pb2

from anna import Reader, Server, storage
from daemon import BINARY, Daemon, run, until
from ministack import CREDENTIALS, S3, DynamoDb
from ports import free_offset
from postgres_server import Postgres
from redis_server import Redis
from wire import Raw

LONG_ID = "an id with a dot. " * 12
VALUES = {"a": b"new", "b": b"", "schlüssel/ ~": bytes(range(256)), "large": os.urandom(1 << 20)}
MANY = {f"many/{number:03}": b"x" for number in range(150)}
#: Options with which deleted keys and outcomes leave a store within seconds.
FORGETFUL = (
    "--collect-each=50ms",
    "--sweep-each=300ms",
    "--txn-lifetime=1s",
    "--txn-timeout=1s",
    "--clock-bound=1s",
    "--retry-window=10s",
)


@pytest.fixture
def shared(
    request: pytest.FixtureRequest, place: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Sequence[str]]:
    """The options of an empty shared store."""
    with contextlib.ExitStack() as stack:
        if request.param.startswith("redis"):
            redis = Redis(place)
            stack.callback(redis.kill)
            is_cluster = request.param == "redis-cluster"
            url = (redis.start_cluster() if is_cluster else redis.start()).url
            yield ("--storage=redis", "--redis-isolation=false", "--redis-url", url)
        elif request.param == "postgres":
            postgres = stack.enter_context(contextlib.closing(Postgres())).start()
            yield ("--storage=postgres", "--postgres-url", postgres.url, "--create")
        elif request.param == "anna":
            server: Server = request.getfixturevalue("server")
            yield storage(server, "--port-offset", free_offset())
        else:
            for name, value in CREDENTIALS.items():
                monkeypatch.setenv(name, value)
            cloud = (S3 if request.param == "s3" else DynamoDb)(place / "server")
            stack.callback(cloud.kill)
            yield cloud.options


def command(*arguments: str, given: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(
        [BINARY, *arguments], input=given, capture_output=True, timeout=300, check=False
    )


def exported(*options: str) -> bytes:
    ended = command("export", *options)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def imported(export: bytes, *options: str) -> None:
    ended = command("import", *options, given=export)
    assert ended.returncode == 0, ended.stderr


def fill(daemon: Daemon) -> None:
    with aft.Client(daemon.ipc, deadline=60) as client:
        with client.transaction(id="overwritten") as txn:
            txn.put("a", b"old")
        with client.transaction(id=LONG_ID) as txn:
            txn.put_many({**VALUES, "deleted": b"1"})
        client.put_many(MANY)
        client.delete("deleted")
        client.put("expiring", b"later", ttl=30 * 86_400)
        client.put("expired", b"soon", ttl=0.001)
        until(lambda: client.get("expired") is None)


def facts(daemon: Daemon) -> object:
    """All that a move must keep."""
    with aft.Client(daemon.ipc, deadline=60) as client, Raw(daemon.ipc) as raw:
        (version,) = json.loads(daemon.admin("/explain?key=expiring"))["versions"]
        outcomes = [client.resolve(one) for one in ("overwritten", LONG_ID)]
        return dict(client.items()), outcomes, version["expires_ns"], raw.payloads(["a"])["a"].timestamp


@pytest.mark.parametrize(
    "shared", ["redis", "redis-cluster", "postgres", "dynamodb", "s3", "anna"], indirect=True
)
def test_old_data_moves_to_another_store_and_back(
    launch: Callable[..., Daemon], start: Callable[..., Daemon], place: Path, shared: Sequence[str]
) -> None:
    libraries = list(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    if not libraries:
        pytest.skip("needs libfaketime")
    past = {"LD_PRELOAD": str(libraries[0]), "FAKETIME": "-10d", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    source = launch(environment=past).wait_until_ready()
    fill(source)
    expected = facts(source)
    assert expected[0] == VALUES | MANY | {"expiring": b"later"}  # type: ignore[index]
    export = exported("--data-dir", str(source.data))
    imported(export, *shared)
    assert b"not empty" in command("import", *shared, given=export).stderr
    imported(export, *shared, "--resume")

    moved = start(*shared, name="moved")
    assert facts(moved) == expected
    with aft.Client(moved.ipc, deadline=60) as client:
        client.put("b", b"changed")
        client.delete("many/000")
    assert moved.terminate(60) == 0
    assert command("check", *shared).returncode == 0
    imported(exported(*shared), "--data-dir", str(place / "back"))
    with aft.Client(start(name="back", data=place / "back").ipc, deadline=60) as client:
        values = VALUES | MANY | {"expiring": b"later", "b": b"changed"}
        assert dict(client.items()) == {key: value for key, value in values.items() if key != "many/000"}
        assert client.resolve(LONG_ID) is aft.Outcome.COMMITTED


@pytest.mark.parametrize("shared", ["redis", "postgres", "anna"], indirect=True)
def test_an_export_keeps_the_chosen_ids_whose_writes_are_overwritten(
    start: Callable[..., Daemon], place: Path, shared: Sequence[str]
) -> None:
    def pay(client: aft.Client[bytes]) -> list[bool]:
        ids = ("order", "aborted before")
        return [client.run(lambda txn: txn.put("paid", b"30"), id=one).replayed for one in ids]

    daemon = start(*shared, "--collect-each=50ms")
    with aft.Client(daemon.ipc, deadline=60) as client:
        assert client.resolve("aborted before") is aft.Outcome.ABORTED
        assert pay(client) == [False, False]
        client.put("paid", b"0")
    assert daemon.terminate(60) == 0
    ended = command("export", *shared)
    assert (ended.returncode, b"UUIDs of version 7" in ended.stderr) == (0, True), ended.stderr
    imported(ended.stdout, "--data-dir", str(place / "copy"))
    with aft.Client(start(name="copy", data=place / "copy").ipc, deadline=60) as client:
        assert (pay(client), client.get("paid")) == ([True, True], b"0")


@pytest.mark.parametrize("shared", ["redis"], indirect=True)
def test_an_export_of_a_shared_store_that_changes_is_not_accepted(
    start: Callable[..., Daemon], place: Path, shared: Sequence[str]
) -> None:
    daemon = start(*shared)
    fill(daemon)
    export = subprocess.Popen(
        [BINARY, "export", *shared], stdout=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0
    )
    assert export.stdout
    # The command has read the log, and waits for its reader.
    beginning = export.stdout.read(10)
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.put("new", b"1")
    rest, error = export.communicate(timeout=120)
    assert (export.returncode, b"stop all writers" in error) == (1, True)
    refused = command("import", f"--data-dir={place / 'new'}", given=beginning + rest)
    assert (refused.returncode, b"ends too early" in refused.stderr) == (1, True)


@pytest.mark.parametrize("shared", ["redis"], indirect=True)
def test_check_finds_a_value_that_a_shared_store_has_lost(
    start: Callable[..., Daemon], shared: Sequence[str]
) -> None:
    daemon = start(*shared)
    with Raw(daemon.ipc) as raw:
        raw.write({"victim": b"1", "partner": b"2"})
    assert daemon.terminate(60) == 0
    cli = ["redis-cli", "-u", shared[-1]]
    names = subprocess.check_output([*cli, "KEYS", "*victim/*"], text=True).split()
    assert subprocess.check_output([*cli, "DEL", *names], text=True) == "1\n"
    ended = run("check", *shared)
    assert (ended.returncode, "the value of victim" in ended.stdout) == (3, True), ended


def test_a_damaged_export_leaves_a_store_that_no_sidecar_uses(
    start: Callable[..., Daemon], place: Path
) -> None:
    source = start()
    fill(source)
    export, new = exported("--data-dir", str(source.data)), f"--data-dir={place / 'new'}"
    middle = len(export) // 2
    for given, why in [
        (b"", "is empty"),
        (b"\x1f\x8b\x08" + os.urandom(100), "not an export"),
        (export.replace(b"aft export 1", b"aft export 2", 1), "has format 2"),
        (export[:-1], "ends too early"),
        (export[:middle] + bytes([export[middle] ^ 1]) + export[middle + 1 :], "checksum is wrong"),
    ]:
        ended = command("import", new, "--resume", given=given)
        assert (ended.returncode, why in ended.stderr.decode()) == (1, True), ended.stderr
    assert (
        "unfinished copy"
        in run("sidecar", new, f"--ipc-dir={place / 'new-ipc'}", "--admin=127.0.0.1:0").stderr
    )
    imported(export, new, "--resume")
    assert facts(start(name="new", data=place / "new")) == facts(source)
    assert b"uses the store" in command("import", new, given=export).stderr


@pytest.mark.parametrize("shared", ["redis", "postgres", "dynamodb", "s3"], indirect=True)
def test_a_key_whose_deletion_has_left_the_store_stays_missing(
    start: Callable[..., Daemon], place: Path, shared: Sequence[str]
) -> None:
    """The record of the first commit still names the key."""
    daemon = start(*shared, *FORGETFUL)
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.put_many({"deleted": b"1", "partner": b"2"})
        client.delete("deleted")
    until(lambda: json.loads(daemon.admin("/inspect"))["usage"]["log_entries"] == 1, 120)
    assert daemon.terminate(60) == 0
    assert command("check", *shared).returncode == 0
    imported(exported(*shared), f"--data-dir={place / 'copy'}")
    for later in (start(*shared), start(name="copy", data=place / "copy")):
        with aft.Client(later.ipc, deadline=60) as client:
            assert client.run(lambda txn: txn.get("deleted")).value is None
            assert dict(client.items()) == {"partner": b"2"}


@pytest.mark.parametrize("of_whom", ["the original AFT", "other programs"])
def test_a_copy_that_would_lack_plain_values_of_anna_is_refused(
    serve: Callable[..., Daemon], server: Server, store: Reader, place: Path, of_whom: str
) -> None:
    daemon = serve()
    with Raw(daemon.ipc) as raw:
        raw.write({"committed": b"v"})
        if of_whom == "the original AFT":
            store.put(
                "Transactions",
                anna_pb2.SET,
                anna_pb2.SetValue(values=[b"transactions/t-7"]).SerializeToString(),
            )
        else:
            store.put_object("foreign", b"v")
            assert raw.get("foreign") == {"foreign": b"v"}
    assert daemon.terminate(60) == 0
    for copy in (["export"], ["backup", str(place / "copy")]):
        refused = command(*copy, *storage(server))
        assert (refused.returncode, refused.stdout) == (1, b"")
        assert of_whom in refused.stderr.decode()
        assert command(*copy, "--commits-only", *storage(server)).returncode == 0


def test_a_value_that_anna_has_lost_is_not_taken_for_deleted(
    serve: Callable[..., Daemon], server: Server, store: Reader
) -> None:
    daemon = serve()
    with Raw(daemon.ipc) as raw:
        attempt = raw.write({"large": b"x" * 500_000, "partner": b"1"})
    assert daemon.terminate(60) == 0
    stored = store.lww(name := f"aft~v~{attempt}~0")
    assert stored
    store.put_lww(name, stored.timestamp + 1, b"")
    assert [command(one, *storage(server)).returncode for one in ("check", "export")] == [3, 1]


@pytest.mark.parametrize(
    ("shared", "option"),
    [("redis", "--redis-prefix"), ("postgres", "--postgres-schema")],
    indirect=["shared"],
)
def test_a_copy_that_misses_the_data_fails_and_names_the_option(start, place, shared, option):
    daemon = start(*shared, option, "shop")
    fill(daemon)
    assert daemon.terminate(60) == 0
    for words in (["export"], ["backup", str(place / "copy")]):
        ended = command(*words, *shared)
        assert (ended.returncode, option.encode() in ended.stderr) == (1, True)
        assert len(ended.stderr.splitlines()) == 1
    assert command("backup", str(place / "right"), *shared, option, "shop").returncode == 0


@pytest.mark.parametrize("shared", ["redis"], indirect=True)
def test_a_wrong_command_harms_no_store(
    start: Callable[..., Daemon], place: Path, shared: Sequence[str]
) -> None:
    source, healthy = start(), f"--data-dir={place / 'healthy'}"
    fill(source)
    export = exported("--data-dir", str(source.data))
    for daemon in (start(*shared, name="shared"), start(name="healthy", data=place / "healthy")):
        with aft.Client(daemon.ipc, deadline=60) as client:
            client.put("a", b"precious")
        assert daemon.terminate(60) == 0
    for store in (shared, [healthy]):
        before = exported(*store)
        assert b"no unfinished import" in command("import", "--resume", *store, given=export).stderr
        assert exported(*store) == before

    assert command("import", f"--data-dir={place / 'half'}", given=export[:-1]).returncode == 1
    assert b"name a new directory" in command("backup", healthy, str(place / "half")).stderr
    assert b"add --storage redis" in command("import", *shared[1:], healthy, given=export).stderr
    assert b"would lack the keys" in command("export", *shared, "--redis-original").stderr
    assert b"is empty" in command("check", *shared, "--redis-prefix=typo").stderr
