"""Finds parallel runs that would lose an update, and says what the join does about them."""

from __future__ import annotations

import enum
import graphlib
import itertools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from aft._wire import v1_pb2 as v1
from aft.errors import quoted
from aft.policy import Level
from aft.testing._checks import Refusal
from aft.testing._runs import Kind, Run

_CURE = "write the key in one function, even if all would write the same value, or only `add` to it"


class _Verdict(enum.Enum):
    WARN = enum.auto()
    """The stored sum of a plan's increments is right, and a weak level tolerates the returned ones."""

    SERIAL = enum.auto()
    """The plan runs again, with one function after the other."""

    REFUSE = enum.auto()


@dataclass(frozen=True)
class _Overlap:
    verdict: _Verdict
    key: str
    earlier: Run
    later: Run

    def __str__(self) -> str:
        runs = f"{self.earlier} and {self.later}"
        return f"parallel functions overlap on the key {quoted(self.key)}: {runs}"

    def refusal(self) -> Refusal:
        reason = "needs_row" if self.verdict is _Verdict.SERIAL else "parallel_writes"
        refusal = Refusal("CONFLICT", reason, str(self), self.key, v1.STATE_ABORTED)
        return refusal.caused_by(max(self.later, self.earlier, key=lambda run: run.kind).function)


def check(runs: Sequence[Run], level: Level | None) -> list[v1.Warning]:
    """Refuse runs that must not commit together, or give their warnings. The runs are in their order."""
    graph = _Graph(runs, level)
    graph.check_names()
    first: dict[_Verdict, _Overlap] = {}
    for overlap in graph.overlaps():
        if overlap.verdict is _Verdict.REFUSE:
            raise overlap.refusal()
        first.setdefault(overlap.verdict, overlap)
    if _Verdict.SERIAL in first:
        raise first[_Verdict.SERIAL].refusal()
    return [
        v1.Warning(reason="parallel_writes", detail=f"{overlap}; {_CURE}", key=overlap.key)
        for overlap in first.values()
    ]


def duplicate_step(run: Run) -> Refusal:
    """Make the refusal of tokens that descend from two runs of one function."""
    why = f"these tokens come from two parallel runs of {run}"
    return Refusal("CONFLICT", "duplicate_step", why, state=v1.STATE_ABORTED).caused_by(run.function)


def _by_kind(kind: Kind) -> _Verdict:
    return _Verdict.SERIAL if kind is Kind.PLANNED else _Verdict.REFUSE


