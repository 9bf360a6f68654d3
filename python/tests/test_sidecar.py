"""The client with the real daemon, if that is built: ``AFT_BIN``, or in ../target."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import subprocess
import tracemalloc
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import aft
import aft.aio
from aft.cloudburst import AftIpcClient
from aft.lattices import LWWPairLattice
from tests.sidecar import BINARY, WAYS, Sidecar

pytestmark = pytest.mark.skipif(BINARY is None, reason="the daemon is not built")


@pytest.fixture(params=WAYS)
def sidecar(request: pytest.FixtureRequest, ipc_dir: Path) -> Iterator[Sidecar]:
    daemon = Sidecar.over(request.param, ipc_dir)
    yield daemon
    daemon.end()


@pytest.fixture
def client(request: pytest.FixtureRequest, client: aft.Client) -> Iterator[aft.Client]:
    """In a test with the fixture `sidecar`, the client takes the way of that sidecar."""
    if "sidecar" not in request.fixturenames:
        yield client
        return
    sidecar = request.getfixturevalue("sidecar")
    with aft.Client(sidecar.url, credentials=sidecar.credentials) as on_its_way:
        yield on_its_way


def add_one(txn: aft.Transaction) -> int:
    count = int(txn.get("count") or b"0") + 1
    txn.put("count", b"%d" % count)
    return count


def test_a_transaction(sidecar: Sidecar, client: aft.Client) -> None:
    with client.transaction() as txn:
        txn.put_many({"a": b"1", "empty": b"", "umlaut/ü": b"2", "large": b"x" * 5_000_000})
        assert txn.get("a") == b"1"
        assert client.get("a") is None
    wanted = {"a": b"1", "empty": b"", "umlaut/ü": b"2", "large": b"x" * 5_000_000, "none": None}
    assert client.get_many(wanted) == wanted


def test_once(sidecar: Sidecar, client: aft.Client) -> None:
    made = aft.new_id()
    assert client.run(add_one, id=made).value == 1
    assert client.run(add_one, id=made).replayed
    with pytest.raises(aft.AlreadyCommitted), client.transaction(made):
        pytest.fail("the block must not run")
    assert client.get("count") == b"1"
    assert client.resolve(made) is aft.Outcome.COMMITTED


def test_a_settled_id_goes_on_under_the_one_that_follows(sidecar: Sidecar, client: aft.Client) -> None:
    for made in (aft.new_id(), "order-17"):
        assert client.resolve(made) is aft.Outcome.ABORTED
        first = client.run(add_one, id=made)
        assert first.id != made
        assert client.run(add_one, id=made).replayed
    assert client.get("count") == b"2"


def test_resolving_an_id_does_not_commit_what_still_runs(sidecar: Sidecar, client: aft.Client) -> None:
    with client.transaction() as txn:
        txn.put("a", b"half")
        with pytest.raises(aft.OutcomeUnknown):
            client.resolve(txn.id, deadline=0.1)
        assert client.get("a") is None
        txn.put("b", b"other half")
    assert client.get_many(["a", "b"]) == {"a": b"half", "b": b"other half"}


def test_an_attempt_is_fenced_by_the_next(sidecar: Sidecar, client: aft.Client) -> None:
    with pytest.raises(aft.TransactionAborted), client.transaction("x") as zombie:
        zombie.put("a", b"zombie")
        with client.transaction("x") as second:
            assert second.get("a") is None
            second.put("b", b"second")
        zombie.put("c", b"zombie")
    assert client.get_many(["a", "b", "c"]) == {"a": None, "b": b"second", "c": None}


def test_an_abort_leaves_nothing(sidecar: Sidecar, client: aft.Client) -> None:
    with pytest.raises(KeyError), client.transaction("x") as txn:
        txn.put("a", b"1")
        raise KeyError
    assert client.get("a") is None
    assert client.run(add_one, id="x").value == 1


def test_another_function_goes_on(sidecar: Sidecar, client: aft.Client) -> None:
    with client.step(id=aft.new_id(), name="first") as first:
        first.put("a", b"1")
    assert client.get("a") is None
    with client.step(first.token, name="last") as second:
        assert second.get("a") == b"1"
        assert second.node == first.node
        second.commit()
    assert client.get("a") == b"1"
    over = pytest.raises(aft.AlreadyCommitted)
    with over, client.step(first.token, name="last"):
        pytest.fail("the block must not run")
    with client.transaction(after=second.token) as third:
        assert third.get("a") == b"1"


def test_who_goes_on_after_the_commit_is_told_of_it(sidecar: Sidecar, client: aft.Client) -> None:
    with client.step(id="order-17", name="first") as first:
        first.put("a", b"1")
    with client.step(first.token, name="last") as last:
        last.commit()
    with pytest.raises(aft.AlreadyCommitted) as caught:
        client.step(first.token, name="last").__enter__()
    assert caught.value.id == "order-17"
    assert client.run(lambda txn: txn.get("a"), after=caught.value.token).value == b"1"


def test_ids_that_tell_no_age_can_be_retried(sidecar: Sidecar, client: aft.Client) -> None:
    old = "01748be8-d000-7000-8000-000000003039"
    for given in (f"{{{old}}}", f"urn:uuid:{old}", old.replace("-", ""), f"{old[:-1]}-9"):
        client.resolve(given)
        assert client.run(add_one, id=given).attempts == 1
        assert client.run(add_one, id=given).replayed
    for given in (old, old.upper()):
        with pytest.raises(aft.InvalidRequest, match="ago"):
            client.run(add_one, id=given)


@pytest.mark.parametrize("sidecar", ["call"], indirect=True)
def test_unknown_transactions_are_retryable(sidecar: Sidecar, ipc_dir: Path) -> None:
    kvs = AftIpcClient(0, None, ipc_dir=ipc_dir)
    with pytest.raises(aft.TransactionAborted):
        kvs.get("a", txn_id="unknown")
    tag = kvs.start()
    assert kvs.put("a", LWWPairLattice(1, b"1"), txn_id=tag.id) == {"a": True}
    value = kvs.get("a", txn_id=tag.id)["a"]
    assert value is not None
    assert value.reveal() == b"1"
    kvs.commit(tag)
    kvs.close()


def test_threads(sidecar: Sidecar, client: aft.Client) -> None:
    def work(number: int) -> None:
        with client.transaction() as txn:
            txn.put_many({f"{number}/{step}": b"v" for step in range(5)})

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(work, range(80)))
    assert None not in client.get_many(f"{n}/{s}" for n in range(80) for s in range(5)).values()


def test_asyncio(sidecar: Sidecar) -> None:
    async def work() -> None:
        async with aft.aio.AsyncClient(
            sidecar.url, credentials=sidecar.credentials, deadline=60
        ) as client:
            async with client.transaction() as txn:
                await txn.put("a", b"1")
            values = await asyncio.gather(*(client.get("a") for _ in range(300)))
            assert values == [b"1"] * 300

    asyncio.run(work())


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL])
def test_a_restart_in_the_middle_is_a_retry_and_loses_nothing(
    ipc_dir: Path, tmp_path: Path, client: aft.Client, how: signal.Signals
) -> None:
    store = ("--storage", "embedded", "--data-dir", str(tmp_path))
    daemons = [Sidecar(ipc_dir, *store)]
    client.run(add_one, id="before")

    def restarted_once(txn: aft.Transaction) -> int:
        if len(daemons) == 1:
            txn.put("other", b"1")
            daemons[0].end(how)
            daemons.append(Sidecar(ipc_dir, *store))
        return add_one(txn)

    result = client.run(restarted_once, id="order-17", retries=1000, deadline=60)
    assert (result.value, result.replayed) == (2, False)
    assert client.run(add_one, id="before").replayed
    assert client.get_many(["count", "other"]) == {"count": b"2", "other": None}
    daemons[-1].end()


def test_each_increment_counts_once_although_the_sidecar_is_killed(
    ipc_dir: Path, tmp_path: Path, client: aft.Client
) -> None:
    store = ("--storage", "embedded", "--data-dir", str(tmp_path))
    daemon = Sidecar(ipc_dir, *store)
    sums: list[int] = []

    def count(number: int) -> None:
        while True:
            with contextlib.suppress(aft.OutcomeUnknown, aft.SidecarUnavailable, aft.RetryableError):
                sums.append(client.increment("count", id=f"event-{number}"))
                return

    with ThreadPoolExecutor(4) as pool:
        counts = [pool.submit(count, number) for number in range(40)]
        for answered in (5, 20):
            counts[answered].result(60)
            daemon.end(signal.SIGKILL)
            daemon = Sidecar(ipc_dir, *store)
        for counted in counts:
            counted.result(60)
    # A replay returns the sum of the first run, so no sum is missing or doubled.
    assert sorted(sums) == list(range(1, 41))
    assert client.get("count") == b"40"
    daemon.end()


def test_a_value_over_the_limit_is_refused_without_a_copy(ipc_dir: Path, client: aft.Client) -> None:
    limits = ("--value-bytes-max", "1000000", "--message-bytes-max", "2000000")
    daemon = Sidecar(ipc_dir, "--storage", "memory", *limits)
    value = bytes(64 << 20)
    tracemalloc.start()
    with pytest.raises(aft.InvalidRequest, match="value-bytes-max"):
        client.put("a", value)
    with pytest.raises(aft.InvalidRequest, match="message-bytes-max"):
        client.put_many({str(number): value[:1_000_000] for number in range(3)})

    async def main() -> None:
        async with aft.aio.AsyncClient(ipc_dir) as twin, twin.transaction() as txn:
            with pytest.raises(aft.InvalidRequest, match="value-bytes-max"):
                await txn.put("a", value)

    asyncio.run(main())
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 10_000_000
    assert client.get("a") is None
    daemon.end()


def test_a_directory_has_a_client_or_is_refused(ipc_dir: Path) -> None:
    """Clients accept every path that a sidecar accepts."""
    assert BINARY is not None
    for length in (75, 98, 99, 107, 108):
        path = ipc_dir / ("d" * (length - len(str(ipc_dir)) - 1))
        command = [BINARY, "sidecar", "--ipc-dir", str(path), "--storage", "memory"]
        refused = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
        assert refused.returncode != 0
        assert "74 bytes" in refused.stderr
        with pytest.raises(aft.InvalidRequest, match="longer than 74 bytes"):
            aft.Client(path)
    longest = ipc_dir / ("d" * (74 - len(str(ipc_dir)) - 1))
    daemon = Sidecar(longest, "--storage", "memory")
    with aft.Client(longest) as client:
        assert client.get("a") is None
    daemon.end()
