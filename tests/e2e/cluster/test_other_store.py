"""Sidecars refuse the peers of another store, and keep accepting those of their own."""

import contextlib
import shutil

import pytest
from aft._wire import aft_pb2 as aft

from anna import Server
from cluster import Node, at, on_this_machine
from daemon import run, until
from ministack import CREDENTIALS, S3, DynamoDb
from redis_server import Redis
from test_peer_wire import GOSSIP, Peer

REFUSAL = "uses another store"


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def join(launch, stack):
    """Start one of three nodes that have each other in --peer."""
    names = [name for name, _ in on_this_machine(3)]

    def join(number, *options):
        name = names[number]
        node = Node(name, [*options, *at(name), "--peer", ",".join(names)], launch, ())
        stack.callback(node.close)
        node.daemon.wait_until_ready()
        return node

    return join


def running(stack, server):
    stack.callback(server.kill)
    return server


def on_anna(server):
    return ["--storage", "anna", "--anna-isolation=false", "--anna-routing", server.routing]


def on_redis(redis):
    return ["--storage", "redis", "--redis-url", redis.url]


@pytest.fixture(params=["anna", "redis", "redis-cluster", "postgres", "dynamodb", "s3"])
def two_stores(request, place, stack, monkeypatch):
    """The options for two stores. Except for Anna, both are on one server."""
    kind = request.param
    if kind == "anna":
        return [on_anna(running(stack, Server())) for _ in range(2)]
    if kind == "postgres":
        postgres = request.getfixturevalue("common_postgres")
        stack.callback(postgres.sql, "DROP SCHEMA IF EXISTS production, staging CASCADE")
        options = ["--storage", kind, "--postgres-url", postgres.url, "--create", "--postgres-schema"]
    elif kind.startswith("redis"):
        redis = running(stack, Redis(place))
        options = [
            *on_redis(redis.start() if kind == "redis" else redis.start_cluster()),
            "--redis-prefix",
        ]
    else:
        for name, value in CREDENTIALS.items():
            monkeypatch.setenv(name, value)
        amazon = running(stack, (S3 if kind == "s3" else DynamoDb)(place / "server"))
        if kind == "dynamodb":
            shared = [word for word in amazon.options if word not in ("--dynamodb-table", amazon.name)]
            return [[*shared, "--dynamodb-table", amazon.name + end] for end in "ab"]
        options = [*amazon.options, "--s3-prefix"]
    return [[*options, "production"], [*options, "staging"]]


def heard_by(node):
    """The latest commit that each incarnation of another node has announced."""
    heard = node.daemon.status()["node"]["heard"]
    return {(origin["node"], origin["incarnation"]): origin["last"] for origin in heard}


def assert_gossip_arrives(*nodes):
    for sender in nodes:
        receivers = [node for node in nodes if node is not sender]
        before = [heard_by(node) for node in receivers]
        until(lambda sender=sender: sender.raw.try_write({"beat": b"1"}))
        for node, old in zip(receivers, before, strict=True):

            def has_news(node=node, old=old, name=sender.name):
                heard = heard_by(node).items()
                return any(who[0] == name and last > old.get(who, 0) for who, last in heard)

            until(has_news)


def assert_refuse_each_other(one, other):
    for node, peer in [(one, other), (other, one)]:
        node.daemon.wait_for_log(f"the sidecar at {peer.name} {REFUSAL} than this one at {node.name},")
        until(lambda node=node: node.daemon.counter("aft_peer_messages_bad_total") > 0)
        assert node.daemon.logged().count(f"{peer.name} {REFUSAL}") == 1
        assert peer.name not in {name for name, _ in heard_by(node)}


def test_sidecars_accept_only_the_peers_of_their_store(join, two_stores):
    production, staging = two_stores
    first = join(0, *production)
    stranger = join(1, *staging)
    second = join(2, *production)
    first.raw.write({"price": b"100"})
    stranger.raw.write({"price": b"7"})
    assert_gossip_arrives(first, second)
    assert_refuse_each_other(first, stranger)
    assert_refuse_each_other(second, stranger)
    assert first.raw.get("price") == {"price": b"100"}
    assert second.name not in first.daemon.logged()


def test_the_cluster_key_does_not_make_two_stores_one(join, place, stack):
    key = str(place / "cluster.pem")
    assert run("keys", "new", key).returncode == 0
    production, staging = ([*on_anna(running(stack, Server())), "--cluster-key", key] for _ in range(2))
    first = join(0, *production)
    assert_refuse_each_other(first, join(1, *staging))
    assert_gossip_arrives(first, join(2, *production))


def test_a_copy_of_a_store_is_another_store(join, place, stack):
    original = running(stack, Redis(place).start())
    production = join(0, *on_redis(original))
    production.raw.write({"price": b"100"})
    original.cli("SAVE")
    copy = running(stack, Redis(place))
    shutil.copy(original.place / "dump.rdb", copy.place)
    staging = join(1, *on_redis(copy.start()))
    assert staging.raw.get("price") == {"price": b"100"}
    assert_refuse_each_other(production, staging)


@pytest.mark.parametrize("loss", ["emptied", "restored", "damaged"])
def test_a_cluster_outlives_the_identity_of_its_store(join, place, stack, loss):
    redis = running(stack, Redis(place).start())
    first = join(0, *on_redis(redis))
    backup = redis.cli("HGET", "aft:format", "identity")
    second = join(1, *on_redis(redis))
    assert_gossip_arrives(first, second)
    if loss == "emptied":
        redis.cli("FLUSHALL")
    else:
        redis.cli("HSET", "aft:format", "identity", backup if loss == "restored" else "?")
    assert_gossip_arrives(first, second)
    second.restart()
    nodes = [first, second, join(2, *on_redis(redis))]
    assert_gossip_arrives(*nodes)
    assert not any(REFUSAL in node.daemon.logged() for node in nodes)


def test_a_sidecar_joins_after_anna_has_lost_everything(join, stack):
    server = running(stack, Server())
    first = join(0, *on_anna(server), "--anna-accept-data-loss")
    server.kill()
    server.start()
    second = join(1, *on_anna(server), "--anna-accept-data-loss")
    assert_gossip_arrives(first, second)
    assert REFUSAL not in first.daemon.logged() + second.daemon.logged()


def test_a_sidecar_joins_while_the_store_takes_no_writes(join, place, stack):
    redis = running(stack, Redis(place).start())
    first = join(0, *on_redis(redis))
    redis.cli("CONFIG", "SET", "maxmemory", "1")
    second = join(1, *on_redis(redis))
    until(lambda: heard_by(first) and heard_by(second))


def test_a_peer_without_an_identity_is_heard_and_its_false_commits_are_logged(cluster_of, stack):
    (node,) = cluster_of(1)
    peer = stack.enter_context(contextlib.closing(Peer()))
    origin = "127.255.0.8"
    record = aft.TransactionRecord(
        id="never.1", timestamp=1, replicaId=origin, status=aft.COMMITTED, writeSet=["price"]
    )
    gossip = aft.TransactionList(records=[record], origin=origin, incarnation="x", first=1, last=1)
    peer.send(node, GOSSIP, gossip)
    node.daemon.wait_for_log(f"that the store does not have, the last one from {origin}")
