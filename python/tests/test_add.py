"""`txn.add`: additions keep their order with buffered writes, and make no function run again."""

import pytest

import aft
from aft.testing import FakeAft
from tests.world import ON_ONE_WAY


def test_an_addition_meets_the_newest_value_and_its_bounds(world):
    client = world.client
    client.put("stock", b"3")

    def sell(txn):
        txn.add("stock", -1, at_least=0)
        txn.add("sold")

    def sell_beside_a_rival(txn):
        sell(txn)
        client.run(sell, nested="separate")

    assert client.run(sell_beside_a_rival).attempts == 1
    with pytest.raises(aft.OutOfRange, match="stock") as raised:
        client.run(sell_beside_a_rival)
    assert (raised.value.key, raised.value.attempts) == ("stock", 1)
    assert client.get_many(["stock", "sold"]) == {"stock": b"0", "sold": b"3"}


@ON_ONE_WAY
def test_sold_out_names_the_step_with_the_bound_and_ends_when_the_order_is_placed(world):
    client = world.client

    def reserve():
        with client.step(id="order", name="reserve") as txn:
            txn.add("stock", -5, at_least=0)
        with client.step(txn.token, name="restock") as txn:
            txn.add("stock", 1)
        return txn.token

    refused = reserve()
    with pytest.raises(aft.OutOfRange) as raised:
        client.finish(refused, lambda txn: "first")
    assert raised.value.step == "reserve"
    client.put("stock", b"9")
    client.finish(reserve(), lambda txn: "second")
    late = client.finish(refused, lambda txn: "third")
    assert (late.value, late.replayed, client.get("stock")) == ("second", True, b"5")


def taking(client, key, **options):
    with client.step(name="reserve", **options) as txn:
        txn.add(key, -1, at_least=0)
    return txn.token


@ON_ONE_WAY
@pytest.mark.parametrize("order", ["order", None])
def test_run_dag_does_not_retry_sold_out(world, order):
    client = world.client

    def chain(try_id):
        try:
            return client.finish(taking(client, "lamp", id=try_id), lambda txn: "placed").value
        finally:
            client.put("lamp", b"1")

    with pytest.raises(aft.OutOfRange):
        client.run_dag(chain, id=order)


@ON_ONE_WAY
def test_other_work_under_the_id_is_not_sold_out(world):
    client = world.client
    client.put("desk", b"5")
    lamp, desk = (taking(client, key, id="cart", fingerprint=key) for key in ("lamp", "desk"))
    for _ in range(2):
        with pytest.raises(aft.OutOfRange):
            client.finish(lamp, lambda txn: None)
    with pytest.raises(aft.TransactionAborted):
        client.finish(desk, lambda txn: None)
    client.finish(taking(client, "desk", id="cart", fingerprint="desk"), lambda txn: None)
    assert client.get("desk") == b"4"


@ON_ONE_WAY
def test_reads_and_writes_keep_their_order_with_additions(world):
    client = world.client
    client.put_many({"read": b"5", "deleted": b"5"})
    with client.transaction() as txn:
        assert txn.get("read") == b"5"
        txn.put("put", b"10")
        txn.delete("deleted")
        for key in ("read", "put", "deleted"):
            txn.add(key, 2, ttl=1000)
        txn.add("replaced", 9, at_most=0)
        txn.put("replaced", b"1")
        assert txn.get("read") == b"7"
        seen = dict(txn.items())
    assert (
        seen == dict(client.items()) == {"read": b"7", "put": b"12", "deleted": b"2", "replaced": b"1"}
    )
    assert client.ttl("read") < 1001


@pytest.mark.parametrize(
    "options",
    [{"by": 1.5}, {"by": True}, {"by": 10**5000}, {"at_most": "1"}, {"at_least": 1, "at_most": 0}],
)
def test_a_bad_addition_is_refused_and_loses_nothing(options):
    fake = FakeAft()
    with fake.client().transaction() as txn:
        txn.add("good")
        with pytest.raises(aft.InvalidRequest, match=next(iter(options))):
            txn.add("bad", **options)
    assert fake.values == {"good": b"1"}


def test_a_codec_that_misreads_counters_does_not_count():
    client = FakeAft().client(codec=aft.MSGPACK)
    for count in (
        lambda: client.run(lambda txn: txn.add("sold", 5)),
        lambda: client.run(lambda txn: txn.increment("sold")),
        lambda: client.increment("sold"),
    ):
        with pytest.raises(aft.InvalidRequest, match="with_codec"):
            count()
    client.run(lambda txn: txn.with_codec(aft.JSON).add("sold", 5))
    assert client.with_codec(aft.JSON).increment("sold") == 6


@pytest.mark.parametrize(
    ("value", "warns"), [(b"-2", True), (b"0", False), (b"a", False), (None, False)]
)
def test_a_put_outside_of_the_bounds_that_it_replaces_gets_a_warning(world, caplog, value, warns):
    client = world.client
    with client.transaction() as txn:
        txn.add("lamps", -1, at_least=0)
        txn.update("lamps", lambda _: value)
    with client.step(id="order", name="reserve") as txn:
        txn.add("desks", -1, at_least=0)
    client.finish(txn.token, lambda txn: txn.update("desks", lambda _: value))
    assert caplog.text.count("bounds_replaced") == 2 * warns
