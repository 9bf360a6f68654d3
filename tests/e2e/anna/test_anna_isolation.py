"""An existing store in Anna gets isolation levels, by the steps of the manual."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import aft
import pytest

from anna import Reader, Server, ours, storage
from daemon import run, until
from ports import free_offset

pytestmark = ours

FLAG = "--anna-isolation"
CALLERS, CALLS = 8, 10


@pytest.fixture
def anna():
    server = Server()
    yield server
    server.kill()


def options(anna, *more):
    return storage(anna, "--port-offset", free_offset(), *more)


def refusal(daemon):
    until(lambda: not daemon.is_alive())
    return daemon.logged()


def check_config(anna, place, *more):
    return run(
        "sidecar", "--check-config=connect", "--ipc-dir", str(place / "checked"), *options(anna, *more)
    )


def count(txn):
    for key in ("plain", "committed"):
        txn.put(key, b"%d" % (int(txn.get(key)) + 1))


def test_a_switched_store_counts_exactly_from_its_old_values(anna, start, launch):
    with Reader(anna.routing) as store:
        store.put_object("plain", b"100")
    old = start(*options(anna), name="old")
    assert f"runs without {FLAG}" in refusal(launch(*options(anna, FLAG), name="early"))
    with aft.Client(old.ipc) as client:
        client.put("committed", b"200")
        with pytest.raises(aft.AftError, match=FLAG):
            client.run(count, isolation="update-atomic")
    assert old.terminate() == 0

    starting = [launch(*options(anna, FLAG), name=name) for name in ("one", "two")]
    sidecars = [daemon.wait_until_ready() for daemon in starting]
    sidecars.append(start(*options(anna), name="following"))
    assert FLAG in refusal(launch(*options(anna, f"{FLAG}=false"), name="late"))

    def call(number):
        with aft.Client(sidecars[number % len(sidecars)].ipc, deadline=120) as client:
            for _ in range(CALLS):
                client.run(count, isolation="update-atomic")

    with ThreadPoolExecutor(CALLERS) as pool:
        list(pool.map(call, range(CALLERS)))
    total = CALLERS * CALLS
    with Reader(anna.routing) as store:
        store.until_published({"plain": b"%d" % (100 + total), "committed": b"%d" % (200 + total)})


def test_a_check_of_the_configuration_agrees_with_the_start(anna, start, tmp_path):
    old = start(*options(anna), name="old")
    early = check_config(anna, tmp_path, FLAG)
    assert (early.returncode, f"runs without {FLAG}" in early.stdout + early.stderr) == (64, True)
    assert old.terminate() == 0
    assert check_config(anna, tmp_path, FLAG).returncode == 0
    assert check_config(anna, tmp_path, f"{FLAG}=false").returncode == 0, "a check switches nothing"

    start(*options(anna, FLAG), name="new")
    assert check_config(anna, tmp_path).returncode == 0
    refused = check_config(anna, tmp_path, f"{FLAG}=false")
    assert (refused.returncode, "isolation levels" in refused.stdout + refused.stderr) == (64, True)


def test_a_lock_holds_on_another_sidecar(anna, start):
    one, two = (start(*options(anna, FLAG), name=name) for name in ("one", "two"))
    with aft.Client(one.ipc) as first, aft.Client(two.ipc) as second:
        with first.lock("report") as held:
            token = held.token
            with pytest.raises(aft.LockHeld), second.lock("report", wait=0):
                pass
        with second.lock("report", wait=30) as later:
            assert later.token > token
