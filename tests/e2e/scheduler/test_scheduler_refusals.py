"""If the store cannot take a call, its caller waits or gets an error, and no future."""

from __future__ import annotations

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from aft_cloudburst import CallFailed, Continuation, Refused, Timeout, Unavailable

from scheduler_rig import orders, sites
from scheduler_rig.client import CLIENT_MARKS, ClientError
from scheduler_rig.cluster import running
from scheduler_rig.orders import RECORDS, WORK, Order, occupied

pytestmark = CLIENT_MARKS
DEADLINE_S = 2
VALUE_BYTES_MAX = 100_000


@pytest.fixture(scope="module")
def cluster():
    limit = [f"--value-bytes-max={VALUE_BYTES_MAX}"]
    with running(nodes=1, options=[f"--deadline={DEADLINE_S}"], of_sidecars=limit) as started:
        client = started.own_client()

        def has_deployed():
            # On a busy machine, an executor may need longer than the deadline to load the functions.
            with contextlib.suppress(Refused, Unavailable):
                return orders.deploy(client) and orders.deploy(client, orders.functions.pad, "pad")
            return False

        started.wait_for(has_deployed, "the deployments")
        yield started


@pytest.fixture(scope="module")
def client(cluster):
    return cluster.own_client()


@contextlib.contextmanager
def full(redis):
    redis.cli("CONFIG", "SET", "maxmemory", "1")
    try:
        yield
    finally:
        redis.cli("CONFIG", "SET", "maxmemory", "0")


def check_that_none_has_run(cluster, client, place, refused):
    orders.wait_until_idle(client)
    assert cluster.stored_keys(RECORDS) == []
    Order(place).submit(client).check_done_once(client)
    assert refused.runs() == []


def test_arguments_above_the_limit_for_a_value_fail_only_their_own_call(cluster, client, tmp_path):
    large = Order(tmp_path)
    large.arguments[WORK].append(b"x" * VALUE_BYTES_MAX)
    small = [Order(tmp_path) for _ in range(20)]
    # The records of concurrent calls share a commit.
    with ThreadPoolExecutor(len(small) + 1) as threads:
        submitted = [threads.submit(order.submit, client) for order in [*small[:10], large, *small[10:]]]
    with pytest.raises(Refused, match=r"has not run.*value-bytes-max"):
        submitted.pop(10).result()
    for submission in submitted:
        submission.result().check_done_once(client)
    check_that_none_has_run(cluster, client, tmp_path, large)
    # A direct call is not stored.
    assert [large.invoke(client)] == large.commits(client)


def test_a_result_that_is_too_large_for_its_continuation_fails_the_call(client, tmp_path):
    first, second = Order(tmp_path), Order(tmp_path)
    first.arguments[WORK].append(VALUE_BYTES_MAX)
    first.submit(client, "pad", continuation=Continuation(WORK, second.arguments))
    with pytest.raises(CallFailed, match="value-bytes-max"):
        client.future(first.future).get()
    assert (first.commits(client), second.runs()) == ([], [])


def test_a_full_store_refuses_new_calls_and_keeps_the_accepted_ones(cluster, client, tmp_path):
    stock = cluster.client()
    refused = Order(tmp_path)
    with occupied(client, tmp_path) as accepted, full(cluster.server):
        for order in accepted:
            order.release()
        with pytest.raises(ClientError, match="RuntimeError"):
            stock.call_dag(WORK, refused.arguments)
    for order in accepted:
        try:
            order.check_done_once(client)
        except CallFailed:
            assert order.commits(client) == []
    check_that_none_has_run(cluster, client, tmp_path, refused)


def test_without_a_sidecar_a_caller_gets_no_future(cluster, client, tmp_path):
    order = Order(tmp_path)
    with cluster.without_sidecar("node0"):
        cluster.wait_for(
            lambda: all(own["state"] == "dead" for own in client.calls()["executors"]), "the news"
        )
        with pytest.raises(Timeout) as raised:
            order.submit(client, timeout=3 * DEADLINE_S)
    orders.wait_until_idle(client)
    # The time can end while the scheduler has the call, which then goes on.
    assert len(order.commits(client)) <= (0 if raised.type is Unavailable else 1)


@pytest.mark.parametrize("store", [sites.redis, sites.postgres])
def test_while_the_store_is_down_a_caller_waits_and_accepted_calls_stay(store, tmp_path):
    with running(store, nodes=1) as cluster, ThreadPoolExecutor(1) as threads:
        client = cluster.own_client()
        orders.deploy(client)
        with occupied(client, tmp_path) as accepted:
            cluster.kill_store()
        waiting = Order(tmp_path)
        submission = threads.submit(waiting.submit, client)
        time.sleep(5)
        assert (submission.done(), waiting.runs()) == (False, [])
        cluster.server.start()
        for order in [*accepted, submission.result()]:
            order.check_done_once(client)
