"""The queue beside other sidecars, large messages and other databases."""

import contextlib
import math
import os
from concurrent.futures import ThreadPoolExecutor

import aft
import pytest

from children import SHARED, options_of, relay
from daemon import BINARY, until
from postgres_server import pgbouncer
from test_hints import in_background


@pytest.mark.parametrize("kind", SHARED)
def test_a_handler_on_a_daemon_sees_its_order_and_the_previous_handler(kind, stores, start):
    options = options_of(stores.url(kind))
    shop, *workers = [
        stores.stack.enter_context(aft.Client(start(*options, name=name).ipc)) for name in "abc"
    ]
    shop.declare_group("orders", "counter", shared=True)
    found = []

    def work(client):
        for message in client.consume("orders", "counter", wait=math.inf):
            client.put("count", b"%d" % (int(client.get("count") or 0) + 1))
            found.append(client.get(f"order/{int(message.payload)}"))

    with ThreadPoolExecutor(2) as pool:
        pool.map(work, workers)
        try:
            for number in range(40):
                shop.run(
                    lambda txn, n=number: (
                        txn.put(f"order/{n}", b"lamp"),
                        txn.emit("orders", b"%d" % n, key="k"),
                    )
                )
            until(lambda: len(found) >= 40, 60)
        finally:
            for worker in workers:
                worker.close()
    assert (found, shop.get("count", fresh=True)) == ([b"lamp"] * 40, b"40")


@pytest.mark.parametrize("shared", [False, True])
def test_a_dead_letter_moves_on_a_sidecar_with_lower_limits(stores, shared):
    url, large = stores.url("redis"), b"x" * 2_000_000
    flags = ["--value-bytes-max", "1MiB", "--txn-bytes-max", "1MiB"]
    with aft.start(url, program=BINARY) as shop, aft.start(url, program=BINARY, flags=flags) as worker:
        shop.declare_group(
            "mails", "sender", shared=shared, deliveries_max=1, dead_letter_topic="failed"
        )
        shop.run(lambda txn: [txn.emit("mails", payload, key="k") for payload in (large, b"small")])
        for message in worker.consume("mails", "sender"):
            if message.payload == large:
                worker.fail(message)
        (status,) = shop.groups("mails")
        assert (status.backlog, status.dead_letters) == (0, 1)
        assert worker.redrive("mails", "sender") == 1
        assert [message.payload for message in shop.consume("mails", "sender")] == [large]


@pytest.mark.parametrize("shared", [False, True])
def test_a_pool_does_not_read_its_payloads_again(stores, shared):
    url, replies, flags = stores.url("redis"), [], ["--cache-bytes-max", "1MiB"]
    with (
        relay(url, before_reply=lambda data: replies.append(len(data))) as counted,
        aft.start(url, program=BINARY) as shop,
        aft.start(counted, program=BINARY, flags=flags) as worker,
    ):
        shop.declare_group("pictures", "scaler", shared=shared)
        shop.run(lambda txn: [txn.emit("pictures", os.urandom(1 << 19)) for _ in range(8)])
        held = in_background(
            worker.consume("pictures", "scaler", auto_ack=False, wait=math.inf, lease=2)
        )
        messages = [held.get(timeout=60) for _ in range(8)]
        replies.clear()
        until(lambda: len(replies) >= 20, 60)
        assert sum(replies) < 1 << 19
        for message in messages:
            worker.ack(message)


def test_the_databases_of_a_redis_server_hear_only_their_own_hints(stores):
    url = stores.url("redis")
    with contextlib.ExitStack() as stack:
        for database in (1, 2):
            client = stack.enter_context(aft.start(f"{url}/{database}", program=BINARY))
            in_background(client.consume("jobs", "g", wait=math.inf))
        until(lambda: len(stores.redis.cli("PUBSUB", "CHANNELS").split()) == 2, 30)


def test_messages_pass_a_pooler_in_statement_mode(stores):
    stores.url("postgres")
    with pgbouncer(stores.postgres, "statement") as url, aft.start(url, program=BINARY) as client:
        client.declare_group("mails", "sender", shared=True)
        client.run(lambda txn: txn.emit("mails", b"17"))
        assert [message.payload for message in client.consume("mails", "sender")] == [b"17"]
