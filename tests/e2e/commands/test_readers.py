"""Commands that only read change no byte of a store. Those that write keep the files' owner."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import aft
import pytest
from redis import Redis as RedisClient

import cloud
import stored
from daemon import BINARY, Daemon, run, until
from ministack import CREDENTIALS, S3, DynamoDb
from postgres_server import Postgres
from redis_server import Redis

IS_ROOT = os.geteuid() == 0
OTHER_USER = 65_534
VALUES = {"small": b"1", "large": b"x" * 400_000}
needs_root = pytest.mark.skipif(not IS_ROOT, reason="needs root, to act for another user")


def tree(directory: Path) -> list[Path]:
    return [directory, *directory.rglob("*")]


def checksums(directory: Path) -> dict[Path, tuple[object, ...]]:
    def state(path: Path) -> tuple[object, ...]:
        found = path.stat()
        content = path.read_bytes() if path.is_file() else b""
        return hashlib.sha256(content).hexdigest(), found.st_mode, found.st_uid, found.st_mtime_ns

    return {path: state(path) for path in tree(directory)}


def owners(directory: Path) -> set[int]:
    with contextlib.suppress(FileNotFoundError):
        return {path.stat().st_uid for path in tree(directory)}
    return set()


def give_away(directory: Path) -> None:
    for path in tree(directory):
        os.chown(path, OTHER_USER, OTHER_USER)


@pytest.fixture
def ordinary(place: Path) -> Iterator[Callable[..., subprocess.CompletedProcess[bytes]]]:
    """Run a command as a user whom permissions bind. This user owns all files below `place`."""
    (place / "tmp").mkdir()
    # Another user may not reach the directory of the program.
    program = os.open(BINARY, os.O_RDONLY)

    def run_ordinary(*arguments: object) -> subprocess.CompletedProcess[bytes]:
        user: dict[str, Any] = (
            {"user": OTHER_USER, "group": OTHER_USER, "extra_groups": []} if IS_ROOT else {}
        )
        command = [f"/proc/self/fd/{program}", *map(str, arguments)]
        variables = {"TMPDIR": str(place / "tmp")}
        return subprocess.run(
            command,
            capture_output=True,
            check=False,
            timeout=120,
            env=variables,
            pass_fds=[program],
            **user,
        )

    yield run_ordinary
    os.close(program)


def fill(start: Callable[..., Daemon]) -> Daemon:
    daemon = start()
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.put_many(VALUES)
    return daemon


@pytest.mark.parametrize("store", ["closed", "killed", "backup", "older format"])
def test_each_reader_leaves_a_read_only_copy_as_it_is(
    store: str, start: Callable[..., Daemon], place: Path, ordinary: Callable[..., Any]
) -> None:
    copy = place / "copy"
    if store == "older format":
        stored.unpack("0.1.0/embedded-3.tar.xz", copy)
    elif store == "backup":
        assert run("backup", "--data-dir", str(fill(start).data), str(copy)).returncode == 0
    else:
        daemon = fill(start)
        daemon.terminate() if store == "closed" else daemon.kill()
        daemon.data.rename(copy)
    if IS_ROOT:
        give_away(place)
    for path in tree(copy):
        path.chmod(0o555 if path.is_dir() else 0o444)
    before = checksums(copy)
    printed = {}
    for command in (
        ["check", "--json"],
        ["inspect", "--json"],
        ["export"],
        ["backup", place / "second"],
    ):
        done = ordinary(*command, "--data-dir", copy)
        assert done.returncode == 0, done.stderr
        printed[command[0]] = done.stdout
    # A sidecar could not start here. The check says so, and changes nothing either.
    assert b"may not create files" in ordinary("sidecar", "--check-config", "--data-dir", copy).stderr
    assert checksums(copy) == before
    assert list((place / "tmp").iterdir()) == []
    keys = json.loads(printed["check"])["keys"]
    assert keys >= len(VALUES)
    assert json.loads(ordinary("check", "--json", "--data-dir", place / "second").stdout)["keys"] == keys
    assert printed["export"].startswith(b"aft export")


def test_a_file_that_cannot_be_read_is_no_damage(
    start: Callable[..., Daemon], place: Path, ordinary: Callable[..., Any]
) -> None:
    daemon = fill(start)
    assert daemon.terminate() == 0
    if IS_ROOT:
        give_away(place)
    for pattern in (
        "format",
        "acknowledged",
        "*.jnl",
        "1/current",
        "tables/*",
        "blobs/*",
        "keyspaces",
        "",
    ):
        paths = list(daemon.data.rglob(pattern)) if pattern else [daemon.data]
        modes = [path.stat().st_mode for path in paths]
        for path in paths:
            path.chmod(0)
        for command in (["check"], ["gc", "--once"]):
            done = ordinary(*command, "--data-dir", daemon.data)
            said = (done.returncode, b"Permission denied" in done.stderr, b"damaged" in done.stderr)
            assert said == (1, True, False), (pattern, done.stderr)
        for path, mode in zip(paths, modes, strict=True):
            path.chmod(mode)
    assert ordinary("check", "--data-dir", daemon.data).returncode == 0


def test_a_reader_keeps_writers_away_and_a_killed_one_leaves_nothing_for_long(
    start: Callable[..., Daemon], place: Path
) -> None:
    daemon = fill(start)
    assert daemon.terminate() == 0
    (place / "tmp").mkdir()
    store, variables = ("--data-dir", str(daemon.data)), {"TMPDIR": str(place / "tmp")}
    with subprocess.Popen([BINARY, "export", *store], stdout=subprocess.PIPE, env=variables) as reader:
        assert reader.stdout
        assert reader.stdout.raw.read(1)  # type: ignore[attr-defined]
        assert run("check", *store, **variables).returncode == 0
        assert "another command uses the store" in run("gc", "--once", *store).stderr
        reader.kill()
    assert len(list((place / "tmp").iterdir())) == 1
    assert run("check", *store, **variables).returncode == 0
    assert list((place / "tmp").iterdir()) == []


@needs_root
def test_root_leaves_all_files_to_the_owner(start: Callable[..., Daemon], place: Path) -> None:
    daemon = fill(start)
    daemon.kill()
    (place / "imported").mkdir()
    give_away(place)
    store = ("--data-dir", str(daemon.data))
    export = subprocess.check_output([BINARY, "export", *store])
    subprocess.run([BINARY, "import", "--data-dir", place / "imported"], input=export, check=True)
    assert run("backup", *store, str(place / "copy")).returncode == 0
    assert run("gc", "--once", *store).returncode == 0
    assert [owners(place / name) for name in ("data", "imported", "copy")] == [{OTHER_USER}] * 3


@needs_root
def test_the_owner_reaches_a_backup_of_root_below_new_directories(
    start: Callable[..., Daemon], place: Path, ordinary: Callable[..., Any]
) -> None:
    daemon, copy = fill(start), place / "backups" / "may" / "monday"
    daemon.kill()
    give_away(place)
    subprocess.run([BINARY, "backup", "--data-dir", daemon.data, copy], check=True, umask=0o022)
    checked = ordinary("check", "--data-dir", copy)
    assert checked.returncode == 0, checked.stderr
    assert copy.stat().st_mode & 0o777 == 0o700


@needs_root
def test_a_file_of_root_gets_its_owner_while_the_store_is_open(
    start: Callable[..., Daemon], place: Path
) -> None:
    daemon = fill(start)
    daemon.kill()
    give_away(daemon.data)
    (place / "outside").write_text("")
    (daemon.data / "link").symlink_to(place / "outside")
    start()
    (daemon.data / "db" / "new").write_text("")
    until(lambda: owners(daemon.data / "db") == {OTHER_USER}, 60)
    assert (place / "outside").stat().st_uid == 0


@pytest.fixture
def cleanup() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as stack:
        yield stack


def dump_of(server: Redis) -> dict[Any, Any]:
    with RedisClient.from_url(server.url) as client:
        return {name: client.dump(name) for name in client.scan_iter()}


@pytest.fixture(params=["redis", "postgres", "0.2.0/dynamodb-2.jsonl.gz", "0.1.0/s3-1.jsonl.gz"])
def shared(
    request: pytest.FixtureRequest,
    place: Path,
    start: Callable[..., Daemon],
    cleanup: contextlib.ExitStack,
) -> tuple[list[str], Callable[[], object]]:
    """A shared store that a sidecar would change. Gives its options, and a way to its contents."""
    if request.param == "redis":
        redis = Redis(place)
        shutil.copy(stored.FIXTURES / "0.1.0/redis-1.rdb", redis.place / "dump.rdb")
        cleanup.callback(redis.kill)
        with RedisClient.from_url(redis.start().url) as client:
            client.execute_command("ACL SETUSER default -@write")
        return ["--storage=redis", f"--redis-url={redis.url}"], lambda: dump_of(redis)
    if request.param == "postgres":
        postgres = Postgres().start()
        cleanup.callback(postgres.close)
        options = ["--storage=postgres", f"--postgres-url={postgres.url}", "--create"]
        daemon = start(*options)
        with aft.Client(daemon.ipc, deadline=60) as client:
            client.put_many(VALUES)
        assert daemon.terminate() == 0
        postgres.sql("ALTER DATABASE postgres SET default_transaction_read_only = on")
        return options, postgres.dump
    server = (S3 if "s3" in request.param else DynamoDb)(place / "server")
    cleanup.callback(server.kill)
    if not server.is_ours:
        pytest.skip("needs a server that can be stopped")
    stored.load(request.param, server)
    return server.options, lambda: cloud.read_all(server)


def test_each_reader_leaves_a_shared_store_as_it_is(
    shared: tuple[list[str], Callable[[], object]], place: Path
) -> None:
    options, contents = shared
    before = contents()
    assert before
    for command in (["check"], ["inspect"], ["export"], ["backup", str(place / "copy")]):
        subprocess.run(
            [BINARY, *command, *options],
            env={**os.environ, **CREDENTIALS},
            capture_output=True,
            check=True,
        )
    assert contents() == before
