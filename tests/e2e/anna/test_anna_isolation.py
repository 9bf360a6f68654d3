"""A new store in Anna gets isolation levels, and an existing one only by the steps of the manual."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import aft
import pytest

from anna import IP, Reader, Server, ours
from daemon import run, until
from ports import free_offset

pytestmark = ours

FLAG = "--anna-isolation"
WITHOUT = f"{FLAG}=false"
CALLERS, CALLS = 8, 10


@pytest.fixture
def anna():
    server = Server()
    yield server
    server.kill()


def options(anna, *more):
    store = ("--storage", "anna", "--anna-routing", anna.routing, "--ip", IP)
    return (*store, "--port-offset", free_offset(), *more)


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


def test_sidecars_that_start_together_on_a_new_store_all_have_the_levels(anna, launch):
    starting = [launch(*options(anna), name=f"node{number}") for number in range(4)]
    for number, sidecar in enumerate(starting, 1):
        with aft.Client(sidecar.wait_until_ready().ipc, deadline=120) as client:
            assert client.increment("counter") == number


def test_a_store_without_the_levels_is_refused_until_the_operator_has_chosen(
    anna, start, launch, tmp_path
):
    old = start(*options(anna, WITHOUT), name="old")
    with aft.Client(old.ipc) as client:
        client.put("key", b"kept")
    assert old.terminate() == 0
    assert WITHOUT in refusal(launch(*options(anna), name="undecided"))
    assert check_config(anna, tmp_path).returncode == 64
    assert run("backup", "--commits-only", *options(anna), str(tmp_path / "copy")).returncode == 0

    for number, choice in enumerate(["--default-isolation=read-atomic", "--consistency=lww", WITHOUT]):
        with aft.Client(start(*options(anna, choice), name=f"chosen{number}").ipc) as client:
            assert client.get("key") == b"kept"


def test_a_switched_store_counts_exactly_from_its_old_values(anna, start, launch):
    with Reader(anna.routing) as store:
        store.put_object("plain", b"100")
    old = start(*options(anna, WITHOUT), name="old")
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
    old = start(*options(anna, WITHOUT), name="old")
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
