"""A second scheduler takes over the calls of a dead, stopped or paused one, and only one commits."""

from __future__ import annotations

import contextlib
import time

import pytest
from aft_cloudburst import CallFailed, Cancelled

from scheduler_rig import orders, sites
from scheduler_rig.cluster import running
from scheduler_rig.orders import Order, occupied, story_of

#: The manual says "about ten seconds".
TAKEOVER_S = 12
#: Less than the time for which a silent scheduler keeps its calls.
HANDOVER_S = 4


@contextlib.contextmanager
def two_schedulers(store, **how):
    with running(store, schedulers=2, **how) as cluster:
        clients = cluster.own_client(0), cluster.own_client(1)
        orders.deploy(clients[0])
        yield cluster, *clients


@pytest.mark.timed
@pytest.mark.parametrize("store", sites.ALL)
def test_another_scheduler_takes_over_a_dead_ones_calls_in_about_ten_seconds(store, tmp_path):
    with two_schedulers(store, nodes=1) as (cluster, first, second):
        with occupied(first, tmp_path) as holders:
            backlog = [Order(tmp_path, has_id=number % 2 == 1).submit(first) for number in range(10)]
            cluster.kill_scheduler(0)
            killed_at = time.monotonic()
            story_of(second, backlog[-1].future)
            assert time.monotonic() - killed_at < TAKEOVER_S
        for order in holders + backlog:
            order.check_done_once(second)


@pytest.mark.timed
def test_a_scheduler_that_stops_hands_its_calls_over_without_that_wait(tmp_path):
    with two_schedulers(sites.redis, nodes=1) as (cluster, first, second):
        with occupied(first, tmp_path) as holders:
            backlog = [Order(tmp_path).submit(first) for _ in range(10)]
            with cluster.stopping_scheduler(0):
                pass
            stopped_at = time.monotonic()
            story_of(second, backlog[-1].future)
            assert time.monotonic() - stopped_at < HANDOVER_S
        for order in holders + backlog:
            order.check_done_once(second)


def test_calls_outlive_the_scheduler_that_has_taken_them_over(tmp_path):
    with two_schedulers(sites.redis, nodes=1) as (cluster, first, second):
        with occupied(first, tmp_path) as holders:
            backlog = [Order(tmp_path).submit(first) for _ in range(10)]
            cluster.kill_scheduler(0)
            story_of(second, backlog[-1].future)
            cluster.kill_scheduler(1)
            cluster.start_scheduler(0)
        for order in holders + backlog:
            order.check_done_once(first)


def check_pause(store, place, has_id, further_s=0, of_sidecars=()):
    """The paused scheduler has a run of each call, and the other one ends each call in another way."""
    with two_schedulers(store, of_sidecars=of_sidecars) as (cluster, paused, other):
        calls = [Order(place, is_held=True, has_id=has_id) for _ in range(4)]
        succeeding, repaired, failing, cancelled = calls
        repaired.set_broken(True)
        for order in calls:
            order.submit(paused).wait_for_runs()
        with cluster.paused_scheduler(0):
            repaired.set_broken(False)
            failing.set_broken(True)
            cancelled.release_present_runs()
            for order in (succeeding, repaired, failing):
                order.release()
            assert other.cancel(cancelled.wait_for_runs(2).future)
            results = [other.future(order.future).get() for order in (succeeding, repaired)]
            with pytest.raises(CallFailed, match="out of order"):
                other.future(failing.future).get()
            # Now each run would succeed, also a retry of the paused scheduler.
            cancelled.release()
            failing.set_broken(False)
            time.sleep(further_s)
        orders.wait_until_idle(paused)
        for client in (paused, other):
            assert [client.future(order.future).get() for order in (succeeding, repaired)] == results
            with pytest.raises(CallFailed, match="out of order"):
                client.future(failing.future).get()
            with pytest.raises(Cancelled):
                client.future(cancelled.future).get()
            assert [order.commits(client) for order in calls] == [results[:1], results[1:], [], []]
        # The `client_id` of a call that has failed is unused.
        for order in (failing, cancelled):
            order.submit(paused).check_done_once(other)


@pytest.mark.parametrize("has_id", [False, True], ids=["no id", "id"])
@pytest.mark.parametrize("store", sites.ALL)
def test_a_scheduler_that_wakes_after_a_takeover_changes_nothing(store, tmp_path, has_id):
    check_pause(store, tmp_path, has_id)


@pytest.mark.parametrize("has_id", [False, True], ids=["no id", "id"])
@pytest.mark.parametrize("store", [sites.redis, sites.anna_without_levels])
def test_a_scheduler_that_wakes_after_the_retry_window_changes_nothing(store, tmp_path, has_id):
    check_pause(store, tmp_path, has_id, sites.FORGOTTEN_AFTER_S, sites.SHORT_MEMORY)
