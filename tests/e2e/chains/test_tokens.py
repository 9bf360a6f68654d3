"""A transaction travels in its token, between any sidecars of one store."""

import base64
import contextlib
import itertools
import json
import threading
import time
import urllib.error
import urllib.request

import aft
import pytest

from children import SHARED, options_of
from daemon import BINARY, until
from ports import free_offset

PATIENCE_S = 60


@pytest.fixture(params=["postgres children", "redis daemons", "one daemon"])
def clients(request, stores, start):
    """Three clients, whose sidecars do not know each other."""
    kind, how = request.param.split()
    if kind == "one":
        directories = [start("--storage", "memory").ipc] * 3
    else:
        options = (*options_of(stores.url(kind)), *(["--ephemeral"] if how == "children" else []))
        directories = [start(*options, "--port-offset", free_offset(), name=name).ipc for name in "abc"]
    return [stores.stack.enter_context(aft.Client(one, deadline=PATIENCE_S)) for one in directories]


def step(client, tokens, work=lambda txn: None, name="step", **options):
    if tokens is None:
        options.setdefault("id", aft.new_id())
    with client.step(tokens, name=name, **options) as txn:
        work(txn)
    return aft.Token.parse(str(txn.token))


def commit(client, tokens):
    with client.step(tokens, name="last") as txn:
        return txn.commit()


def charge(txn):
    txn.put("charged", b"%d" % (int(txn.get("charged") or 0) + 30))


def test_only_the_run_whose_token_goes_on_counts(clients):
    one, two, three = clients
    first = step(one, None, lambda txn: txn.put("order", b"lamp"), id="17", isolation="serializable")
    step(two, first, lambda txn: (charge(txn), txn.put("lost", b"1"), txn.emit("mail", b"lost")))
    with pytest.raises(KeyError), two.step(first, name="next") as txn:
        txn[f"missing {charge(txn)}"]
    taken = step(two, first, lambda txn: (charge(txn), txn.emit("mail", b"sent")))
    assert three.get("order", fresh=True) is None
    commit(three, taken)
    for client in clients:
        with pytest.raises(aft.AlreadyCommitted):
            commit(client, step(client, first, charge))
    assert dict(one.items(fresh=True)) == {"charged": b"30", "order": b"lamp"}
    assert [message.payload for message in three.consume("mail", "readers")] == [b"sent"]


def test_a_step_that_aborts_on_errors_aborts_all_functions(clients):
    one, two, three = clients
    first = step(one, None, lambda txn: txn.put("order", b"lamp"))
    with pytest.raises(KeyError):
        step(two, first, lambda txn: txn["missing"], "look", abort_on_error=True)
    with pytest.raises(aft.TransactionAborted, match="look"):
        commit(three, first)
    assert three.get("order", fresh=True) is None


def test_a_second_join_of_the_same_tokens_says_so(clients):
    one, two, three = clients
    token = step(one, None, charge)
    commit(two, token)
    for client in (two, three):
        with pytest.raises(aft.AlreadyCommitted, match="the transaction has committed already"):
            commit(client, token)


@pytest.mark.parametrize("work", ["increment", "ack"])
def test_a_second_join_does_not_conflict_with_the_first_one(start, place, work):
    """A new sidecar sees what the commit has changed before it asks for the id."""

    def end(client):
        with client.step(token, name="last") as txn:
            txn.increment("orders") if work == "increment" else txn.ack(message)
            txn.commit()

    daemon = start(data=place / "data")
    with aft.Client(daemon.ipc, deadline=PATIENCE_S) as client:
        client.run(lambda txn: txn.emit("mail", b"1"))
        message = next(loop := client.consume("mail", "readers", auto_ack=False))
        token = step(client, None, lambda txn: txn.increment("orders") if work == "increment" else 0)
        end(client)
        loop.close()
    daemon.terminate()
    with aft.Client(start(data=place / "data").ipc) as client, pytest.raises(aft.AlreadyCommitted):
        end(client)


@pytest.mark.parametrize("isolation", ["update-atomic", "serializable"])
def test_parallel_additions_count_and_parallel_updates_are_not_retried(clients, isolation):
    one, two, three = clients
    first = step(one, None, isolation=isolation)
    names = {one: "left", two: "right"}
    commit(
        three, [step(client, first, lambda txn: txn.add("sum", 10), names[client]) for client in names]
    )
    assert three.get("sum") == b"20"

    def dag(name):
        first = step(one, None, id=name, isolation=isolation)
        return aft.Uncommitted(None, [step(two, first, charge, side) for side in names.values()])

    with pytest.raises(aft.Conflict, match="charged") as raised:
        three.run_dag(dag)
    assert (raised.value.reason, raised.value.key, raised.value.attempts) == (
        "parallel_writes",
        "charged",
        1,
    )


def test_guards_and_ranges_hold_across_functions(clients):
    one, two, three = clients
    for read, rival in [
        (lambda txn: txn.get("seat"), "seat"),
        (lambda txn: list(txn.scan("s/")), "s/1"),
    ]:
        first = step(one, None, read, isolation="serializable")
        second = step(two, first, lambda txn: txn.put("booking", b"1"))
        one.put(rival, b"taken")
        with pytest.raises(aft.Conflict):
            commit(three, second)
    assert three.get("booking", fresh=True) is None


