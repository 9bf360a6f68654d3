"""A sidecar delivers a message that a hint names without a pick, and trusts the hint in nothing."""

import contextlib
import math
import re

import aft
import pytest

from children import SHARED, options_of, relay
from daemon import BINARY, until
from test_hints import in_background

HINT = re.compile(rb"[0-9a-f]+ [0-9a-f]+;[0-9a-f]+ [-0-9a-f]{36}")
CHANNEL = re.compile(rb"aft_[0-9a-f]{16}_(?:work|commits)|aft:hints:0:(?:work|commits)")
MISSING = "01700000000000000000-000000-00000000"


class Scene:
    """A sender, and a worker whose traffic with the store is recorded."""

    def __init__(self, kind, how, stores, start, stack):
        self.kind, self.stores, self.requests, self.replies = kind, stores, [], []
        url, self.first = stores.url(kind), 0
        self.sender = stack.enter_context(aft.start(url, program=BINARY))
        self.sender.declare_group("jobs", "g", shared=True)
        recorded = stack.enter_context(relay(url, self.requests.append, self.replies.append))
        self.worker = stack.enter_context(aft.Client(start(*options_of(recorded), *how).ipc))
        self.jobs = in_background(self.work())

    def work(self):
        for message in self.worker.consume("jobs", "g", wait=math.inf):
            sent = b"".join(self.requests[self.first :])
            yield message, sent, self.worker.get(f"order/{message.id}")

    def is_settled(self):
        return self.sender.groups("jobs")[0].backlog == 0

    def passes_without_a_pick(self):
        def order(txn):
            message_id = txn.emit("jobs", b"job")
            txn.put(f"order/{message_id}", b"lamp")
            return message_id

        self.first = len(self.requests)
        self.last_id = self.sender.run(order).value
        message, sent, value = self.jobs.get(timeout=60)
        assert (message.id, message.payload, message.deliveries) == (self.last_id, b"job", 1)
        assert value == b"lamp"
        until(self.is_settled, 60)
        # Only a pick names the group's digest, with which a receipt begins.
        has_picked = message.receipt.partition(".")[0].encode() in sent
        return not has_picked and HINT.search(b"".join(self.replies))

    def hint_at(self, message_id):
        """Repeat the last hint with another message."""
        heard = b"".join(self.replies)
        text = HINT.findall(heard)[-1].decode()[:-36] + message_id
        for channel in {name.decode() for name in CHANNEL.findall(heard)}:
            if self.kind == "redis":
                self.stores.redis.cli("PUBLISH", channel, text)
            else:
                self.stores.postgres.sql(f"NOTIFY {channel}, '{text}'")


@pytest.fixture(params=[["--ephemeral"], []], ids=["ephemeral", "permanent"])
def scene(request, kind, stores, start):
    with contextlib.ExitStack() as stack:
        yield Scene(kind, request.param, stores, start, stack)


@pytest.mark.parametrize("kind", SHARED)
def test_a_waiting_consumer_gets_its_message_and_the_rest_of_the_commit_without_a_pick(scene):
    until(scene.passes_without_a_pick, 60)


@pytest.mark.parametrize("kind", SHARED)
def test_a_hint_at_a_missing_or_handled_message_delivers_nothing(scene):
    def tries_the_missing_message():
        until(scene.passes_without_a_pick, 60)
        scene.hint_at(MISSING)
        until(scene.is_settled, 60)
        return MISSING.encode() in b"".join(scene.requests)

    until(tries_the_missing_message, 60)
    handled = scene.last_id
    until(scene.passes_without_a_pick, 60)
    scene.hint_at(handled)
    until(scene.passes_without_a_pick, 60)
    assert scene.jobs.empty()
    assert not any(b"_aft.groups/.lost/" in request for request in scene.requests)


def test_the_databases_of_a_redis_server_hear_only_their_own_hints(stores):
    url = stores.url("redis")
    with contextlib.ExitStack() as stack:
        for database in (1, 2):
            client = stack.enter_context(aft.start(f"{url}/{database}", program=BINARY))
            in_background(client.consume("jobs", "g", wait=math.inf))
        until(lambda: len(stores.redis.cli("PUBSUB", "CHANNELS").split()) == 2, 30)
