"""One master of a Redis cluster comes back without its last writes, while the others keep theirs."""

import contextlib
import subprocess

import aft
import pytest

from daemon import until
from ports import free_port
from redis_server import Redis

COUNT = 30


def is_whole(masters):
    return all("cluster_state:ok" in master.cli("CLUSTER", "INFO") for master in masters)


@pytest.fixture
def masters(place):
    with contextlib.ExitStack() as stack:
        masters = []
        for _ in range(3):
            masters.append(Redis(place, "--cluster-enabled", "yes", "--cluster-port", str(free_port())))
            stack.callback(masters[-1].kill)
        addresses = [f"127.0.0.1:{master.start().port}" for master in masters]
        create = ["redis-cli", "--cluster", "create", *addresses, "--cluster-yes"]
        subprocess.run(create, capture_output=True, check=True, timeout=120)
        until(lambda: is_whole(masters), 60)
        yield masters


def handle_all(client):
    for message in client.consume("orders", "billing", lease=2, wait=3):
        with contextlib.suppress(aft.UnexpectedValue):
            client.run(lambda txn, it=message: (txn.ack(it), txn.put(f"bill/{int(it.payload):02}", b"")))


def test_each_handled_message_has_its_effect(masters, start):
    daemon = start("--storage", "redis", "--redis-url", masters[0].url, "--redis-isolation")
    with aft.Client(daemon.ipc) as client:
        client.declare_group("orders", "billing", shared=True)
        client.run(lambda txn: [txn.emit("orders", b"%d" % number) for number in range(COUNT)])
        assert masters[1].cli("SAVE") == "OK"
        handle_all(client)
        masters[1].kill()
        masters[1].start()
        until(lambda: is_whole(masters), 60)

        def has_lost_some():
            with contextlib.suppress(aft.RetryableError):
                return client.groups("orders")[0].backlog

        until(has_lost_some, 60)

        def has_handled_all():
            handle_all(client)
            return not client.groups("orders")[0].backlog

        until(has_handled_all, 120)
        with client.transaction() as txn:
            assert [number for number in range(COUNT) if txn.get(f"bill/{number:02}") is None] == []
