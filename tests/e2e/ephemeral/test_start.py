"""`aft.start`: a sidecar as the child of a Python process."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pickle
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import aft
import aft.aio
import pytest

from children import STORES, Stores, is_alive, line_of, python, server_of
from daemon import BINARY, run, until
from ports import free_port
from postgres_server import Postgres
from redis_server import Redis

SERVING = """
import sys, aft
client = aft.start(sys.argv[1])
with client.transaction() as txn:
    txn.put("never", txn.get("never") or b"committed")
    print(client._driver.transport.address)
    for line in sys.stdin:
        print(client.increment("count", 1))
"""

FORKING = """
import ctypes, os, signal, sys, aft
client = aft.start(sys.argv[1])
client.increment("count", 1)
lock_file = client._driver.transport.address + "/.aft.lock"
# uWSGI forks without Python's hooks.
for fork in (os.fork, ctypes.PyDLL(None).fork):
    os.kill(int(open(lock_file).read()), signal.SIGKILL)
    workers = []
    for _ in range(3):
        if not (worker := fork()):
            for _ in range(5):
                client.run(lambda txn: txn.increment("count", 1))
            client.close()
            os._exit(0)
        workers.append(worker)
    assert [os.waitpid(worker, 0)[1] for worker in workers] == [0, 0, 0]
    print(int(client.get("count")))
print(int(open(lock_file).read()))
"""

CONSUMING = """
import sys, aft
client = aft.start(sys.argv[1])
client.run(lambda txn: txn.emit("jobs", b"1"))
for message in client.consume("jobs", "workers", lease=3600):
    print(client._driver.transport.address)
    sys.stdin.read()
