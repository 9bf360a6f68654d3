"""A sidecar leaves Anna nothing that would stall Anna's other clients."""

from __future__ import annotations

from collections.abc import Callable

import zmq
from aft._wire import anna_pb2

from anna import IP, Reader, ours
from cluster import Cluster
from daemon import Daemon, until

#: A thread of Anna keeps this many messages for one receiver, and then stands still.
KEPT_BY_ANNA = 1000
PATIENCE_MS = 60_000


@ours
def test_a_sidecar_takes_the_updates_of_its_cached_keys_until_it_ends(
    cluster_of: Callable[..., Cluster], store: Reader, prefix: str
) -> None:
    (node,) = cluster_of(1, "--anna-cache-report", "0.1")

    def subscribed() -> list[str]:
        report = store.lww(f"ANNA_METADATA|cache_ip|{node.name}")
        return list(anna_pb2.StringSet.FromString(report.value).keys) if report else []

    node.client.put(prefix, b"1")
    until(lambda: prefix in subscribed())
    update = anna_pb2.KeyRequest(type=anna_pb2.PUT, tuples=[{"key": prefix}]).SerializeToString()
    with store.context.socket(zmq.PUSH) as storage_thread:
        storage_thread.linger, storage_thread.sndtimeo = 0, PATIENCE_MS
        storage_thread.connect(f"tcp://{node.name}:7150")
        for _ in range(3 * KEPT_BY_ANNA):
            storage_thread.send(update)
    assert node.daemon.terminate() == 0
    assert subscribed() == ["aft~"], "Anna would ignore an empty report"


def test_the_next_incarnation_takes_the_answers_for_the_last_one(
    launch: Callable[..., Daemon], offset: str
) -> None:
    addresses = set()
    for _ in range(3):
        with zmq.Context() as context, context.socket(zmq.PULL) as router:
            routing = f"{IP}:{router.bind_to_random_port(f'tcp://{IP}')}"
            daemon = launch(
                "--storage", "anna", "--anna-routing", routing, "--ip", IP, "--port-offset", offset
            )
            assert router.poll(PATIENCE_MS)
            addresses.add(anna_pb2.KeyAddressRequest.FromString(router.recv()).response_address)
            daemon.kill()
    # Another program may have had the port once.
    assert len(addresses) < 3


def test_commits_on_the_same_keys_leave_hardly_a_name(
    cluster_of: Callable[..., Cluster], prefix: str
) -> None:
    nodes = cluster_of(2)

    def write_and_read(numbers: range) -> float:
        """Gives the number of names for which the nodes have asked Anna."""
        for number in numbers:
            writer, reader = nodes[number % 2].client, nodes[1 - number % 2].client
            with writer.transaction() as txn:
                txn.put(f"{prefix}{number % 10}", b"%d" % number)
            with reader.transaction(after=txn.token) as later:
                assert later.get(f"{prefix}{number % 10}") == b"%d" % number
        return sum(node.daemon.counter(r"aft_store_addresses_cached") for node in nodes)

    before = write_and_read(range(100))
    assert before > 0
    # The second node looks the store's 64 witnesses up one after the other.
    added = write_and_read(range(100, 500)) - before
    assert added < 200 + 64, "two names for each commit would be 1,200"
