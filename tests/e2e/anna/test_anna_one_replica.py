"""A sidecar refuses a real Anna that keeps one replica of each key, until the operator accepts that."""

from __future__ import annotations

import pytest

from anna import EXTERNAL, IP, Reader, ours
from daemon import run
from ports import free_offset

MARK = "ANNA_METADATA|aft-anna-server"


def options(server, *more):
    store = ("--storage", "anna", "--anna-routing", server.routing, "--ip", IP)
    return (*store, "--anna-isolation=false", "--port-offset", free_offset(), *more)


@ours
def test_the_test_server_needs_no_consent(server, store, start):
    assert store.lww(MARK)
    assert start(*options(server)).terminate() == 0


@pytest.mark.skipif(not EXTERNAL, reason="needs a real Anna in AFT_TEST_ANNA")
def test_a_real_anna_with_one_replica_needs_consent_but_can_be_inspected(server, start, place):
    with Reader(server.routing) as store:
        if len(store.threads_of("aft~format")) > 1:
            pytest.skip("this Anna has several replicas")
    where = ["--ipc-dir", str(place / "refused"), "--admin", "127.0.0.1:0"]
    for more in ([], ["--anna-durability=majority"], ["--check-config=connect"]):
        refused = run("sidecar", *where, *options(server, *more))
        assert refused.returncode != 0
        assert "only one replica" in refused.stdout + refused.stderr
    assert start(*options(server, "--anna-durability=any")).terminate() == 0
    assert run("inspect", *options(server)).returncode == 0