"""


@pytest.fixture(autouse=True)
def program(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AFT_BIN", BINARY)
    # These name another sidecar.
    monkeypatch.setenv("AFT_IPC_DIR", "http://127.0.0.1:1")
    monkeypatch.setenv("AFT_ADMIN", "127.0.0.1:1")


def directory_of(client: Any) -> str:
    return str(client._driver.transport.address)


def kill_child(client: Any) -> None:
    child = server_of(directory_of(client))
    os.kill(child, signal.SIGKILL)
    until(lambda: not is_alive(child))


@pytest.mark.parametrize("kind", STORES)
def test_the_child_is_started_again_and_ends_with_its_client(kind: str, stores: Stores) -> None:
    url = stores.url(kind)
    with aft.start(url, codec=aft.JSON) as client:
        client.put("key", [1])
        kill_child(client)
        with ThreadPoolExecutor(4) as threads:
            assert list(threads.map(client.get, ["key"] * 8)) == [[1]] * 8
        kill_child(client)
        with client.transaction() as txn:
            txn.put("key", [2])
        child, copy = server_of(directory_of(client)), pickle.dumps(client)
    until(lambda: not is_alive(child))
    # Another test's child may be the one that removes it.
    until(lambda: not Path(directory_of(client)).exists())
    with pytest.raises(aft.InvalidRequest, match="closed"):
        client.get("key")
    with pickle.loads(copy) as again:
        assert again.get("key") == [2]


def test_a_child_that_is_started_again_makes_no_empty_store(place: Path) -> None:
    data, moved = place / "data", place / "moved"
    with aft.start(data, flags=["--create"], restart_deadline=0.1, deadline=5) as client:
        client.put("key", b"value")
        kill_child(client)
        data.rename(moved)
        with pytest.raises(aft.SidecarUnavailable, match="holds no store"):
            client.get("key")
        assert not data.exists()
        moved.rename(data)
        assert client.get("key") == b"value"


def test_an_asyncio_client_starts_its_child_again(place: Path) -> None:
    async def use() -> None:
        async with await aft.aio.start(place / "data") as client:
            await client.put("key", b"value")
            kill_child(client)
            assert await asyncio.gather(*(client.get("key") for _ in range(8))) == [b"value"] * 8

    asyncio.run(use())


@pytest.mark.parametrize("is_async", [False, True])
def test_a_request_that_a_dying_child_has_not_read_goes_to_the_next(place: Path, is_async: bool) -> None:
    def doom(client: Any) -> None:
        child = server_of(directory_of(client))
        os.kill(child, signal.SIGSTOP)
        until(lambda: "T (stopped)" in Path(f"/proc/{child}/status").read_text())
        threading.Timer(0.2, os.kill, (child, signal.SIGKILL)).start()

    async def use() -> None:
        async with await aft.aio.start(place / "data") as client:
            await client.put("key", b"value")
            doom(client)
            async with client.step(id=aft.new_id(), name="first") as txn:
                assert await txn.get("key") == b"value"

    if is_async:
        asyncio.run(use())
        return
    with aft.start(place / "data") as client:
        client.put("key", b"value")
        doom(client)
        with client.step(id=aft.new_id(), name="first") as txn:
            assert txn.get("key") == b"value"


def test_the_error_of_a_child_advises_no_daemon(place: Path) -> None:
    with aft.start(place / "data") as client:
        client.put("key", b"value")
        child = server_of(directory_of(client))
        client._settings.deadline_s = 0.1
        os.kill(child, signal.SIGSTOP)
        until(lambda: "T (stopped)" in Path(f"/proc/{child}/status").read_text())
        try:
            with pytest.raises(aft.SidecarAway, match="the next request starts it"):
                client.get("key")
        finally:
            os.kill(child, signal.SIGCONT)


def test_the_child_outlives_an_interrupt_and_ends_with_a_killed_parent(place: Path) -> None:
    with python(SERVING, str(place / "data")) as parent:
        child = server_of(line_of(parent))
        os.kill(child, signal.SIGINT)
        assert line_of(parent, after="") == "1"
        assert is_alive(child)
    until(lambda: not is_alive(child))


def test_the_child_releases_the_message_of_its_killed_parent(place: Path) -> None:
    # The end of the child races with the release.
    for number in range(5):
        store = str(place / f"data-{number}")
        with python(CONSUMING, store) as parent:
            child = server_of(line_of(parent))
        until(lambda: not is_alive(child))  # noqa: B023
        with aft.start(store) as client:
            assert [message.deliveries for message in client.consume("jobs", "workers")] == [2]


def test_a_second_process_joins_the_sidecar_of_an_embedded_store(place: Path) -> None:
    (place / "link").symlink_to("data")
    with python(SERVING, str(place / "data")) as first:
        directory = line_of(first)
        child = server_of(directory)
        with aft.start(place / "link") as client, client.transaction() as txn:
            assert directory_of(client) == directory
            txn.put("key", b"value")
            first.kill()
            first.wait()
            assert txn.get("never") is None
    until(lambda: not is_alive(child))


@pytest.mark.parametrize("kind", ["postgres", "embedded"])
def test_forked_workers_share_the_child_and_start_it_again(kind: str, stores: Stores) -> None:
    with python(FORKING, stores.url(kind)) as server:
        assert [line_of(server), line_of(server)] == ["16", "31"]
        child = int(line_of(server))
    until(lambda: not is_alive(child))


def test_no_password_shows(stores: Stores, capfd: pytest.CaptureFixture[str]) -> None:
    redis = Redis(stores.place).start()
    stores.stack.callback(redis.kill)
    redis.cli("CONFIG", "SET", "requirepass", "right-secret")
    with aft.start(redis.url.replace("//", "//:right-secret@"), flags=["--log", "debug"]) as client:
        client.put("key", b"value")
        child = Path(f"/proc/{server_of(directory_of(client))}")
        shown = [(child / "cmdline").read_text(), (child / "environ").read_text(), repr(client)]
    for url, kind, cause in [
        (redis.url.replace("//", "//:wrong-secret@"), aft.StoreUnavailable, "(?i)password"),
        (stores.postgres.url_of("stranger:wrong-secret"), aft.StoreUnavailable, "does not exist"),
        (f"postgres://u:wrong-secret@127.0.0.1:{free_port()}/db", aft.StoreUnavailable, "refused"),
        ("redis://:wrong-secret#@127.0.0.1", aft.InvalidRequest, "not valid"),
        ("mysql://u:wrong-secret@127.0.0.1", aft.InvalidRequest, "a store is postgres://"),
        ("anna://u:wrong-secret@127.0.0.1", aft.InvalidRequest, "--storage anna --anna-routing"),
        ("jdbc:postgresql://u:wrong-secret@127.0.0.1", aft.InvalidRequest, "without jdbc:"),
        ("Host=127.0.0.1;Password=wrong-secret", aft.InvalidRequest, "another driver"),
        ('"redis://:wrong-secret@127.0.0.1"', aft.InvalidRequest, "in quotes"),
        ("u:wrong-secret@127.0.0.1/db", aft.InvalidRequest, "no scheme"),
    ]:
        with pytest.raises(kind, match=cause) as raised:
            aft.start(url)
        shown.append(str(raised.value))
    assert "-secret" not in "".join([*shown, *capfd.readouterr()])


@pytest.mark.parametrize(
    "address", ["127.0.0.1:6379", "localhost:5432/shop", "localhost", "sqlite:shop"]
)
def test_an_address_without_a_scheme_becomes_no_directory(
    address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(aft.InvalidRequest, match="no scheme"):
        aft.start(address)
    assert list(tmp_path.iterdir()) == []


def test_the_addresses_of_psql_and_sqlalchemy_name_postgresql(
    stores: Stores, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    url = stores.url("postgres")
    pairs = f"host=127.0.0.1 port={stores.postgres.port} user=postgres dbname=postgres"
    of_sqlalchemy = url.replace("postgres:", "postgresql+psycopg:")
    for count, address in enumerate([url, pairs, f"keepalives=1 {pairs}", of_sqlalchemy]):
        with aft.start(address) as client:
            kill_child(client)
            assert client.increment("count") == count + 1
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("name", ["shop.db", "year=2026/shop", "host=db"])
def test_a_directory_with_an_odd_name_stays_one(
    name: str, place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(place)
    aft.start(f"./{name}").close()
    with aft.start(name) as client:
        client.put("key", b"value")
        monkeypatch.chdir("/")
        kill_child(client)
        assert client.get("key") == b"value"


def test_a_store_opens_without_a_working_directory(place: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (place / "release").mkdir()
    monkeypatch.chdir(place / "release")
    monkeypatch.setenv("PATH", ".:" + os.environ["PATH"])
    (place / "release").rmdir()
    for count in (1, 2):
        with aft.start(place / "data") as client:
            assert client.increment("count") == count
    assert "no damage" in run("check", "--data-dir", str(place / "data")).stdout
    with pytest.raises(aft.InvalidRequest, match="working directory was deleted"):
        aft.start("data")


def test_the_address_of_another_driver_works(stores: Stores) -> None:
    url = stores.url("postgres").replace("postgres:", "postgresql+asyncpg:", 1)
    with aft.start(url + "?ssl=prefer&prepared_statement_cache_size=0") as client:
        client.put("key", b"value")
    with pytest.raises(aft.StoreUnavailable, match="TLS"):
        aft.start(url + "?ssl=require")


def test_threads_go_on_in_the_open_connection_when_the_password_has_changed(stores: Stores) -> None:
    postgres = Postgres()
    stores.stack.callback(postgres.close)
    rules = postgres.place / "data/pg_hba.conf"
    rules.write_text("host all shop 127.0.0.1/32 scram-sha-256\n" + rules.read_text())
    postgres.start().sql("CREATE ROLE shop LOGIN SUPERUSER PASSWORD 'first'")
    with aft.start(postgres.url_of("shop:first"), deadline=60) as client, ThreadPoolExecutor(8) as pool:
        client.put("key", b"value")
        postgres.sql("ALTER ROLE shop PASSWORD 'second'")
        list(pool.map(lambda number: client.put(f"key-{number}", b""), range(32)))
        assert len(list(client.scan("key-"))) == 32


def test_errors_say_what_to_do(stores: Stores) -> None:
    url = stores.url("postgres")
    with pytest.raises(aft.SidecarUnavailable, match="pip install"):
        aft.start(url, program=stores.place / "aft")
    with pytest.raises(aft.InvalidRequest, match="--no-such-flag"):
        aft.start(url, flags=["--no-such-flag"])
    stores.postgres.sql("CREATE ROLE guest LOGIN")
    with pytest.raises(aft.StoreUnavailable, match="permission denied"):
        aft.start(stores.postgres.url_of("guest"))


def test_short_lived_children_collect_the_garbage(stores: Stores) -> None:
    url = stores.url("postgres")
    flags = ["--txn-lifetime=0.5s", "--txn-timeout=0.5s", "--clock-bound=0.5s", "--retry-window=5s"]
    with aft.start(url, flags=[*flags, "--collect-garbage=false"]) as client:
        for number in range(20):
            client.put_many({"kept": b"%d" % number, "deleted": b""})
        client.delete("deleted")

    def is_collected() -> bool:
        with aft.start(url, flags=flags) as client, contextlib.suppress(aft.RetryableError):
            assert client.get("kept") == b"19"
        versions = "SELECT count(*) FROM aft.versions WHERE key IN ('kept', 'deleted')"
        return stores.postgres.sql(versions) == "1"

    until(is_collected, 60)
