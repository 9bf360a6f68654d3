"""Sidecars come and go under new names, as pods do, and Anna does not get more expensive for that."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import aft
import pytest

from anna import Reader, Server, ours
from daemon import Daemon, until
from retirement import EMPTIED, PATIENCE_S, Sidecars

pytestmark = ours

#: Stands for the key that Cloudburst's adapter writes with each call.
ANSWER = "answer"
CALLS_PER_ROLLOUT = 200
ROLLOUTS = 20


@pytest.fixture
def sidecars(launch: Callable[..., Daemon]) -> Iterator[Sidecars]:
    server = Server()
    with Reader(server.routing) as store:
        yield Sidecars(server, store, launch)
    server.kill()


def call(client: aft.Client, lifetime: float) -> str:
    """Commit what a call with `--future-lifetime` commits, and return the key of its future."""
    future = f"aft-future-{round(lifetime * 1000)}-{uuid.uuid4()}"

    def write(txn: aft.Transaction) -> None:
        txn.put(ANSWER, b"")
        txn.put(future, bytes(1000), ttl=lifetime)

    client.run(write)
    return future


def make_calls(sidecar: Daemon, count: int, lifetime: float) -> list[str]:
    with aft.Client(sidecar.ipc, deadline=PATIENCE_S) as client:
        return [call(client, lifetime) for _ in range(count)]


def test_a_sidecar_that_was_only_paused_commits_where_the_others_read(sidecars: Sidecars) -> None:
    paused, staying = sidecars.start(), sidecars.start()
    with aft.Client(paused.ipc, deadline=PATIENCE_S) as client:
        client.put("before", b"1")
        paused.pause()
        until(lambda: sidecars.seals(paused) == [EMPTIED], PATIENCE_S)
        paused.resume()
        client.run(lambda txn: txn.put("named", b"1"), id="named")
        client.put("generated", b"1")
    paused.kill()
    for reader in (staying, sidecars.start()):
        with aft.Client(reader.ipc, deadline=PATIENCE_S) as client:
            assert [client.get(key, fresh=True) for key in ("before", "named", "generated")] == [
                b"1"
            ] * 3
        assert reader.counter("aft_store_data_lost") == 0


def test_a_rollout_copies_no_futures(sidecars: Sidecars) -> None:
    old = sidecars.start()
    futures = make_calls(old, CALLS_PER_ROLLOUT, lifetime=3600)
    assert old.terminate() == 0
    new = sidecars.start()
    with aft.Client(new.ipc, deadline=PATIENCE_S) as client:
        # The sweep that empties this later log would also have emptied the earlier one.
        later = sidecars.start()
        assert later.terminate() == 0
        until(lambda: sidecars.seals(later) == [EMPTIED], PATIENCE_S)
        assert sidecars.log_bytes(new) < 10_000
        assert set(client.get_many(futures).values()) == {bytes(1000)}


@dataclass
class Cost:
    """What a start reads, and what a sidecar that has run all the time keeps."""

    reads_of_start: int
    bytes_of_start: int
    keys_of_start: int
    keys: int
    resident_bytes: int


def wait_for_sweep(sidecar: Daemon) -> None:
    def entries_examined() -> int:
        return int(sidecar.status()["node"]["garbage"]["swept"]["looked_at"])

    before = entries_examined()
    until(lambda: entries_examined() > before, PATIENCE_S)


def cost_when_all_has_expired(sidecars: Sidecars, staying: Daemon, past: list[Daemon]) -> Cost:
    until(lambda: all(set(sidecars.seals(one)) == {EMPTIED} for one in past), PATIENCE_S)
    # The last future stays for as long as its commit is the latest one of the answer.
    until(lambda: staying.counter("aft_index_keys") <= 3, PATIENCE_S)
    # A future is copied once if its sidecar has ended before it collected the rest of the commit.
    for _ in range(3):
        wait_for_sweep(staying)
    # Only the new sidecar reads meanwhile.
    staying.pause()
    before = sidecars.server.count("gets"), sidecars.server.count("bytes_replied")
    new = sidecars.start()
    after = sidecars.server.count("gets"), sidecars.server.count("bytes_replied")
    staying.resume()
    keys_of_start = int(new.counter("aft_index_keys"))
    assert new.terminate() == 0
    past.append(new)
    return Cost(
        reads_of_start=after[0] - before[0],
        bytes_of_start=after[1] - before[1],
        keys_of_start=keys_of_start,
        keys=int(staying.counter("aft_index_keys")),
        resident_bytes=staying.rss_bytes(),
    )


def test_starts_and_memory_stay_level_over_ten_times_the_calls_and_twenty_rollouts(
    sidecars: Sidecars,
) -> None:
    staying, past, costs = sidecars.start(), [], []
    for rollout in range(1, ROLLOUTS + 1):
        past.append(sidecars.start())
        make_calls(past[-1], CALLS_PER_ROLLOUT, lifetime=1)
        if rollout % 5:
            assert past[-1].terminate() == 0
        else:
            past[-1].kill()
        if rollout in (ROLLOUTS // 10, ROLLOUTS):
            costs.append(cost_when_all_has_expired(sidecars, staying, past))
    early, late = costs
    # Anna's set of nodes only grows, so a start reads a few small objects for each past sidecar.
    assert late.reads_of_start <= 1.5 * early.reads_of_start + 8 * ROLLOUTS
    # A few dead entries may wait for a compaction. All futures together have 4 MB.
    assert late.bytes_of_start <= early.bytes_of_start + 400_000
    assert late.keys_of_start <= early.keys_of_start + 300
    assert late.resident_bytes <= 1.25 * early.resident_bytes
