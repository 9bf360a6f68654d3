"""What is measured, in turns, so that a change in the machine's speed hits all variants alike."""

from __future__ import annotations

import statistics
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from benchmark.cloudburst.cluster import CLIENTS, EXACT, Cluster, Variant

_CALLS_OF_TURN = 10
_CALLS_OF_BATCH = 100
_CROWD_TURN_S = 0.5


class Layout(NamedTuple):
    """Rows with the same layout run on the same clusters."""

    name: str
    delay_s: float = 0
    #: Whether each function may run on each node.
    is_spread: bool = False
    #: How the executors reach their sidecars. Empty for the choice of the variant.
    transport: str = ""


NEAR, FAR = Layout("near"), Layout("far", delay_s=0.001)
SPREAD, ZEROMQ = Layout("spread", is_spread=True), Layout("zeromq", transport="zeromq")


@dataclass(frozen=True)
class Row:
    """A line of the table: the latency of one client, or the throughput of several."""

    title: str
    #: Its name in `PLANS` of the clients.
    plan: str
    rounds: int
    clients: int = 1
    layout: Layout = NEAR
    is_direct: bool = True
    #: Whether the client waits for its futures only after it has submitted all calls of a turn.
    is_batch: bool = False


ROWS = {
    "direct": Row("latency of a call with a direct response", "basic", 60),
    "direct-spread": Row("the same, placed freely", "basic", 40, layout=SPREAD),
    "direct-far": Row("the same with the store 1 ms away", "basic", 40, layout=FAR),
    "rate": Row("calls a second of eight clients", "basic", 20, CLIENTS),
    "rate-spread": Row("the same, placed freely", "basic", 16, CLIENTS, SPREAD),
    "rate-far": Row("the same with the store 1 ms away", "basic", 12, CLIENTS, FAR),
    "rate-zeromq": Row("the same over ZeroMQ IPC", "basic", 12, CLIENTS, ZEROMQ),
    "counter": Row("calls a second of eight clients on one counter", "counter", 12, CLIENTS),
    "future": Row("latency of a call with a future", "basic", 30, is_direct=False),
    "submit": Row("time to submit a call of a batch", "basic", 8, is_direct=False, is_batch=True),
    "puts": Row("latency with eight puts", "puts", 25),
    "keys": Row("latency of a read of 100 keys", "keys", 20),
    "repeats": Row("latency of ten reads of one key", "repeats", 20),
    "records": Row("latency of a put of 100 small records", "records", 20),
}


@dataclass
class Result:
    """What one variant has done in one row."""

    durations_s: list[float] = field(default_factory=list)
    #: Of each turn.
    calls_per_s: list[float] = field(default_factory=list)
    #: By process, during the variant's own turns.
    processor_s: dict[str, float] = field(default_factory=lambda: defaultdict(float))

    def figure(self, row: Row) -> float:
        """The median of the turns in calls a second, or that of the calls in microseconds."""
        if row.clients > 1:
            return statistics.median(self.calls_per_s)
        return 1e6 * statistics.median(self.durations_s)


def measure(row: Row, clusters: Sequence[Cluster], effort: float) -> dict[Variant, Result]:
    """Let the clusters take turns, after one turn each to warm up."""
    results = {cluster.variant: Result() for cluster in clusters}
    for cluster in clusters:
        _take_turn(row, cluster, Result())
    for number in range(max(1, round(row.rounds * effort))):
        # A cluster has work left after its turn, which should not always hit the same successor.
        for cluster in reversed(clusters) if number % 2 else clusters:
            _take_turn(row, cluster, results[cluster.variant])
    for cluster in clusters:
        cluster.machines.check()
        if cluster.variant.setup in EXACT:
            check_counts(cluster.counts)
    return results


def check_counts(counts: Sequence[int]) -> None:
    """With isolation, each increment must have returned a number of its own, without a gap."""
    for expected, count in enumerate(sorted(counts), 1):
        if count != expected:
            raise RuntimeError(f"the counter is not exact: increment {expected} has returned {count}")


def _take_turn(row: Row, cluster: Cluster, result: Result) -> None:
    is_alone = row.clients == 1
    order = {
        "plan": row.plan,
        "direct": row.is_direct,
        "calls": _CALLS_OF_TURN if is_alone else 1,
        "seconds": 0 if is_alone else _CROWD_TURN_S,
        "alone": is_alone,
    }
    before = cluster.machines.processor_s()
    if row.is_batch:
        turns = cluster.ask("batch", [{"plan": row.plan, "calls": _CALLS_OF_BATCH}])
    else:
        turns = cluster.ask("turn", [order] * row.clients)
    for name, seconds in cluster.machines.processor_s().items():
        result.processor_s[name] += seconds - before[name]
    durations = [duration for turn in turns for duration in turn["durations_s"]]
    result.durations_s += durations
    result.calls_per_s.append(len(durations) / max(sum(turn["durations_s"]) for turn in turns))
    cluster.counts += [count for turn in turns for count in turn["counts"]]
