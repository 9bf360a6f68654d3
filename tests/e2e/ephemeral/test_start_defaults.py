"""Decorated functions and the fixture of pytest follow `aft.start`."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import aft
import pytest

from daemon import BINARY, Daemon

SHOP = """
import asyncio, os, aft, aft.aio

client = aft.start(os.environ["STORE_URL"], codec=aft.JSON)
other = asyncio.run(aft.aio.start(os.environ["STORE_URL"], codec=aft.JSON))

@aft.transactional
def order(txn):
    txn.put("stock", txn.get("stock") - 1)

@aft.transactional
async def order_later(txn):
    await txn.put("stock", await txn.get("stock") - 1)
"""

TESTS = """
import asyncio, os, subprocess, sys
import aft, shop

def test_orders(aft_sidecar):
    shop.client.put("stock", 6)
    shop.order()
    asyncio.run(shop.order_later())
    asyncio.run(shop.other.increment("stock", -1))
    with aft.start(os.environ["STORE_URL"] + "-late", codec=aft.JSON) as late:
        late.increment("stock", -1)
        shop.order()
    assert aft_sidecar.values == {"stock": b"1"}
    subprocess.run([sys.executable, "-c", "import shop; shop.client.put('stock', 0)"])
    if not isinstance(aft_sidecar, aft.testing.FakeAft):
        command = [os.environ["AFT_BIN"], "put", "--store", os.environ["STORE_URL"], "stock", "7"]
        subprocess.run(command, check=True)
        assert aft_sidecar.values == {"stock": b"7"}
"""


WAITS = """
import asyncio, pickle
import aft, shop

def test_waits(aft_sidecar):
    shop.client.run(lambda txn: [txn.emit("jobs", b"%d" % n, delay=n * 3600) for n in (1, 4)])
    assert [one.payload for one in shop.client.consume("jobs", "all", wait=2 * 3600)] == [b"1"]

    async def rest():
        return [one.payload async for one in shop.other.consume("jobs", "all", wait=2 * 3600)]

    assert asyncio.run(rest()) == [b"4"]
    pickle.dumps(shop.client.with_codec(aft.TEXT))
"""


def python(place: Path, *arguments: str, **variables: str) -> str:
    inherited = {
        name: text for name, text in os.environ.items() if not name.startswith(("AFT", "PYTEST"))
    }
    variables |= {"AFT_BIN": BINARY, "STORE_URL": str(place / "data"), "TMPDIR": str(place)}
    (place / "shop.py").write_text(SHOP)
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=place,
        env=inherited | variables,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


@pytest.fixture
def stocked(place: Path) -> Path:
    with aft.start(place / "data", program=BINARY) as client:
        client.put("stock", b"100")
    return place


def stock_in(place: Path) -> bytes | None:
    with aft.start(place / "data", program=BINARY) as client:
        return client.get("stock")


def test_decorated_functions_of_both_kinds_use_the_started_store(stocked: Path) -> None:
    python(stocked, "-c", "import asyncio, shop; shop.order(); asyncio.run(shop.order_later())")
    assert stock_in(stocked) == b"98"


def test_a_decorated_function_needs_no_variable_for_the_client(stocked: Path) -> None:
    code = "import aft; aft.start('data'); aft.transactional(lambda txn: txn.increment('stock'))()"
    python(stocked, "-c", code)
    assert stock_in(stocked) == b"101"


def test_a_program_that_starts_its_store_twice_ends_without_a_traceback(place: Path) -> None:
    code = """
import aft
client = aft.start("data")
aft.transactional(lambda txn: txn.put("stock", b"1"))()
client = aft.start("data", on_retry=lambda retry: None)
"""
    variables = {name: text for name, text in os.environ.items() if not name.startswith("AFT")}
    command, variables["AFT_BIN"] = [sys.executable, "-c", code], BINARY
    done = subprocess.run(command, cwd=place, env=variables, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


def test_the_started_store_comes_before_a_sidecar_that_happens_to_run(
    stocked: Path, start: Callable[..., Daemon]
) -> None:
    daemon = start(data=stocked / "other")
    code = f"import aft._transport.directory as d; d.DEFAULT_DIR = {str(daemon.ipc)!r}"
    python(stocked, "-c", f"{code}; import shop; shop.order()")
    assert stock_in(stocked) == b"99"


def test_a_decorated_function_does_not_guess_between_a_store_and_a_named_sidecar(
    stocked: Path, start: Callable[..., Daemon]
) -> None:
    daemon = start(data=stocked / "other")
    code = """
import aft, pytest, shop
count = aft.transactional(lambda txn: txn.increment("stock"))
with pytest.raises(aft.InvalidRequest, match="aft.use"):
    count()
aft.use(aft.Client())
print(count())
"""
    assert python(stocked, "-c", code, AFT_IPC_DIR=str(daemon.ipc)) == "1"
    assert stock_in(stocked) == b"100"


def test_a_decorated_function_does_not_guess_between_two_stores(stocked: Path) -> None:
    code = """
import aft, pytest, shop
with aft.start("second"), pytest.raises(aft.InvalidRequest, match="several stores"):
    shop.order()
shop.order()
"""
    python(stocked, "-c", code)
    assert stock_in(stocked) == b"99"


def test_the_started_clients_have_the_clock_of_the_fake(place: Path) -> None:
    (place / "test_waits.py").write_text(WAITS)
    plugin = [
        "-p",
        "aft.testing.plugin",
        "-p",
        "pytest_timeout",
        "--timeout=60",
        "-p",
        "no:cacheprovider",
    ]
    assert "1 passed" in python(place, "-m", "pytest", *plugin, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")


def test_a_test_with_the_fixture_reaches_no_real_store(stocked: Path) -> None:
    (stocked / "test_shop.py").write_text(TESTS)
    plugin = ["-p", "aft.testing.plugin", "--aft", "both", "-p", "no:cacheprovider"]
    assert "2 passed" in python(stocked, "-m", "pytest", *plugin, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert stock_in(stocked) == b"100"
    assert not (stocked / "data-late").exists()
