"""Lets several kinds of work take turns, so that a change in the machine's speed hits all alike."""

from __future__ import annotations

import multiprocessing
import random
import statistics
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from multiprocessing.connection import Connection
from multiprocessing.synchronize import Barrier
from typing import TypeAlias

Work: TypeAlias = Callable[[], object]

PROCESSES = 16
WAIT_MAX_S = 120
"""The longest wait for the other processes of a crowd."""

FORK = multiprocessing.get_context("fork")


@dataclass(frozen=True)
class Effort:
    """How long a row measures."""

    rounds: int
    #: Length of a turn of one process, and of a crowd.
    turn_s: float
    crowd_turn_s: float
    #: Number of keys by which the rows for memory let a store grow.
    keys: int
    #: The wait for memory to return.
    settle_s: float
    #: Number of idle watches.
    watches: int


FULL = Effort(rounds=5, turn_s=0.3, crowd_turn_s=0.9, keys=300_000, settle_s=30, watches=10_000)
SHORT = Effort(rounds=1, turn_s=0.02, crowd_turn_s=0.05, keys=600, settle_s=0, watches=20)


def _durations_s(work: Work, seconds: float) -> list[float]:
    durations, began = [], time.perf_counter()
    end = began + seconds
    while began < end:
        work()
        ended = time.perf_counter()
        durations.append(ended - began)
        began = ended
    return durations


def medians_us(effort: Effort, *works: Work) -> list[float]:
    """Give the median time of a call of each work. A warm-up precedes each turn."""
    durations: list[list[float]] = [[] for _ in works]
    for _ in range(effort.rounds):
        for work, own in zip(works, durations, strict=True):
            _durations_s(work, effort.turn_s / 5)
            own += _durations_s(work, effort.turn_s)
    return [1e6 * statistics.median(own) for own in durations]


@dataclass(frozen=True)
class Turn:
    """What one process has done in one turn."""

    calls: int
    took_s: float
    longest_s: float


@dataclass(frozen=True)
class Crowd:
    """What all processes have done of one work."""

    #: By process, then by round.
    turns: Sequence[Sequence[Turn]]

    @property
    def per_s(self) -> float:
        """The median throughput of the rounds."""
        rounds: list[Sequence[Turn]] = list(zip(*self.turns, strict=True))
        return statistics.median(
            sum(turn.calls for turn in turns) / max(turn.took_s for turn in turns) for turns in rounds
        )

    @property
    def longest_ms(self) -> float:
        """The duration of the longest call."""
        return 1000 * max(turn.longest_s for turns in self.turns for turn in turns)

    @property
    def least_share(self) -> float:
        """The calls of the process with the fewest, as a part of the mean."""
        calls = [sum(turn.calls for turn in turns) for turns in self.turns]
        return min(calls) / statistics.fmean(calls)


def crowds(effort: Effort, connect: Callable[[int], Sequence[Work]]) -> list[Crowd]:
    """Let `PROCESSES` processes do each work at once. ``connect`` gets the number of its process."""
    barrier, readers = FORK.Barrier(PROCESSES, timeout=WAIT_MAX_S), []
    for number in range(PROCESSES):
        reader, writer = FORK.Pipe(duplex=False)
        FORK.Process(
            target=_member, args=(effort, connect, number, barrier, writer), daemon=True
        ).start()
        writer.close()
        readers.append(reader)
    reports = [reader.recv() for reader in readers]
    if failures := {report for report in reports if isinstance(report, str)}:
        raise RuntimeError("a process has failed:\n" + "\n".join(failures))
    return [Crowd(turns) for turns in zip(*reports, strict=True)]


def _member(
    effort: Effort,
    connect: Callable[[int], Sequence[Work]],
    number: int,
    barrier: Barrier,
    report: Connection,
) -> None:
    random.seed(number)
    try:
        works = connect(number)
        for work in works:
            work()
        turns: list[list[Turn]] = [[] for _ in works]
        for _ in range(effort.rounds):
            for work, own in zip(works, turns, strict=True):
                barrier.wait()
                durations = _durations_s(work, effort.crowd_turn_s)
                own.append(Turn(len(durations), sum(durations), max(durations)))
        # The end of a process would slow the last turn of the others.
        barrier.wait()
        report.send(turns)
    except Exception:
        barrier.abort()
        report.send(traceback.format_exc())