def test_branches_agree_beside_a_writer(clients, stores):
    one, two, three = clients
    # A step sees the commits of its own client, so the writer needs another one.
    writer = stores.stack.enter_context(aft.Client(two._driver.transport.address, deadline=PATIENCE_S))
    one.put_many({"x": b"0", "y": b"0"})
    numbers, seen = itertools.count(1), []

    def read(key):
        writer.put_many(dict.fromkeys("xy", b"%d" % next(numbers)))
        return lambda txn: seen.append(txn.get(key))

    def dag(name):
        seen.clear()
        first = step(one, None, id=name)
        branches = [step(clients[at], first, read(key), f"read/{at}") for at, key in enumerate("xyx")]
        return aft.Uncommitted(None, branches)

    assert three.run_dag(dag, retries=2).attempts <= 2
    assert len(set(seen)) == 1


def test_large_writes_wait_in_the_store(clients):
    one, two, three = clients
    values = {"large": bytes(range(256)) * 2000, **{f"many/{n}": b"%d" % n for n in range(2000)}}
    first = step(one, None, lambda txn: txn.put_many(values))
    second = step(two, first, lambda txn: txn.put("size", b"%d" % len(txn["large"])))
    assert max(len(str(first)), len(str(second))) <= 2000
    assert list(three.scan(fresh=True)) == []
    commit(three, second)
    assert dict(three.items()) == {**values, "size": b"512000"}
    assert len(str(step(one, None, lambda txn: txn.put_many(values), token_chars_max=10**6))) > 600_000


def test_a_token_shows_nothing_and_cannot_be_changed(start):
    here, elsewhere = (aft.Client(start("--storage", "memory", name=name).ipc) for name in "ab")
    token = step(here, None, lambda txn: txn.put("password", b"hunter2" * 3))
    raw = bytes(token)
    assert b"hunter2" not in raw
    assert b"password" not in raw
    with pytest.raises(aft.InvalidRequest, match="another store"):
        commit(elsewhere, token)
    for at in range(len(raw)):
        changed = base64.urlsafe_b64encode(raw[:at] + bytes([raw[at] ^ 1]) + raw[at + 1 :]).decode()
        with pytest.raises((aft.InvalidRequest, aft.TransactionAborted)):
            commit(here, aft.Token.parse(changed))
    assert here.get("password") is None


def test_a_token_ends_with_the_lifetime_of_its_transaction(start):
    client = aft.Client(start("--storage", "memory", "--txn-lifetime", "5s", "--txn-timeout", "4s").ipc)
    done, token = (step(client, None, lambda txn: txn.increment("orders")) for _ in range(2))
    commit(client, done)

    def refusal():
        try:
            step(client, token)
        except aft.TransactionAborted as error:
            return error
        return None

    assert until(refusal, PATIENCE_S).reason == "lifetime"
    # An abort would say that nothing took effect.
    for late_duplicate in (step, commit):
        with pytest.raises(aft.AlreadyCommitted):
            late_duplicate(client, done)
    assert client.get("orders") == b"1"


@pytest.mark.parametrize("kind", SHARED)
def test_the_sidecars_of_earlier_functions_may_be_dead(kind, stores):
    url, token = stores.url(kind), None
    for number in range(2):
        with aft.start(url, program=BINARY) as client:
            token = step(client, token, lambda txn, n=number: txn.put(f"k{n}", txn.get("k0") or b"1"))
    with aft.start(url, program=BINARY) as client:
        commit(client, token)
        assert dict(client.items()) == {"k0": b"1", "k1": b"1"}


def test_a_slow_chain_beside_a_writer_commits_in_two_tries(start):
    client, is_done = aft.Client(start("--storage", "memory").ipc), threading.Event()

    def write():
        for number in itertools.takewhile(lambda _: not is_done.wait(0.1), itertools.count()):
            client.put_many(dict.fromkeys("xy", b"%d" % number))

    def dag(name):
        with client.step(id=name, name="first") as txn:
            seen = txn.get("x")
        time.sleep(5)
        with client.step(txn.token, name="next") as txn:
            return_value = seen == txn.get("y")
        return aft.Uncommitted(return_value, txn.token)

    client.put_many({"x": b"", "y": b""})
    with contextlib.ExitStack() as stack:
        writer = threading.Thread(target=write)
        writer.start()
        stack.callback(writer.join)
        stack.callback(is_done.set)
        assert client.run_dag(dag, retries=1, deadline=PATIENCE_S).value is True


def test_a_chain_over_http_takes_the_tokens_of_python(start):
    daemon = start("--storage", "memory", "--http", "127.0.0.1:0")
    client = aft.Client(daemon.ipc)

    def post(body):
        headers = {"Content-Type": "application/json"}
        request = urllib.request.Request(
            f"{daemon.url('http')}/v1/transact", json.dumps(body).encode(), headers
        )
        with urllib.request.urlopen(request, timeout=PATIENCE_S) as response:
            return json.load(response)

    def put(key):
        return [{"put": {"changes": [{"key": key, "text": "1"}]}}]

    first = post({"begin": {}, "steps": put("a"), "hand_on": {}, "seal": {}})["next_token"]
    second = str(step(client, aft.Token.parse(first), lambda txn: txn.put("b", txn["a"])))
    last = {"resume": {"tokens": [second]}, "steps": put("c"), "commit": {}}
    with client.lock("till") as lock:
        fence = {"fence": {"name": "till", "token": str(lock.token)}}
        late = {"resume": last["resume"], "steps": [fence], "hand_on": {}, "seal": {}}
        fenced = post(late)
        weak = post({**late, "isolation": "read-atomic"})
    assert not fenced.get("warnings")
    assert aft.Token.parse(fenced["next_token"]).isolation == "serializable"
    assert [warning["reason"] for warning in weak["warnings"]] == ["late_fence"]
    assert post(last)["state"] == "committed"
    assert post(last)["replayed"]
    assert dict(client.items()) == dict.fromkeys("abc", b"1")
    with pytest.raises(urllib.error.HTTPError, match="400"):
        post({"resume": {"tokens": ["nonsense"]}})
