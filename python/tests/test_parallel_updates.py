"""Parallel functions update the same key: each update counts, or the transaction fails."""

import contextlib
import functools
import threading

import pytest

import aft
from aft import dag

READS = {
    "get": lambda txn: int(txn.get("stock")),
    "scan": lambda txn: int(dict(txn.items("stock"))["stock"]),
}


@pytest.fixture
def client(world):
    world.client.put("stock", b"10")
    return world.client


def in_thread(function):
    """Keep a step out of the blocks that are open in this thread."""
    results = []
    thread = threading.Thread(target=lambda: results.append(function()))
    thread.start()
    thread.join()
    return results[0]


def take_one(client, token, name):
    with client.step(token, name=name) as txn:
        txn.put("stock", b"%d" % (READS["get"](txn) - 1))
    return txn.token


@pytest.mark.parametrize("read", READS)
def test_interleaved_steps_fail_at_each_level(client, read):
    for isolation in ("read-atomic", "update-atomic", "serializable"):
        with client.step(id=isolation, name="first", isolation=isolation) as first:
            pass
        with client.step(first.token, name="slow") as slow:
            stock = READS[read](slow)
            quick = in_thread(functools.partial(take_one, client, first.token, "quick"))
            slow.put("stock", b"%d" % (stock - 1))
        with pytest.raises(aft.ParallelWrites, match="stock"):
            client.finish([slow.token, quick], lambda txn: None)
    assert client.get("stock") == b"10"


def test_steps_that_do_not_overlap_fail_too(client):
    with client.step(id="order", name="first", isolation="serializable") as first:
        READS["get"](first)
    tokens = [take_one(client, first.token, name) for name in ("left", "right")]
    with pytest.raises(aft.ParallelWrites, match="stock"):
        client.finish(tokens, lambda txn: None)
    client.finish(tokens[1], lambda txn: None)
    assert client.get("stock") == b"9"


def test_additions_of_parallel_steps_all_count(client):
    def add(token, amount, **options):
        with client.step(token, name=f"add/{amount}", **options) as txn:
            txn.add("stock", amount)
        return txn.token

    first = add(None, 1, id="order")
    left, right = add(first, 10), add(first, 100)
    result = client.finish([add([left, right], 1000), add(left, 10_000)], lambda txn: txn.get("stock"))
    assert result.value == client.get("stock") == b"11121"


@dag.function
def read(txn):
    return READS["get"](txn)


@dag.function
def write(txn, stock, *_after):
    txn.put("stock", b"%d" % (stock - 1))


@dag.function
def take(txn, *_after):
    write(txn, read(txn))


def test_parallel_chains_that_read_in_one_call_and_write_in_the_next_fail(client):
    def plan():
        stocks = [dag.call(read), dag.call(read)]
        return [dag.call(write, stock) for stock in stocks]

    with pytest.raises(aft.Conflict, match=r"parallel.*stock"):
        dag.run(plan, client=client, on=dag.Local(client), isolation="update-atomic", retries=0)
    assert client.get("stock") == b"10"


def test_a_call_behind_a_join_may_update_what_the_other_branch_has_updated(client):
    def plan():
        dag.gather(dag.call(read), dag.call(take))
        return dag.call(take)

    dag.run(plan, client=client, on=dag.Local(client), isolation="serializable", retries=0)
    assert client.get("stock") == b"8"


def test_parallel_acknowledgements_of_one_message_fail_in_the_words_of_the_queue(client):
    def acknowledge(token, name):
        with client.step(token, name=name) as txn:
            txn.ack(message)
        return txn.token

    client.run(lambda txn: txn.emit("orders", b"lamp"))
    with contextlib.closing(client.consume("orders", "mail")) as messages:
        message = next(messages)
        with client.step(id=aft.new_id(), name="first") as first:
            pass
        left, right = acknowledge(first.token, "left"), acknowledge(first.token, "right")
        with (
            pytest.raises(aft.Conflict, match="each acknowledged") as raised,
            client.step([left, right], name="last") as last,
        ):
            last.commit()
        assert (raised.value.reason, raised.value.key) == ("parallel_writes", None)
        assert "_aft" not in str(raised.value)
        with client.step([left, acknowledge(left, "again")], name="last") as last:
            last.commit()
