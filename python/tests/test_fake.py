"""The fake refuses what the sidecar refuses, and the plug-in of pytest offers both."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

import aft
import aft.aio
from aft.testing import MemorySidecar
from tests.sidecar import BINARY, Sidecar
from tests.world import World


def test_a_key_has_a_limit(world: World) -> None:
    longest = "ü" * (16 << 10)
    world.client.put(longest, b"1")
    for call in (world.client.get, world.client.delete, lambda key: world.client.put(key, b"1")):
        with pytest.raises(aft.InvalidRequest, match="32769 bytes, at most 32768"):
            call(longest + "x")


def test_a_request_has_a_limit_of_keys(world: World) -> None:
    with pytest.raises(aft.InvalidRequest, match="65537 keys, at most 65536"):
        world.client_with(deadline=120).get_many(map(str, range(65_537)))


def test_a_value_has_a_limit(world: World) -> None:
    with pytest.raises(aft.InvalidRequest, match="value-bytes-max"):
        world.client.put("a", bytes((64 << 20) + 1))


def test_an_id_from_before_the_retry_window(world: World) -> None:
    with pytest.raises(aft.InvalidRequest, match="was made more than 7200s ago"):
        world.client.run(lambda txn: None, id="01700000-0000-7000-8000-000000000000")


def in_one_transaction(client: aft.Client, keys: int) -> None:
    with client.transaction(isolation="serializable") as txn:
        txn.get_many(map(str, range(keys)))
        txn.put("0", b"1")


PROBES = {
    "guards": lambda client, over: in_one_transaction(client, 10_000 + over),
    "scope": lambda client, over: client.increment("n", id="event", scope="s" * (256 + over)),
    "topic": lambda client, over: client.run(lambda txn: txn.emit("t" * (2048 + over), b"")),
    "group": lambda client, over: client.declare_group("topic", "g" * (2048 + over)),
    "amount": lambda client, over: client.increment(f"a{over}", 10 ** (999 + over)),
    "sum": lambda client, over: client.increment("sum", 1 if over else 10**1000 - 1),
}


def test_the_limits_are_those_of_the_sidecar(world: World) -> None:
    client = world.client_with(deadline=120)
    for name, probe in PROBES.items():
        probe(client, 0)
        with pytest.raises(aft.InvalidRequest):
            pytest.fail(f"{name}: {probe(client, 1)}")


@pytest.mark.parametrize("value", [None, 7, "text"])
def test_an_increment_under_the_id_of_a_function_is_refused(world: World, value: object) -> None:
    world.client.run(lambda txn: txn.put("f", b"1") or value, id="event")
    with pytest.raises(aft.IdReused):
        world.client.increment("g", id="event")


def test_a_duplicate_waits_for_the_first_delivery(world: World) -> None:
    runs = []

    async def work(txn: aft.aio.AsyncTransaction) -> None:
        runs.append(await txn.increment("n"))
        await asyncio.sleep(0.02)

    async def use(client: aft.aio.AsyncClient) -> list[aft.Result[None]]:
        return await asyncio.gather(*(client.run(work, id="event", wait=20) for _ in range(2)))

    assert (sorted(one.replayed for one in world.awaited(use)), runs) == ([False, True], [1])


def test_a_block_reads_a_value_that_expires_after_its_entry(world: World) -> None:
    other = world.client_with()
    world.client.put("lease", b"mine", ttl=2)
    with world.client.transaction() as txn:
        was_alive = other.get("lease") is not None
        world.wait(2, lambda: other.get("lease") is None)
        assert txn.get("lease") == b"mine" or not was_alive


USER_TESTS = """
import asyncio
import pytest
from aft import transactional

@transactional
def order(txn, item):
    txn[item] = b"ordered"

@transactional
async def order_soon(txn, item):
    await txn.put(item, b"ordered")

@pytest.mark.parametrize("item", ["lamp", "desk"])
def test_order(aft, item):
    order(item)
    asyncio.run(order_soon("chair"))
    assert aft.values == {item: b"ordered", "chair": b"ordered"}
    print("ran on", type(aft).__name__)
"""


@pytest.mark.parametrize(
    ("options", "kinds"),
    [([], ["FakeAft"] * 2), (["--aft", "both"], ["FakeAft"] * 2 + ["MemorySidecar"] * 2)],
)
def test_the_fixture_is_an_empty_default_sidecar(
    tmp_path: Path, options: list[str], kinds: list[str]
) -> None:
    if options and BINARY is None:
        pytest.skip("the daemon is not built")
    (tmp_path / "test_shop.py").write_text(USER_TESTS)
    command = [sys.executable, "-m", "pytest", "-qs", "-W", "error", *options]
    environment = {**os.environ, "AFT_BIN": BINARY or ""}
    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert sorted(line.split()[-1] for line in done.stdout.splitlines() if "ran on" in line) == kinds


def test_a_sidecar_that_cannot_start_says_why() -> None:
    with pytest.raises(aft.SidecarUnavailable, match="set AFT_BIN"):
        MemorySidecar(program="/nonexistent/aft")
    if BINARY is not None:
        with pytest.raises(aft.SidecarUnavailable, match="--no-such-option"):
            MemorySidecar("--no-such-option", program=BINARY)


MODULE_WITH_CLIENTS = """
import asyncio, os, pickle, subprocess, sys
import pytest
import aft as package, aft.aio

client = package.Client()
named = package.Client(os.environ["AFT_IPC_DIR"])
awaiting = package.aio.AsyncClient()

@pytest.fixture
def seeded():
    client.put("seed", b"1")

@pytest.mark.parametrize("again", [1, 2])
def test_clients(seeded, aft, again):
    named.put("named", b"1")
    package.Client().put("new", b"1")
    asyncio.run(awaiting.put("awaiting", b"1"))
    with client.transaction():
        assert aft.client().run(lambda txn: None).joined
    assert sorted(aft.values) == ["awaiting", "named", "new", "seed"]

def test_processes(aft):
    for made in ("aft.Client()", f"pickle.loads({pickle.dumps(named)!r})"):
        program = f"import aft, pickle; {made}.put('child', b'1')"
        child = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
        assert "child" in aft.values or "--aft=sidecar" in child.stderr
"""


@pytest.mark.skipif(BINARY is None, reason="the daemon is not built")
@pytest.mark.parametrize("way", ["call", "http"])
def test_the_fixture_keeps_a_modules_clients_from_the_real_sidecar(tmp_path, ipc_dir, way):
    (tmp_path / "test_shop.py").write_text(MODULE_WITH_CLIENTS)
    real = Sidecar.over(way, ipc_dir)
    try:
        environment = {**os.environ, "AFT_BIN": BINARY, "AFT_IPC_DIR": real.url}
        command = [sys.executable, "-m", "pytest", "-q", "--aft", "both"]
        subprocess.run(command, cwd=tmp_path, env=environment, check=True)
        with aft.Client(real.url) as client:
            assert list(client.scan()) == []
    finally:
        real.end()
