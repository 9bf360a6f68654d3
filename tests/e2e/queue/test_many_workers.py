"""Workers that each have a sidecar of their own, on the stores that hand out the messages."""

from __future__ import annotations

import collections
import contextlib
import itertools
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import aft
import pytest

from children import SHARED, Stores, options_of, relay
from daemon import BINARY, Daemon, until


def children(stores: Stores, url: str, count: int) -> list[aft.Client]:
    return [
        stores.stack.enter_context(aft.start(url, program=BINARY, deadline=60)) for _ in range(count)
    ]


def send(client: aft.Client, payloads, **how) -> None:
    client.run(lambda txn: [txn.emit("jobs", payload, **how) for payload in payloads] and None)


def payloads_of(client: aft.Client, group: str = "g") -> list[bytes]:
    return [message.payload for message in client.consume("jobs", group)]


@pytest.mark.parametrize("kind", SHARED)
def test_eight_workers_hold_messages_at_once_and_keep_the_order_of_each_key(
    kind: str, stores: Stores, start: Callable[..., Daemon]
) -> None:
    url = stores.url(kind)
    workers = [
        *children(stores, url, 6),
        *(aft.Client(start(*options_of(url), name=n).ipc) for n in "ab"),
    ]
    workers[0].declare_group("jobs", "g", shared=True)
    sent = {f"k{key}": [b"k%d %d" % (key, turn) for turn in range(8)] for key in range(12)}
    for turn, (number, key) in itertools.product(range(8), enumerate(sent)):
        send(workers[(turn + number) % 6], [sent[key][turn]], key=key)
    all_hold_one, handled = threading.Barrier(len(workers), timeout=60), collections.defaultdict(list)

    def work(client: aft.Client) -> None:
        for number, message in enumerate(client.consume("jobs", "g", wait=3)):
            if number == 0:
                all_hold_one.wait()
            handled[message.payload.split()[0].decode()].append(message.payload)
            client.run(
                lambda txn, it=message: (txn.ack(it), txn.put(f"done/{it.payload.decode()}", b""))
            )

    with ThreadPoolExecutor(len(workers)) as pool:
        list(pool.map(work, workers))
    assert handled == sent
    assert len(list(workers[0].scan("done/"))) == 96


@pytest.mark.parametrize("kind", SHARED)
@pytest.mark.parametrize("is_shared", [False, True])
def test_a_message_that_commits_late_comes_before_those_sent_after_its_commit(
    kind: str, is_shared: bool, stores: Stores
) -> None:
    slow, quick, worker = children(stores, stores.url(kind), 3)
    worker.declare_group("jobs", "g", shared=is_shared)
    with contextlib.closing(worker.consume("jobs", "g", wait=60)) as messages:
        with slow.transaction() as txn:
            txn.emit("jobs", b"paid", key="order")
            txn.get("anything")
            send(quick, [b"other"] * 300)
            assert {next(messages).payload for _ in range(300)} == {b"other"}
        send(quick, [b"shipped"], key="order")
        assert [next(messages).payload for _ in range(2)] == [b"paid", b"shipped"]


@pytest.mark.parametrize("kind", SHARED)
def test_a_new_worker_pays_nothing_for_handled_delayed_and_blocked_messages(
    kind: str, stores: Stores
) -> None:
    url = stores.url(kind)
    (client,) = children(stores, url, 1)
    client.declare_group("jobs", "g", shared=True)
    # The handled messages stay in the store for this group.
    client.declare_group("jobs", "absent")

    def cost_of_a_message() -> tuple[int, int]:
        send(client, [b"new"])
        requests = []
        with relay(url, requests.append) as counted, aft.start(counted, program=BINARY) as worker:
            assert payloads_of(worker) == [b"new"]
        return len(requests), sum(map(len, requests))

    cost_of_a_message()
    calls, size = cost_of_a_message()
    send(client, [b"handled"] * 400)
    assert len(payloads_of(client)) == 400
    send(client, [b"delayed"] * 1000, delay=3600)
    send(client, [b"blocked"] * 1000, key="busy")
    with contextlib.closing(client.consume("jobs", "g")) as holder:
        assert next(holder).payload == b"blocked"
        later_calls, later_size = cost_of_a_message()
    assert later_calls < 2 * calls
    assert later_size < 2 * size


@pytest.mark.parametrize("kind", SHARED)
def test_a_lost_ready_list_is_built_anew(kind: str, stores: Stores) -> None:
    (client,) = children(stores, stores.url(kind), 1)
    client.declare_group("jobs", "g", shared=True)
    send(client, [b"%d" % number for number in range(5)], key="k")
    for message in client.consume("jobs", "g"):
        if message.payload == b"2":
            break
    if kind == "redis":
        assert int(stores.redis.cli("UNLINK", *stores.redis.cli("KEYS", "*:ready:*").split())) > 0
    else:
        stores.postgres.sql("TRUNCATE aft.ready_lists, aft.ready, aft.ready_changes")
    assert payloads_of(client) == [b"2", b"3", b"4"]


