"""What a transaction costs: round trips on each way, system calls, and calls of Python functions."""

import asyncio
import contextlib
import json
import operator
import re
import subprocess
import sys
import tracemalloc
import urllib.request

import pytest

import aft
import aft.aio
from tests.sidecar import BINARY, Sidecar

pytestmark = pytest.mark.skipif(BINARY is None, reason="the daemon is not built")


@pytest.fixture(params=["call", "grpc", "http"])
def sidecar(request, ipc_dir, monkeypatch):
    # A client that a busy machine delays would otherwise make a request as a sign of life.
    monkeypatch.setattr("aft._protocol.sidecar.SILENCE_MAX_S", 60)
    daemon = Sidecar.over(request.param, ipc_dir)
    yield daemon
    daemon.end()


@contextlib.contextmanager
def round_trips(sidecar, expected):
    def served():
        admin = re.search(r" admin=(\S+)", sidecar.ready)[1]
        with urllib.request.urlopen(f"http://{admin}/metrics") as response:
            page = response.read().decode()
        return sum(map(int, re.findall(r"^aft_transact_requests_total\S* (\d+)", page, re.MULTILINE)))

    before = served()
    yield
    assert served() - before == expected


def write(txn):
    txn.put("a", b"1")
    txn.put_many({"b": b"1", "c": b"1"}, ttl=60)
    txn.delete("d")


def move(txn):
    found = txn.get_many(["a", "b"])
    txn.put_many({"a": b"%d" % (int(found["a"]) - 1), "b": b"%d" % (int(found["b"]) + 1)})
    return "moved"


def test_the_round_trips_of_the_blocking_client(sidecar):
    def block(client):
        with client.transaction() as txn:
            write(txn)

    def read_again(txn):
        assert txn.get("b") == txn.get("b") == b"1"
        txn.put("own", b"1")
        txn.delete("a")
        assert txn.get_many(["own", "a"]) == {"own": b"1", "a": None}
        # A missing key may appear.
        assert txn.get("none") is txn.get("none") is None
        txn.put("b", b"2")
        assert txn.get("b") == b"2"
        txn.abort()

    def two_functions(client):
        with client.step(id=aft.new_id(), name="first") as first:
            first.put("g", first.get("b"))
        with client.step(first.token, name="last") as second:
            second.put("h", second.get("g"))
            second.commit()

    calls = [
        (1, block),
        (4, lambda client: client.run(read_again)),
        (6, two_functions),
        (1, lambda client: client.run(write)),
        (1, lambda client: client.get("a")),
        (1, lambda client: client.put("e", b"1")),
        (1, lambda client: client.put_if_absent("f", b"1")),
        (1, lambda client: client.increment("n")),
        (1, lambda client: client.increment("n", id="counted")),
        (2, lambda client: client.run(move, isolation="update-atomic")),
        (2, lambda client: client.update("e", lambda old: old + b"1")),
        (3, lambda client: client.run(move, id="first", isolation="update-atomic")),
        (2, lambda client: client.run(move, id="second", isolation="update-atomic", keys=["a", "b"])),
        (1, lambda client: client.run(move, id="second")),
    ]
    with aft.Client(sidecar.url, deadline=60) as client:
        client.info()
        for expected, call in calls:
            with round_trips(sidecar, expected):
                call(client)
        assert client.get_many("abefn"[at] for at in range(5)) == {
            "a": b"-2",
            "b": b"4",
            "e": b"11",
            "f": b"1",
            "n": b"2",
        }


def test_the_round_trips_of_the_asyncio_client(sidecar):
    async def double(txn):
        await txn.put("a", await txn.get("a") * 2)

    async def main():
        async with aft.aio.AsyncClient(sidecar.url, deadline=60) as client:
            await client.info()
            with round_trips(sidecar, 1):
                await client.run(lambda txn: txn.put("a", b"1"))
            with round_trips(sidecar, 2):
                await client.run(double)
            with round_trips(sidecar, 2):
                await client.run(double, id="event", keys=["a"])
            assert await client.get("a") == b"1111"

    asyncio.run(main())


@pytest.mark.parametrize("sidecar", ["call"], indirect=True)
def test_a_transaction_makes_few_calls(sidecar):
    # In a process of its own: with OpenTelemetry, which other tests import, there are more calls.
    program = """if True:
        import json, sys, aft
        client = aft.Client(sys.argv[1], deadline=60)
        client.put_many(dict.fromkeys("abcdef", bytes(4096)))
        # The functions of Python that make a system call.
        SYSTEM = "sendall poll recv_into settimeout setblocking getpid urandom stat".split()

        def transaction():
            with client.transaction() as txn:
                for own, first, second in ("acd", "bef"):
                    txn.put(own, b"1"), txn.get(first), txn.get(second)

        def calls(work):
            counts = []
            for _ in range(21):
                seen = []
                sys.setprofile(lambda _, kind, c: seen.append(c.__name__ if kind == "c_call" else kind))
                work()
                sys.setprofile(None)
                counts.append((seen.count("call") - 1, sum(map(seen.count, SYSTEM))))
            return sorted(counts)[10]

        works = [lambda: client.get("c"), lambda: client.put("a", b"1"), lambda: client.increment("n")]
        counts = list(map(calls, [*works, transaction]))
        print(json.dumps([*counts, [name for name in ("zmq", "asyncio", "ssl") if name in sys.modules]]))
    """
    said = subprocess.check_output([sys.executable, "-c", program, sidecar.url])
    *counts, loaded = json.loads(said)
    python_calls, system_calls = zip(*counts, strict=True)
    assert all(map(operator.le, python_calls, (7, 15, 36, 88))), python_calls
    assert system_calls == (3, 3, 3, 15)
    assert loaded == []


@pytest.mark.parametrize("sidecar", ["call"], indirect=True)
def test_a_large_value_is_sent_and_received_without_a_copy(sidecar):
    value = bytes(range(256)) * 40_000
    with aft.Client(sidecar.url, deadline=60) as client:
        tracemalloc.start()
        client.put("large", value)
        client.run(lambda txn: txn.put_many({"small": b"1", "large": value}))
        assert tracemalloc.get_traced_memory()[1] < 0.2 * len(value)
        found = client.get("large")
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
    assert found == value
    assert peak < 1.2 * len(value)


@pytest.mark.parametrize("sidecar", ["call"], indirect=True)
def test_replies_around_the_size_of_the_buffer_are_whole(sidecar):
    sizes = [0, 100, *range(65_440, 65_560, 3), 200_000]
    values = {f"k{size}": (bytes(range(251)) * 800)[:size] for size in sizes}

    async def awaited(keys):
        async with aft.aio.AsyncClient(sidecar.url, deadline=60) as client:
            return await client.get_many(keys)

    with aft.Client(sidecar.url, deadline=60) as client:
        client.put_many(values)
        assert {key: client.get(key) for key in values} == values
        for keys in (list(values), list(reversed(values))):
            assert client.get_many(keys) == asyncio.run(awaited(keys)) == values
        assert dict(client.items("k2")) == {"k200000": values["k200000"]}
