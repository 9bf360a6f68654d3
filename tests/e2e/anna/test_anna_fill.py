"""A replica of Anna returns without its data. Reads repair it, and `aft anna-fill` fills it."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import aft
import pytest
from aft._wire import anna_pb2

from anna import IP, Reader, ReaderAt, Server, ours
from daemon import BINARY, Daemon, until
from test_anna_lattices import elements, put
from test_anna_replicas import NEVER_S, Replicas, replicas_with
from wire import Raw

pytestmark = ours

MAY_RESTART = "The next storage node may restart"


@pytest.fixture
def replicas() -> Iterator[Replicas]:
    both = Replicas(more=("--short-rejoin",))
    yield both
    both.kill()


def options(routing: str) -> list[str]:
    return [
        "--storage",
        "anna",
        "--anna-isolation=false",
        "--anna-routing",
        routing,
        "--ip",
        IP,
        "--anna-durability",
        "living",
    ]


def fill(routing: str, *more: str) -> subprocess.CompletedProcess[str]:
    command = [BINARY, "anna-fill", *options(routing), *more]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def restart(server: Server) -> None:
    server.kill()
    server.start()


def test_a_rolling_restart_with_fills_loses_nothing(
    replicas: Replicas, start: Callable[..., Daemon], tmp_path: Path
) -> None:
    values = {f"key {number}": b"%d" % number for number in range(100)} | {"large": bytes(100_000)}
    foreign = {"funcs/pay": b"code", "uploaded": b"object"}
    (tmp_path / "keys").write_bytes(b"\xef\xbb\xbfuploaded \r\nmisspelled\r\n")
    with Reader(replicas.one.routing) as store:
        for key, value in foreign.items():
            store.put_object(key, value)
        functions = anna_pb2.SetValue(values=[b"funcs/pay"]).SerializeToString()
        store.put("funcs/index-allfuncs", anna_pb2.SET, functions)
    replicas.until_told()
    node = start(*options(replicas.routing))
    with aft.Client(node.ipc) as client:
        for key, value in values.items():
            client.put(key, value)
        client.run(lambda txn: txn.put("once", b"first"), id="order-17")
    with ReaderAt(replicas.one) as store:
        store.until_published(values)
    node.kill()

    for server in replicas.servers:
        restart(server)
        checked = fill(replicas.routing, "--check")
        assert (checked.returncode, MAY_RESTART in checked.stdout) == (1, False)
        assert "a replica lacks names" in checked.stderr
        filled = fill(replicas.routing, "--keys", str(tmp_path / "keys"))
        assert (filled.returncode, MAY_RESTART in filled.stdout) == (0, True), filled.stderr
        assert 'no replica has 1 of the keys in --keys, such as ["misspelled"]' in filled.stdout
        assert fill(replicas.routing, "--check", "--no-other-keys").returncode == 0

    with ReaderAt(replicas.one) as store:
        store.until_published(values)
    node = start(*options(replicas.routing))
    with aft.Client(node.ipc) as client:
        assert {key: client.get(key) for key in values | foreign} == values | foreign
        client.run(lambda txn: txn.put("once", b"again"), id="order-17")
        assert client.get("once") == b"first"
    assert node.counter("aft_store_data_lost") == node.counter("aft_store_values_salvaged_total") == 0


def test_a_fill_finds_used_keys_and_dags_and_asks_for_the_rest(replicas, start):
    used = {f"account {number}": b"100" for number in range(100)}
    dags = {f"dag {number}": b"graph" for number in range(100)}
    assert fill(replicas.routing).returncode == 0
    with Reader(replicas.one.routing) as store:
        for key, value in (used | dags).items():
            store.put_object(key, value)
        store.put("aft-cloudburst/dags", anna_pb2.SET, elements(*map(str.encode, dags)))
    replicas.until_told()
    node = start(*options(replicas.routing))
    with aft.Client(node.ipc) as client:
        assert client.get_many(list(used)) == used
    assert node.terminate() == 0

    for server in replicas.servers:
        restart(server)
        unsure = fill(replicas.routing)
        assert (unsure.returncode, MAY_RESTART in unsure.stdout) == (1, False)
        assert "--keys" in unsure.stderr
        assert fill(replicas.routing, "--keys", "/dev/null").returncode == 1
        assert MAY_RESTART in fill(replicas.routing, "--no-other-keys").stdout
    with aft.Client(start(*options(replicas.routing)).ipc) as client:
        assert client.get_many(list(used | dags)) == used | dags


@pytest.mark.parametrize(("line_end", "last"), [("\r", "\r"), ("\r", "\n"), ("\r\n", ""), ("\n", "\n")])
def test_each_line_of_the_file_is_a_key_whatever_ends_it(tmp_path, line_end, last):
    keys = ["first", "second", "third"]
    (tmp_path / "keys").write_bytes((line_end.join(keys) + last).encode())
    with (
        replicas_with(NEVER_S) as replicas,
        ReaderAt(replicas.one) as whole,
        ReaderAt(replicas.two) as empty,
    ):
        for key in keys:
            whole.put_object(key, b"uploaded")
        filled = fill(replicas.routing, "--keys", str(tmp_path / "keys"))
        assert (filled.returncode, "warning" in filled.stdout) == (0, False)
        assert [key for key in keys if empty.lww(key)] == keys


def test_a_read_unites_the_parts_of_a_set_and_repairs_the_replicas(start):
    kinds = {"set": anna_pb2.SET, "ordered set": anna_pb2.ORDERED_SET}
    with (
        replicas_with(NEVER_S) as replicas,
        ReaderAt(replicas.one) as whole,
        ReaderAt(replicas.two) as returned,
        Raw(start(*options(replicas.routing)).ipc) as raw,
    ):
        for key, kind in kinds.items():
            whole.put(key, kind, elements(b"old"))
            put(raw, [(key, kind, elements(b"new"))])
            both = elements(b"new", b"old")
            assert {raw.get_response([key]).tuples[0].payload for _ in range(20)} == {both}
            until(lambda key=key, both=both: returned.get(key).payload == both)


def test_a_sidecar_names_a_returned_replica_and_repairs_what_it_reads(
    replicas: Replicas, start: Callable[..., Daemon]
) -> None:
    node = start(*options(replicas.routing), "--cache-bytes-max", "20")
    keys = [f"key-{number}" for number in range(100)]
    with aft.Client(node.ipc) as client:
        # Under a caller's id, each commit is an object of its own.
        for key in keys:
            with client.transaction(key) as txn:
                txn.put(key, bytes(100))
        # Gossip that is still pending would fill the returned replica, and leave nothing to repair.
        replicas.until_told()
        restart(replicas.two)
        with ReaderAt(replicas.two) as returned:

            def has_all() -> bool:
                missing = [key for key in keys if returned.lww(f"aft~o~{key}") is None]
                assert all(client.get(key) == bytes(100) for key in missing)
                return not missing

            until(has_all, 60)
    assert node.counter("aft_store_replica_repairs_total") >= 50
    until(lambda: "anna.replica_behind" in node.logged())


def test_no_node_may_restart_beside_a_dead_replica(replicas: Replicas) -> None:
    replicas.two.kill()
    filled = fill(replicas.one.routing, "--wait", "0")
    assert filled.returncode == 1
    assert "no storage node may restart now" in filled.stderr


def test_no_node_may_restart_without_a_second_replica() -> None:
    server = Server()
    try:
        filled = fill(server.routing)
    finally:
        server.kill()
    assert filled.returncode == 1
    assert "only one replica" in filled.stderr