def test_a_daemon_that_has_not_heard_of_a_declaration_leaves_the_ready_list_alone(stores, start):
    url, made_by = stores.url("postgres"), "SELECT xmin FROM aft.ready WHERE state = 'delayed'"
    (child,) = children(stores, url, 1)
    with aft.Client(start(*options_of(url)).ipc) as daemon:
        child.declare_group("jobs", "g", shared=True)
        send(child, [b"later"], delay=3600)
        assert payloads_of(child) == []
        before = stores.postgres.sql(made_by)
        assert payloads_of(daemon) == []
    assert stores.postgres.sql(made_by) == before != ""


def test_a_user_who_may_not_create_the_ready_lists_gets_a_queue_and_advice(
    stores: Stores, start: Callable[..., Daemon]
) -> None:
    start(*options_of(stores.url("postgres")), name="owner").kill()
    stores.postgres.sql(
        "DROP TABLE aft.ready_lists, aft.ready, aft.ready_changes CASCADE;"
        "DROP FUNCTION aft.note_ready_change, aft.pick CASCADE;"
        "CREATE ROLE worker LOGIN; GRANT USAGE ON SCHEMA aft TO worker;"
        "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA aft TO worker"
    )
    stores.stack.callback(stores.postgres.sql, "DROP OWNED BY worker; DROP ROLE worker")
    options = ("--ephemeral", *options_of(stores.postgres.url_of("worker")))
    sidecars = [start(*options, name=name) for name in "ab"]
    with aft.Client(sidecars[0].ipc) as one, aft.Client(sidecars[1].ipc) as other:
        one.declare_group("jobs", "g", shared=True)
        for sender, worker in [(one, other), (other, one)] * 2:
            send(sender, [b"1", b"2"], key="k")
            assert payloads_of(worker) == [b"1", b"2"]
    assert "Start one sidecar as the owner of the tables" in sidecars[0].logged()


@pytest.mark.parametrize("end", [aft.Client.ack, aft.Client.fail])
def test_the_end_of_a_delivery_outlasts_an_outage_or_is_called_unknown(end, stores: Stores) -> None:
    url = stores.url("redis")
    with (
        aft.start(url, program=BINARY, restart_deadline=60) as client,
        aft.start(url, program=BINARY, restart_deadline=0.1) as hasty,
        contextlib.closing(client.consume("jobs", "g", auto_ack=False, lease=600)) as pool,
        ThreadPoolExecutor(1) as thread,
    ):
        send(hasty, [b"1"])
        message = next(pool)
        stores.redis.cli("SHUTDOWN")
        stores.redis.kill()
        ended = thread.submit(end, client, message)
        for _ in range(2):
            with pytest.raises(aft.OutcomeUnknown, match="repeating it does no harm"):
                end(hasty, message)
        stores.redis.start()
        ended.result()
        assert client.groups("jobs")[0].backlog == (end is aft.Client.fail)


@pytest.mark.timed
@pytest.mark.parametrize("key", [False, True], ids=["plain", "keyed"])
def test_one_pick_serves_several_short_jobs_unless_they_have_keys(key, stores):
    url, requests = stores.url("redis"), []
    (client,) = children(stores, stores.stack.enter_context(relay(url, requests.append)), 1)
    client.declare_group("jobs", "g", shared=True)
    jobs = [b"%d" % number for number in range(100)]

    def picks_for_all():
        client.run(
            lambda txn: [txn.emit("jobs", job, key=job.decode() if key else None) for job in jobs]
        )
        requests.clear()
        assert payloads_of(client) == jobs
        return b"".join(requests).count(b"\r\ntake\r\n")

    if key:
        assert picks_for_all() >= len(jobs)
    else:
        until(lambda: 0 < picks_for_all() < len(jobs) / 3, 60)


@pytest.mark.parametrize("kind", SHARED)
def test_a_long_job_after_short_ones_keeps_no_other_message_from_the_group(kind, stores):
    slow, other = children(stores, stores.url(kind), 2)
    slow.declare_group("jobs", "g", shared=True)
    jobs = [b"%02d" % number for number in range(40)]
    for count in (17, 20):
        send(slow, jobs)
        loop = slow.consume("jobs", "g")
        messages = [*itertools.islice(loop, count), *other.consume("jobs", "g")]
        assert sorted((one.payload, one.deliveries) for one in messages) == [(job, 1) for job in jobs]
        assert list(loop) == []
