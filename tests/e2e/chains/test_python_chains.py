"""Python's named steps and plans on several sidecars, beside busy writers and at scale."""

import contextlib
import json
import re
import time
from concurrent.futures import ThreadPoolExecutor

import aft
import pytest
from aft import dag
from aft.dag.http import Workers

import releases
from children import relay
from daemon import BINARY
from dag_functions import add
from dag_workers import SECRET, Worker
from redis_server import Redis


@pytest.fixture
def redis(place):
    server = Redis(place).start()
    yield server
    server.kill()


@pytest.fixture
def child(redis, stores):
    return lambda: stores.stack.enter_context(aft.start(redis.url, program=BINARY, deadline=60))


@dag.function
def put(txn, writes, *_after):
    txn.put_many(writes)


@dag.function
def count(txn):
    return int(txn["count"])


@dag.function
def list_orders(txn):
    return len(list(txn.scan("order/")))


def test_chains_of_a_popular_item_run_once_until_it_is_sold_out(child):
    one, other = child(), child()
    one.put("stock", b"7")
    tokens = []
    for order in range(8):
        with one.step(id=f"order-{order}", name="reserve") as txn:
            txn.add("stock", -1, at_least=0)
        tokens.append(str(txn.token))
    for token in tokens[:7]:
        assert other.finish(token, lambda txn: txn.add("revenue", 30)).attempts == 1
    for client in (one, other):
        with pytest.raises(aft.OutOfRange, match="stock"):
            client.finish(tokens[7], lambda txn: txn.add("revenue", 30))
    assert dict(one.items()) == {"revenue": b"210", "stock": b"0"}


def test_a_distant_addition_commits_beside_a_quick_one(redis, child):
    near, count = child(), 1
    with (
        relay(redis.url, before_reply=lambda _: time.sleep(0.1)) as distant,
        aft.start(distant, program=BINARY) as far,
        ThreadPoolExecutor(1) as thread,
    ):
        run = thread.submit(far.run, lambda txn: txn.add("total"), retries=0)
        while not run.done():
            near.run(lambda txn: txn.add("total"))
            count += 1
        assert (run.result().attempts, int(near.get("total"))) == (1, count)


def test_joins_of_the_same_branches_store_them_once(redis, child):
    client, joiner = child(), child()

    def step(tokens, name):
        with client.step(tokens, name=name) as txn:
            txn.put(name, bytes(200))
        return txn.token

    def bytes_of_map_reduce(width):
        redis.cli("CONFIG", "RESETSTAT")
        with client.step(id=f"job-{width}", name="split") as first:
            pass
        mapped = [step(first.token, f"map/{number}") for number in range(width)]
        reduced = [step(mapped, f"reduce/{number}") for number in range(width)]
        values = joiner.finish(reduced, lambda txn: sum(len(value) for _, value in txn.items()))
        assert values.value == 400 * width
        return int(re.search(r"total_net_input_bytes:(\d+)", redis.cli("INFO", "stats"))[1])

    assert 15 * bytes_of_map_reduce(10) >= bytes_of_map_reduce(100)


def test_open_branches_share_the_memory_of_their_earlier_steps(start):
    limits = ["--value-bytes-max", "1MiB", "--txn-bytes-max", "8MiB", "--buffer-bytes-max", "8MiB"]
    with aft.Client(start(*limits).ipc) as client, contextlib.ExitStack() as branches:
        with client.step(id="import", name="split") as txn:
            pass
        for version in range(50):
            with client.step(txn.token, name="revise") as txn:
                txn.put_many({f"row/{row}": b"%d" % version for row in range(100)})
        for number in range(100):
            assert (
                branches.enter_context(client.step(txn.token, name=f"part/{number}"))["row/0"] == b"49"
            )


def test_the_tokens_of_a_hundred_lines_fit_into_a_state_of_step_functions(child):
    client, tokens = child(), []
    with client.step(id="order", name="cart") as cart:
        cart.put("cart", bytes(4000))
    for line in range(100):
        with client.step(cart.token, name=f"line/{line}") as txn:
            txn.add("lines")
        tokens.append(str(txn.token))
    assert len(json.dumps(tokens)) < 256 << 10
    assert child().finish(tokens, lambda txn: txn["lines"]).value == b"100"


def test_calls_that_scan_agree_beside_inserts(child):
    client, shop = child(), child()

    def report():
        branches = []
        for function in (count, list_orders):
            shop.run(lambda txn: txn.put(f"order/{txn.increment('count')}", b"lamp"))
            branches.append(dag.call(function))
        return branches

    shop.put("count", b"0")
    counted, listed = dag.run(report, client=client, retries=2).value
    assert counted == listed


@pytest.mark.parametrize("isolation", ["read-atomic", "update-atomic", "serializable"])
def test_a_busy_key_of_the_last_call_repeats_no_other_call(child, isolation):
    client, rival, works = child(), child(), []

    @dag.function
    def work(txn):
        works.append(rival.run(lambda other: other.increment("busy"), nested="separate"))

    @dag.function
    def note(txn, _):
        txn.update("busy", lambda old: old + b"0")

    rival.put("busy", b"1")
    dag.run(lambda: dag.call(note, dag.call(work)), client=client, isolation=isolation, retries=1)
    assert (len(works), rival.get("busy")) == (1, b"20")


@pytest.mark.parametrize("rows", [20, 150, 2000])
def test_branches_do_not_store_what_they_share(child, redis, rows):
    def received():
        return int(redis.cli("info").split("total_net_input_bytes:")[1].split()[0])

    def plan():
        loaded = dag.call(put, {f"row/{row}": bytes(100) for row in range(rows)})
        return [dag.call(put, {f"part/{part}": bytes(5000)}, loaded) for part in range(40)]

    client = child()
    before = received()
    dag.run(plan, client=client, retries=0)
    assert received() - before < 5 * (rows * 100 + 40 * 5000)


def test_a_plan_runs_on_a_worker_of_the_first_release_with_tokens(daemon, place, monkeypatch):
    def plan():
        return dag.call(add, "left", dag.call(add, "left"), dag.call(add, "right"))

    tree = releases.extract("0.6.0", place / "release", "python/aft")
    monkeypatch.setenv("PYTHONPATH", str(tree / "python"))
    monkeypatch.setenv("AFT_DAG_SECRET", SECRET)
    with (
        Worker("dag_functions", daemon.ipc) as worker,
        Workers([worker.url]) as workers,
        aft.Client(daemon.ipc) as client,
    ):
        dag.run(plan, on=workers, client=client, retries=0)
        assert dict(client.items()) == {"left": b"2", "right": b"1"}
