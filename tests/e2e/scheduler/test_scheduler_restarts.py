"""A call with a future outlives a scheduler that is killed or stopped, and takes effect once."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from aft_cloudburst import CallFailed, Cancelled, Client, Unavailable, UnknownFuture
from aft_cloudburst._client import blocking
from aft_cloudburst._client.steps import CLOSED_BY_PEER, Lost

from cloudburst_cluster import PATIENCE_S, error_of
from daemon import until
from scheduler_rig import orders, sites
from scheduler_rig.client import CLIENT_MARKS, name_in
from scheduler_rig.cluster import running
from scheduler_rig.orders import RECORDS, WORK, Order, occupied, story_of
from scheduler_rig.prelude import add

pytestmark = CLIENT_MARKS
on_all_stores = pytest.mark.parametrize("cluster", sites.ALL, indirect=True)
with_and_without_id = pytest.mark.parametrize("has_id", [False, True], ids=["no id", "id"])


@pytest.fixture(scope="module")
def cluster(request):
    with running(getattr(request, "param", sites.redis), nodes=1) as started:
        orders.deploy(started.own_client())
        yield started


@pytest.fixture
def client(cluster):
    with cluster.own_client() as connected:
        yield connected


def test_registered_code_and_its_calls_outlive_a_killed_scheduler(cluster, client, prefix, tmp_path):
    stock = cluster.client()
    dag = stock.deploy(add)
    with occupied(client, tmp_path):
        of_dag = stock.submit(dag, {add: [prefix + "dag"]}, output_key=prefix + "output")
        single = stock.call_function(name_in(dag, add), prefix + "single")
        cluster.restart_scheduler()
    assert [stock.get(of_dag), stock.get(single), stock.get_object(prefix + "output")] == [1, 1, 1]
    assert stock.run(dag, {add: [prefix + "dag"]}) == 2
    assert stock.get(stock.call_function(name_in(dag, add), prefix + "single")) == 2


def test_a_call_keeps_its_version_across_a_deployment_and_a_restart(cluster, client, prefix, tmp_path):
    first = orders.deploy(client, name=prefix)
    order = Order(tmp_path, is_held=True).submit(client, prefix).wait_for_runs()
    assert orders.deploy(client, orders.functions.work_anew, prefix) == first + 1
    cluster.restart_scheduler()
    assert story_of(client, order.future)["version"] == first
    order.release()
    order.check_done_once(client)
    assert Order(tmp_path).invoke(client, prefix) == "new version"


def test_a_call_outlives_its_dag_and_its_scheduler(cluster, client, prefix, tmp_path):
    orders.deploy(client, name=prefix)
    with occupied(client, tmp_path):
        order = Order(tmp_path).submit(client, prefix)
        client.delete_dag(prefix)
        cluster.restart_scheduler()
    order.check_done_once(client)


def test_calls_and_cancel_find_a_call_by_each_name_after_a_restart(cluster, client, prefix, tmp_path):
    with occupied(client, tmp_path):
        by_future = Order(tmp_path).submit(client)
        by_id = Order(tmp_path, has_id=True).submit(client)
        by_output = Order(tmp_path).submit(client, output_key=prefix)
        cluster.restart_scheduler()
        named = {by_future.future: by_future, by_id.options["client_id"]: by_id, prefix: by_output}
        for name, order in named.items():
            story = story_of(client, name)
            assert (story["id"], story["name"], story["ended"]) == (order.future, WORK, None)
            assert client.cancel(name)
    orders.wait_until_idle(client)
    for order in named.values():
        with pytest.raises(Cancelled):
            client.future(order.future).get()
        assert order.commits(client) == []


def test_the_error_of_a_repeated_submission_ends_its_first_copy(cluster, client, tmp_path, monkeypatch):
    order = Order(tmp_path, is_held=True, has_id=True)
    ask = blocking._Link.ask

    def lose_the_future(link, step):
        reply = ask(link, step)
        if order.folder.name.encode() not in step.body:
            return reply
        monkeypatch.undo()
        order.wait_for_runs()
        cluster.restart_scheduler()
        order.wait_for_runs(2)
        link.is_idle = False
        return Lost(CLOSED_BY_PEER, was_sent=True)

    monkeypatch.setattr(blocking._Link, "ask", lose_the_future)
    future = client.future(order.submit(client).future)
    assert client.calls(order.options["client_id"])["matches"] == 2
    assert future.cancel()
    order.release()
    orders.wait_until_idle(client)
    with pytest.raises(Cancelled):
        future.get()
    assert order.commits(client) == []


def test_sigterm_finishes_direct_calls_and_hands_the_backlog_over(cluster, client, tmp_path):
    direct = [Order(tmp_path, is_held=True) for _ in range(2)]
    with ThreadPoolExecutor(len(direct)) as threads:
        responses = []
        for order in direct:
            responses.append(threads.submit(order.invoke, client))
            order.wait_for_runs()
        backlog = [Order(tmp_path).submit(client) for _ in range(40)]
        with cluster.stopping_scheduler():
            late = Order(tmp_path)
            with Client(cluster.scheduler_ips, timeout=0.5) as hasty, pytest.raises(Unavailable):
                late.invoke(hasty)
            for order in direct:
                order.release()
        results = [response.result() for response in responses]
    assert not backlog[-1].runs()
    cluster.start_scheduler()
    for order in backlog:
        order.check_done_once(client)
    assert [order.commits(client) for order in direct] == [[result] for result in results]
    assert late.runs() == []


def test_sigterm_ends_slow_calls_with_an_error_or_hands_them_over(cluster, client, tmp_path):
    stock = cluster.client()
    stored = Order(tmp_path, is_held=True).submit(client).wait_for_runs()
    direct = Order(tmp_path, is_held=True)
    with ThreadPoolExecutor(1) as threads:
        response = threads.submit(stock.call_dag, WORK, direct.arguments, direct_response=True)
        direct.wait_for_runs()
        with cluster.stopping_scheduler():
            error = error_of(response.result())
    assert error == "ERROR: the scheduler has stopped"
    cluster.start_scheduler()
    direct.release()
    stored.release()
    stored.check_done_once(client)
    assert direct.commits(client) == []


@on_all_stores
def test_a_backlog_of_cloudbursts_client_outlives_two_kills(cluster, client, tmp_path):
    stock = cluster.client()
    backlog = [Order(tmp_path, has_id=number % 2 == 1) for number in range(40)]
    failing = Order(tmp_path)
    failing.set_broken(True)
    with occupied(client, tmp_path) as holders:
        for order in [*backlog, failing]:
            order.future = stock.call_dag(WORK, order.arguments, **order.options).key
        cluster.restart_scheduler()
        story_of(client, failing.future)
    # Nobody asks for a future until all calls have run. The second kill falls among their commits.
    backlog[5].wait_for_runs()
    cluster.restart_scheduler()
    until(lambda: all(order.commits(client) for order in backlog), PATIENCE_S)
    for order in [*holders, *backlog]:
        order.check_done_once(client)
    with pytest.raises(CallFailed, match="out of order"):
        client.future(failing.future).get()
    assert failing.commits(client) == []


@on_all_stores
@with_and_without_id
def test_a_continuation_runs_once_after_kills_in_both_dags(cluster, client, tmp_path, has_id):
    first = Order(tmp_path, is_held=True, has_id=has_id)
    second = Order(tmp_path, is_held=True)
    first.submit(client, continuation=second.as_continuation()).wait_for_runs()
    cluster.restart_scheduler()
    first.release()
    second.wait_for_runs()
    runs = first.runs()
    assert len(first.commits(client)) == 1
    cluster.restart_scheduler()
    assert story_of(client, first.future)["is_continuation"]
    second.release()
    result = client.future(first.future).get()
    assert second.commits(client) == [result]
    assert (len(first.commits(client)), sorted(first.runs())) == (1, sorted(runs))


@on_all_stores
@with_and_without_id
def test_a_confirmed_cancellation_outlives_its_scheduler(cluster, client, tmp_path, has_id):
    order = Order(tmp_path, is_held=True, has_id=has_id).submit(client).wait_for_runs()
    other = Order(tmp_path, is_held=True).submit(client)
    assert client.cancel(order.future)
    cluster.restart_scheduler()
    order.release()
    other.release()
    other.check_done_once(client)
    orders.wait_until_idle(client)
    with pytest.raises(Cancelled):
        client.future(order.future).get()
    assert (order.commits(client), len(order.runs())) == ([], 1)
    cluster.restart_scheduler()
    assert [client.future(one.future).cancel() for one in (order, other)] == [True, False]


@pytest.mark.parametrize("cluster", [sites.redis, sites.postgres], indirect=True)
def test_the_record_of_a_call_leaves_the_store_however_it_ends(cluster, client, tmp_path):
    orders.wait_until_idle(client)
    ids = [False, True]
    succeeding, failing, cancelled = ([Order(tmp_path, has_id=own) for own in ids] for _ in range(3))
    with occupied(client, tmp_path) as holders:
        for order in failing:
            order.set_broken(True)
        for order in succeeding + failing + cancelled:
            order.submit(client, continuation=Order(tmp_path).as_continuation())
        duplicate = client.call_dag(WORK, succeeding[1].arguments, **succeeding[1].options)
        futures = [duplicate.id, *(order.future for order in holders + succeeding + failing + cancelled)]
        assert cluster.stored_keys(RECORDS) == sorted(RECORDS + future for future in futures)
        assert all(client.cancel(order.future) for order in cancelled)
    orders.wait_until_idle(client)
    assert cluster.stored_keys(RECORDS) + cluster.stored_keys("_aft.cloudburst/stop/") == []


def test_calls_in_memory_are_not_stored_and_die_with_their_scheduler(tmp_path):
    with running(nodes=1, options=["--calls-in-memory"]) as cluster:
        client = cluster.own_client()
        orders.deploy(client)
        ended = Order(tmp_path).submit(client)
        ended.check_done_once(client)
        lost = Order(tmp_path, is_held=True).submit(client).wait_for_runs()
        assert cluster.stored_keys("_aft.cloudburst/") == []
        cluster.restart_scheduler()
        lost.release()
        with pytest.raises(UnknownFuture):
            client.future(lost.future).get()
        ended.check_done_once(client)
        assert lost.commits(client) == []


@pytest.mark.parametrize("store", sites.ALL)
def test_a_call_that_has_waited_beyond_the_retry_window_runs_once(store, tmp_path):
    with running(store, nodes=1, of_sidecars=sites.SHORT_MEMORY) as cluster:
        client = cluster.own_client()
        orders.deploy(client)
        with occupied(client, tmp_path):
            backlog = [Order(tmp_path, has_id=number % 2 == 1).submit(client) for number in range(40)]
            time.sleep(sites.FORGOTTEN_AFTER_S)
            assert not any(order.runs() for order in backlog)
        backlog[5].wait_for_runs()
        cluster.restart_scheduler()
        for order in backlog:
            order.check_done_once(client)
