"""A step and the later ones see what its function commits beside it. Branches agree on other keys."""

from concurrent.futures import ThreadPoolExecutor

import aft
import pytest


def put_in_thread(client, other, key):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(client.put, key, b"30").result()


def find_replay(client, other, key):
    for caller in (other, client):
        caller.run(lambda txn: txn.put(key, b"30"), id=key, nested="separate")


def lose_claim(client, other, key):
    other.put(key, b"30")
    assert not client.put_if_absent(key, b"31")


WRITES = {
    "thread": put_in_thread,
    "replay": find_replay,
    "lost claim": lose_claim,
    "put": lambda client, other, key: client.put(key, b"30"),
    "put_many": lambda client, other, key: client.put_many({key: b"30"}),
    "put_if_absent": lambda client, other, key: client.put_if_absent(key, b"30"),
    "increment": lambda client, other, key: client.increment(key, 30),
    "run": lambda client, other, key: client.run(lambda txn: txn.put(key, b"30"), nested="separate"),
}
READS = {
    "get": lambda txn, key: txn.get(key),
    "get_many": lambda txn, key: txn.get_many([key, "rate"])[key],
    # A scan never mixes two moments, so the step reads the newest versions after this one.
    "scan": lambda txn, key: txn.get("rate") and dict(txn.items(key)).get(key),
}


@pytest.mark.parametrize(
    ("write", "read"), [*((write, "get") for write in WRITES), ("put", "get_many"), ("put", "scan")]
)
def test_branches_see_their_own_commits_and_agree_beside_a_writer(daemon, write, read):
    with aft.Client(daemon.ipc) as client, aft.Client(daemon.ipc) as writer:

        def branch(token, name):
            upload = aft.new_id()
            with client.step(token, name=name) as txn:
                WRITES[write](client, writer, upload)
                writer.increment("rate")
                txn.put(f"{name}/bill", READS[read](txn, upload) or b"missing")
                txn.put(f"{name}/rate", txn.get("rate"))
            return txn.token

        def chain(order):
            # By default, the commit would refuse the rate on which the branches have agreed.
            with client.step(id=order, name="begin", isolation="read-atomic") as txn:
                txn.put("order", b"")
            return aft.Uncommitted(None, [branch(txn.token, name) for name in ("left", "right")])

        writer.increment("rate")
        assert client.run_dag(chain, retries=2).attempts > 1
        assert client.get("left/rate") == client.get("right/rate")
        assert (client.get("left/bill"), client.get("right/bill")) == (b"30", b"30")


def test_a_step_sees_its_own_commit(daemon):
    with aft.Client(daemon.ipc) as client:
        client.put("price", b"10")
        with client.step(id=aft.new_id(), name="first") as first:
            pass
        with client.step(first.token, name="next") as txn:
            client.put("price", b"30")
            assert txn.get("price") == b"30"


@pytest.fixture
def clients(cluster_of):
    """Two clients on nodes that hardly gossip, and a further one on the first node."""
    near, far = cluster_of(2, "--gossip-interval", "60s", "--anna-isolation")
    # For its first token, a node looks for the secret in the store, and learns all commits on the way.
    with near.client.step(id=aft.new_id(), name="first") as first:
        pass
    with far.client.step(first.token, name="last") as last:
        last.commit()
    with aft.Client(near.daemon.ipc) as writer:
        yield near.client, far.client, writer


@pytest.mark.parametrize("is_first", [True, False])
def test_the_next_step_sees_a_side_commit_on_another_node(clients, is_first):
    client, later, _ = clients

    def chain(order):
        with client.step(id=order, name="begin") as txn:
            if is_first:
                client.put("price", b"30")
        if not is_first:
            with client.step(txn.token, name="upload") as txn:
                client.put("price", b"30")
        with later.step(txn.token, name="bill") as txn:
            assert txn.get("price") == b"30"
        return aft.Uncommitted(None, txn.token)

    client.put("price", b"10")
    assert later.get("price", fresh=True) == b"10"
    client.run_dag(chain, retries=0)


def test_later_steps_of_branches_see_side_commits_and_agree_beside_a_writer(clients):
    client, later, writer = clients

    def branch(token, name):
        upload = aft.new_id()
        with client.step(token, name=f"{name}/upload") as txn:
            writer.increment("rate")
            client.put(upload, b"30")
        with later.step(txn.token, name=f"{name}/bill") as txn:
            txn.put(f"{name}/bill", txn.get(upload) or b"missing")
            txn.put(f"{name}/rate", txn.get("rate"))
        return txn.token

    def chain(order):
        with client.step(id=order, name="begin", isolation="read-atomic") as txn:
            txn.put("order", b"")
        return aft.Uncommitted(None, [branch(txn.token, name) for name in ("left", "right")])

    writer.increment("rate")
    assert client.run_dag(chain, retries=2).attempts > 1
    assert client.get("left/rate") == client.get("right/rate")
    assert (client.get("left/bill"), client.get("right/bill")) == (b"30", b"30")


def test_a_wide_join_takes_more_side_commits_than_a_start_may_name(clients):
    client, later, other = clients

    def chain(order):
        with client.step(id=order, name="begin") as begun:
            pass
        tokens = []
        for number in range(200):
            with client.step(begun.token, name=f"line/{number}") as txn:
                find_replay(client, other, f"line/{number}")
            tokens.append(txn.token)
        with later.step(tokens, name="sum") as txn:
            assert txn.get("line/199") == b"30"
        return aft.Uncommitted(None, txn.token)

    client.run_dag(chain, retries=0)


def test_branches_that_disagree_again_name_the_cure(daemon):
    with aft.Client(daemon.ipc) as client:

        def branch(token, name):
            with client.step(token, name=name) as txn:
                client.increment("rate")
                txn.get("rate")
            return txn.token

        def chain(order):
            with client.step(id=order, name="begin") as txn:
                pass
            return aft.Uncommitted(None, [branch(txn.token, name) for name in ("left", "right")])

        with pytest.raises(aft.TransactionAborted, match="a client of its own"):
            client.run_dag(chain, retries=1)
