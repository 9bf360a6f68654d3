"""Cloudburst's own scheduler and executors run chains over two nodes, without the adapter.

CONTRIBUTING.md names the checkouts that these tests need. `test_anna_six_sockets.py` runs without them.
"""

from __future__ import annotations

import contextlib
import dataclasses
import os

import pytest

from cloudburst_cluster import checkout
from cloudburst_faults import stores
from cloudburst_faults.machines import Site
from cloudburst_stores import in_one_run
from own_executors import OwnExecutors

CALLS = int(os.environ.get("AFT_TEST_CALLS", "2000"))
pytestmark = [in_one_run, pytest.mark.timeout(900 + CALLS // 5)]


def repaired_aft_support():
    if not (path := os.environ.get("AFT_TEST_CLOUDBURST_SUPPORT")):
        pytest.skip("AFT_TEST_CLOUDBURST_SUPPORT names no repaired checkout of aft-support")
    master = checkout()
    _, *annas_client = master.path.split(os.pathsep)
    return dataclasses.replace(master, path=os.pathsep.join([path, *annas_client]))


def start_anna(site):
    """One replica, because Cloudburst's own programs read any replica, which may lag for seconds."""
    if os.environ.get("AFT_BENCH_ANNA_KVS"):
        return stores.real_anna(site, has_isolation=False, replicas=1)
    return stores.anna_server(site, has_isolation=False)


@pytest.fixture
def deploy(network, place):
    with contextlib.ExitStack() as cleanup:

        def start(installation, **how):
            site = Site(network, place, cleanup)
            cloudburst = OwnExecutors(site, start_anna(site), installation, **how)
            cloudburst.start()
            cloudburst.run("register")
            return cloudburst

        yield start


def check_load(cloudburst):
    """Return the writers and the readers. Each has run on both nodes, and seen only its own pair."""
    jobs = cloudburst.run("load", str(CALLS))
    assert len(jobs) == CALLS
    assert all(sorted(job["nodes"]) == sorted(node.ip for node in cloudburst.nodes) for job in jobs)
    writes = [job for job in jobs if job["stamp"]]
    assert all(job["seen"] == [job["stamp"]] * 2 for job in writes)
    reads = [job for job in jobs if not job["stamp"]]
    written = {(job["pair"], job["stamp"]) for job in writes}
    seen = {(job["pair"], value) for job in reads for value in job["seen"]}
    assert {value for _, value in seen - written} == {None, "uploaded"}
    assert len(seen & written) > len(writes) / 20, "the readers have seen too few commits to judge"
    return writes, reads


def check_single_calls(cloudburst):
    cloudburst.add_free_executors()
    answers = cloudburst.run("singles")
    assert [answer[0] for answer in answers] == list(range(20))
    assert {ip for _, ip in answers} == {node.ip for node in cloudburst.nodes}


def test_chains_of_aft_support_read_whole_pairs(deploy, place):
    cloudburst = deploy(repaired_aft_support(), scheduler_has_sidecar=True)
    for job in cloudburst.run("race", str(place)):
        assert [*job["seen"], job["again"]] == [job["before"]] * 3
    writes, reads = check_load(cloudburst)
    assert [job for job in writes if job["again"] != job["stamp"]] == []
    assert [job for job in reads if job["seen"][0] != job["seen"][1]] == []
    # A key that was missing may have a value when it is read again, so that a function can wait for it.
    assert [job for job in reads if job["seen"][0] not in (None, job["again"])] == []
    check_single_calls(cloudburst)


def test_master_runs_with_the_sidecar_as_its_cache(deploy):
    cloudburst = deploy(checkout(), scheduler_has_sidecar=False)
    check_load(cloudburst)
    check_single_calls(cloudburst)


def test_put_object_of_cloudbursts_own_client_replaces_a_commit_through_anna_only(deploy):
    cloudburst = deploy(checkout(), scheduler_has_sidecar=False, has_gateway=True)
    seen = cloudburst.run("restock")
    assert seen == [{"sold": ["sold"] * 2, "stored": ["restocked"] * 2, "read": ["restocked"] * 2}] * 2
    check_single_calls(cloudburst)
