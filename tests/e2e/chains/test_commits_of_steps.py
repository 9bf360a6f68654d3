"""A step that prefers the versions of a moment sees what its own function commits beside it."""

import aft
import pytest

WRITES = {
    "put": lambda client, key: client.put(key, b"30"),
    "put_many": lambda client, key: client.put_many({key: b"30"}),
    "put_if_absent": lambda client, key: client.put_if_absent(key, b"30"),
    "increment": lambda client, key: client.increment(key, 30),
    "run": lambda client, key: client.run(lambda txn: txn.put(key, b"30"), nested="separate"),
}
READS = {
    "get": lambda txn, key: txn.get(key),
    "get_many": lambda txn, key: txn.get_many([key])[key],
    "scan": lambda txn, key: dict(txn.items(key)).get(key),
}


@pytest.mark.parametrize(
    ("write", "read"), [*((write, "get") for write in WRITES), ("put", "get_many"), ("put", "scan")]
)
def test_branches_see_their_own_commits_and_agree_beside_a_writer(daemon, write, read):
    with aft.Client(daemon.ipc) as client, aft.Client(daemon.ipc) as writer:

        def branch(token, name):
            upload = aft.new_id()
            with client.step(token, name=name) as txn:
                WRITES[write](client, upload)
                writer.increment("rate")
                txn.put(f"{name}/rate", txn.get("rate"))
                txn.put(f"{name}/bill", READS[read](txn, upload) or b"missing")
            return txn.token

        def chain(order):
            with client.step(id=order, name="begin") as txn:
                txn.put("order", b"")
            return aft.Uncommitted(None, [branch(txn.token, name) for name in ("left", "right")])

        writer.increment("rate")
        assert client.run_dag(chain, retries=2).attempts > 1
        assert client.get("left/rate") == client.get("right/rate")
        assert (client.get("left/bill"), client.get("right/bill")) == (b"30", b"30")


def test_a_step_without_a_name_sees_its_own_commit(daemon):
    with aft.Client(daemon.ipc) as client:
        client.put("price", b"10")
        with client.step() as first:
            pass
        with client.step(first.token) as txn:
            client.put("price", b"30")
            assert txn.get("price") == b"30"