class _Graph:
    """Which runs come before which. A set of runs is an integer, with one bit for each run."""

    def __init__(self, runs: Sequence[Run], level: Level | None) -> None:
        self._runs = runs
        self._level = level
        self._bit = {run: 1 << at for at, run in enumerate(runs)}
        #: Each run with its ancestors, and with its descendants.
        self._up_to = self._bit.copy()
        self._from = self._bit.copy()
        self._writers: dict[str, int] = {}
        self._key_readers: dict[str, int] = {}
        self._scanners = sum(self._bit[run] for run in runs if run.ranges)
        for run in runs:
            for parent in run.parents:
                self._up_to[run] |= self._up_to[parent]
            for key in run.effects:
                self._writers[key] = self._writers.get(key, 0) | self._bit[run]
            for key in run.read_keys | run.incremented:
                self._key_readers[key] = self._key_readers.get(key, 0) | self._bit[run]
        for run in reversed(runs):
            for parent in run.parents:
                self._from[parent] |= self._from[run]

    def _members(self, runs: int) -> Iterator[Run]:
        while runs:
            lowest = runs & -runs
            yield self._runs[lowest.bit_length() - 1]
            runs ^= lowest

    def _beside(self, run: Run) -> int:
        return ~(self._up_to[run] | self._from[run])

    def _readers(self, key: str, reads: Callable[[Run, str], bool]) -> int:
        candidates = self._members(self._key_readers.get(key, 0) | self._scanners)
        return sum(self._bit[run] for run in candidates if reads(run, key))

    def check_names(self) -> None:
        """Refuse a function that counts twice. A loop repeats a name, but not in parallel."""
        last: dict[tuple[str, int], Run] = {}
        for run in self._runs:
            identity = (run.function.name, run.function.call)
            if run.kind is not Kind.UNNAMED and self._bit[last.get(identity, run)] & self._beside(run):
                raise duplicate_step(run)
            last[identity] = run

    def overlaps(self) -> Iterator[_Overlap]:
        """Find the overlaps, key by key."""
        for key in sorted(self._writers):
            yield from self._parallel_writes(key)
        if self._level is Level.SERIALIZABLE:
            yield from self._cycle()

    def _parallel_writes(self, key: str) -> Iterator[_Overlap]:
        writers = self._writers[key]
        readers = self._readers(key, Run.has_read)
        getters = self._readers(key, Run.has_got)
        # Blind puts alone never overlap, and neither do blind additions.
        if not readers and len({run.effects[key].has_put for run in self._members(writers)}) == 1:
            return
        for earlier in self._members(writers):
            writers ^= self._bit[earlier]
            for later in self._members(writers & self._beside(earlier)):
                if verdict := self._verdict(key, earlier, later, readers, getters):
                    yield _Overlap(verdict, key, earlier, later)

    def _verdict(self, key: str, left: Run, right: Run, readers: int, getters: int) -> _Verdict | None:
        effects = (left.effects[key], right.effects[key])
        kind = max(left.kind, right.kind)
        additions = sum(effect.stored is None for effect in effects)
        increments = sum(effect.increment is not None for effect in effects)
        # A run in the branch of one addition has seen a sum without the other addition.
        if additions == 2 and not readers & (self._beside(left) ^ self._beside(right)):
            return None
        if additions:
            return _by_kind(kind)
        if increments == 1:
            return _Verdict.REFUSE
        if increments == 2:
            return self._verdict_on_increments(kind, left, right, getters)
        return self._verdict_on_puts(kind, left, right, readers)

    def _verdict_on_increments(self, kind: Kind, left: Run, right: Run, getters: int) -> _Verdict:
        since_fork = (self._up_to[left] ^ self._up_to[right]) & ~(self._bit[left] | self._bit[right])
        # One function has checked the stock, and the next one takes from it.
        if getters & since_fork:
            return _by_kind(kind)
        if kind is Kind.PLANNED and self._level in (Level.READ_ATOMIC, Level.UPDATE_ATOMIC):
            return _Verdict.WARN
        return _by_kind(kind)

    def _verdict_on_puts(self, kind: Kind, left: Run, right: Run, readers: int) -> _Verdict | None:
        # At the default level, a plan is repaired as at read-atomic.
        is_guarded = self._level in (Level.UPDATE_ATOMIC, Level.SERIALIZABLE)
        if readers & (self._up_to[left] | self._up_to[right]):
            return _Verdict.REFUSE if is_guarded else _by_kind(kind)
        # Above read-atomic, a plan is refused whichever of its calls has read the key.
        is_read_before_join = readers & ~(self._from[left] & self._from[right])
        return _Verdict.REFUSE if is_guarded and is_read_before_join and kind is Kind.PLANNED else None

    def _cycle(self) -> Iterator[_Overlap]:
        """Find runs whose answers no order of the functions explains."""
        keys = {(earlier, later): key for key in self._writers for earlier, later in self._demands(key)}
        sorter = graphlib.TopologicalSorter({run: run.parents for run in self._runs})
        for earlier, later in keys:
            sorter.add(later, earlier)
        try:
            sorter.prepare()
        except graphlib.CycleError as error:
            pairs = (pair for pair in itertools.pairwise(error.args[1]) if pair in keys)
            earlier, later = max(pairs, key=lambda pair: max(run.kind for run in pair))
            verdict = _by_kind(max(earlier.kind, later.kind))
            yield _Overlap(verdict, keys[earlier, later], earlier, later)

    def _demands(self, key: str) -> Iterator[tuple[Run, Run]]:
        """List the pairs of parallel runs whose order a key fixes."""
        writers = self._writers[key]
        # Additions commute, so only the other writes have an order.
        putters = (run for run in self._members(writers) if run.effects[key].stored)
        for earlier, later in itertools.pairwise(putters):
            if self._bit[later] & self._beside(earlier):
                yield earlier, later
        # A reader has not seen a parallel write, so it comes first.
        for reader in self._members(self._readers(key, Run.has_read)):
            for writer in self._members(writers & self._beside(reader)):
                yield reader, writer
