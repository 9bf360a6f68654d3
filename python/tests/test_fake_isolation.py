"""The fake guards all that a transaction was shown, and its scans do not count deleted keys."""

import pytest

import aft
from aft import dag
from aft.testing import FakeAft

LEVELS = ["update-atomic", "serializable"]
READS = {"get": lambda txn: txn.get("room/1"), "scan": lambda txn: list(txn.scan("room/"))}


@pytest.mark.parametrize("isolation", LEVELS)
@pytest.mark.parametrize("first", READS)
@pytest.mark.parametrize("second", READS)
def test_a_second_read_keeps_the_guard_of_a_missing_key(isolation, first, second):
    fake = FakeAft()
    client = fake.client()
    with pytest.raises(aft.Conflict), client.transaction(isolation=isolation) as txn:
        assert not READS[first](txn)
        client.put("room/1", b"bob")
        READS[second](txn)
        txn.put("room/1", b"alice")
    assert fake.values == {"room/1": b"bob"}


def test_a_key_that_appeared_is_guarded_after_a_migration():
    fake = FakeAft(nodes=2)
    with fake.client(0).step(isolation="serializable", id=aft.new_id(), name="first") as txn:
        assert txn.get("seat") is None
        fake.client(0).put("seat", b"bob")
        assert txn.get("seat") == b"bob"
    with pytest.raises(aft.Conflict), fake.client(1).step(txn.token, name="last") as last:
        last.put("other", b"1")
        last.commit()


def test_a_scan_of_own_writes_does_not_conflict():
    fake = FakeAft({"room/1": b"old", "room/2": b"old"})
    with fake.client().transaction(isolation="serializable") as txn:
        txn.put("room/1", b"new")
        txn.delete("room/2")
        assert list(txn.scan("room/")) == ["room/1"]
    assert fake.values == {"room/1": b"new"}


@dag.function
def take(txn, *_):
    txn.put("stock", b"%d" % (int(txn.get("stock")) - 1))


@dag.function
def fill(txn, *_):
    txn.put("stock", b"10")


def run_on_three_nodes(fake, plan, isolation):
    nodes = dag.Local(*map(fake.client, (1, 2, 3)))
    return dag.run(plan, client=fake.client(), on=nodes, isolation=isolation, retries=0)


@pytest.mark.parametrize("isolation", LEVELS)
@pytest.mark.parametrize("is_filled_first", [False, True])
def test_parallel_branches_lose_no_update(isolation, is_filled_first):
    fake = FakeAft({"stock": b"10"}, nodes=4)

    def plan():
        before = [dag.call(fill)] if is_filled_first else []
        return [dag.call(take, *before), dag.call(take, *before)]

    with pytest.raises(aft.Conflict, match="stock"):
        run_on_three_nodes(fake, plan, isolation)
    assert fake.values == {"stock": b"10"}


@pytest.mark.parametrize("isolation", LEVELS)
def test_chains_and_blind_writes_commit(isolation):
    fake = FakeAft(nodes=4)
    run_on_three_nodes(fake, lambda: [dag.call(fill), dag.call(fill)], isolation)
    run_on_three_nodes(fake, lambda: dag.call(take, dag.call(take)), isolation)
    assert fake.values == {"stock": b"8"}


def test_the_head_of_a_queue_costs_one_request():
    keys = [f"job/{number:05}" for number in range(11_000)]
    fake = FakeAft(dict.fromkeys([*keys, "job/last", "job/later"], b""))
    client = fake.client()
    client.delete_many(keys)
    head = client.run(lambda txn: list(txn.scan("job/", limit=1)), isolation="serializable")
    assert (head.value, fake.requests["scan"]) == (["job/last"], 1)
