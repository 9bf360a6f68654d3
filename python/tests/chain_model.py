"""What a chain must mean (docs/guarantees.md), as a plain model that judges the record of one try.

The model knows no tokens and no joins. It runs the calls on a dict, in each order of the functions.
"""

from __future__ import annotations

import functools
import graphlib
import itertools
from typing import NamedTuple

import aft
from tests.random_dags import KEYS, Run

REPLACING = ("put", "delete")
ADDING = ("increment", "add")


@functools.lru_cache
def lineage(run):
    """A run, and all runs before it."""
    return frozenset({run}).union(*map(lineage, run.parents))


def are_parallel(left, right):
    return left not in lineage(right) and right not in lineage(left)


def parallel_pairs(runs):
    return [pair for pair in itertools.permutations(runs, 2) if are_parallel(*pair)]


def orders(runs):
    """Each order in which every run follows its parents."""
    if not runs:
        yield []
    for run in runs:
        if runs.isdisjoint(run.parents):
            yield from ([run, *rest] for rest in orders(runs - {run}))


def writes(run, key):
    kinds = [answer.call.kind for answer in run.answers if answer.call.key == key]
    return set(kinds).intersection(REPLACING + ADDING)


def reads(run, key):
    """Whether a run has learned of a key what it has not put there itself."""
    for call, values, _ in run.answers:
        if key in values or (call.key == key and call.kind in REPLACING):
            return key in values
    return False


def relies_on(run, key):
    """Like `reads`, but a scan counts for its whole range, also for the run's own puts."""
    return reads(run, key) or any(
        call.kind == "scan" and key in values for call, values, _ in run.answers
    )


def loses_update(runs, key, loser, winner, *, reads):
    """Whether the write of one run cannot stand beside the write of a parallel one."""
    if not (writes(loser, key) and writes(winner, key)):
        return False
    if writes(loser, key) == writes(winner, key) == {"add"}:
        branch = [run for run in runs if not are_parallel(run, loser) and are_parallel(run, winner)]
        return any(reads(run, key) for run in branch)
    return writes(loser, key).isdisjoint(REPLACING) or any(reads(run, key) for run in lineage(loser))


def lost_updates(runs, reads):
    return [
        (key, *pair)
        for pair in parallel_pairs(runs)
        for key in KEYS
        if loses_update(runs, key, *pair, reads=reads)
    ]


def may_have_cycle(runs):
    """Whether the textbook's graph of conflicts has a cycle, for some winners of the blind writes."""
    pairs = list(itertools.product(parallel_pairs(runs), KEYS))
    unseen = [
        (left, right) for (left, right), key in pairs if relies_on(left, key) and writes(right, key)
    ]
    blind = [pair for pair, key in pairs if all(writes(run, key) - {"add"} for run in pair)]
    for order in orders(runs):
        graph = graphlib.TopologicalSorter({run: run.parents for run in runs})
        for earlier, later in unseen + [sorted(pair, key=order.index) for pair in blind]:
            graph.add(later, earlier)
        try:
            graph.prepare()
        except graphlib.CycleError:
            return True
    return False


class Block:
    """The writes of one plain transaction."""

    def __init__(self, runs=()):
        self.replaced = {}
        self.added = {}
        self.bounded = []
        for run in runs:
            for answer in run.answers:
                self.take(answer.call)

    def take(self, call):
        if call.kind in REPLACING:
            self.replaced[call.key] = call.number if call.kind == "put" else None
            self.added.pop(call.key, None)
            self.bounded = [earlier for earlier in self.bounded if earlier.key != call.key]
        elif call.kind in ADDING:
            self.added[call.key] = self.added.get(call.key, 0) + call.number
            self.bounded.append(call)

    def value(self, key, stored):
        value = self.replaced.get(key, stored)
        return (value or 0) + self.added[key] if key in self.added else value

    def go_through(self, run):
        """Take the calls of a run, and stop at each value that the run saw."""
        for at, (call, values, _) in enumerate(run.answers):
            self.take(call)
            yield from ((at, key, value) for key, value in values.items())

    def out_of_range(self, state):
        totals = [(call, self.value(call.key, state[call.key])) for call in self.bounded]
        low = {call.key for call, total in totals if call.at_least is not None and total < call.at_least}
        high = {call.key for call, total in totals if call.at_most is not None and total > call.at_most}
        return low | high


class Read(NamedTuple):
    """An answer, or a part of one, that has come from the store."""

    run: Run
    at: int
    key: str
    version: int  # the number of its commit, or -1 for a key without any

    def precedes(self, other):
        return self.at < other.at if self.run is other.run else self.run in lineage(other.run)

    @property
    def time(self):
        return self.run.answers[self.at].time


class Judge:
    """Asserts the rule for one try. Without ``is_named``, the exceptions for plans apply."""

    def __init__(self, record, level, *, is_named, is_retry, warnings):
        self.record = record
        self.commits = record.commits
        self.is_named = is_named
        self.is_retry = is_retry
        self.may_use_moment = (is_retry or not is_named) and level != "serializable"
        self.warnings = warnings
        self.last = record.runs[-1]
        self.runs = lineage(self.last)
        self.is_serializable = level == "serializable"
        calls = [answer.call for run in self.runs for answer in run.answers]
        self.is_guarded = level != "read-atomic" or any(call.kind in ADDING for call in calls)
        self.state = {key: self.value_of(key, self.newest(key)) for key in KEYS}
        self.reads = {run: [] for run in record.runs}

    def versions(self, key, time=None):
        return [
            -1,
            *(number for number, commit in enumerate(self.commits[:time]) if key in commit.writes),
        ]

    def newest(self, key, time=None):
        return self.versions(key, time)[-1]

    def value_of(self, key, version):
        return None if version < 0 else self.commits[version].writes[key]

    def reads_up_to(self, run):
        return [read for earlier in lineage(run) for read in self.reads[earlier]]

    def judge(self):
        """Give a word for the end of the try."""
        for run in self.record.runs if self.record.has_values else ():
            self.check_answers(run)
        if self.record.error is None:
            return self.check_commit()
        assert self.record.stored == self.state, "a failed try has taken effect"
        self.check_error(self.record.error)
        return self.record.error.reason

    def check_answers(self, run):
        block = Block(next(orders(lineage(run) - {run})))
        for at, key, value in block.go_through(run):
            if key not in block.replaced:
                known = self.versions(key, run.answers[at].time)
                found = [
                    number for number in known if block.value(key, self.value_of(key, number)) == value
                ]
                assert found, f"no version of {key} explains {value} in {run.name}"
                self.reads[run].append(Read(run, at, key, found[-1]))
        if any(answer.values for answer in run.answers):
            assert any(map(self.explains_answers, orders(lineage(run)))), f"{run.name} saw a wrong write"
            self.check_agreement(run)
        for _, together in itertools.groupby(self.reads[run], lambda read: read.at):
            self.check_age(list(together))

    def explains_answers(self, order):
        """Whether each run saw the writes before it, with the winners of this order."""
        for run in order:
            block = Block(earlier for earlier in order if earlier in lineage(run) - {run})
            for _, key, value in block.go_through(run):
                if key in block.replaced and value != block.value(key, None):
                    return False
        return True

    def explains_serially(self, order):
        """Whether one block with the functions in this order gives all answers and the stored values."""
        block = Block()
        seen = (answer for run in order for answer in block.go_through(run))
        is_same = all(value == block.value(key, self.state[key]) for _, key, value in seen)
        return is_same and self.explains_store(order)

    def explains_store(self, order):
        block = Block(order)
        stored = {key: block.value(key, self.state[key]) for key in KEYS}
        return stored == self.record.stored and not block.out_of_range(self.state)

    def fits(self, version, reads):
        written = self.commits[version].writes if version >= 0 else ()
        return not any(read.key in written and read.version < version for read in reads)

    def check_agreement(self, run):
        """Reads are atomic and repeatable, except that a missing key may appear."""
        every = self.reads_up_to(run)
        found = [read for read in every if read.version >= 0]
        missing = [read for read in every if read.version < 0]
        # Branches agree, so the key appears only for a function that asks again.
        appeared = {
            early.key
            for early, late in itertools.product(missing, found)
            if early.key == late.key and early.precedes(late)
        }
        binding = found + [read for read in missing if read.key not in appeared]
        for read in found:
            assert self.fits(read.version, binding), (
                f"{run.name} has a fraction of commit {read.version}"
            )

    def check_age(self, together):
        """The reads of one call are as new as those of a block: only an earlier read holds them back."""
        first = together[0]
        earlier = [read for read in self.reads_up_to(first.run) if read.precedes(first)]
        if any(read.version < self.newest(read.key, first.time) for read in earlier):
            earlier += together if len(together) > 1 else []
        else:
            times = range(1, first.time + 1)
            is_one_moment = any(
                all(read.version == self.newest(read.key, time) for read in together) for time in times
            )
            assert is_one_moment, f"a scan of {first.run.name} mixes two moments"
        for read in together:
            newest = self.newest(read.key, read.time)
            due = [number for number in self.versions(read.key, read.time) if self.is_due(number, read)]
            binding = [other for other in earlier if other is not read] + self.scanned_before(read)
            if self.fits(newest, binding):
                assert read.version >= due[-1], f"{read.run.name} has read an old {read.key}"

    def scanned_before(self, read):
        """As in a block, a scan has also read the stored versions beneath its own writes."""
        scanned = [
            Read(run, at, key, self.newest(key, time))
            for run in lineage(read.run)
            for at, (call, values, time) in enumerate(run.answers)
            if call.kind == "scan"
            for key in values
        ]
        return [other for other in scanned if other.version >= 0 and other.precedes(read)]

    def is_due(self, version, read):
        """Whether a read must show a commit, or a newer one."""
        if not self.may_use_moment or not read.run.parents:
            return True
        began = min(run.began for run in lineage(read.run))
        return version < began or self.commits[version].client == read.run.client

    def guarded_keys(self):
        written = {key for key in KEYS for run in self.runs if writes(run, key)}
        return set(KEYS) if self.is_serializable else written if self.is_guarded else set()

    def duplicates(self):
        return {left.name for left, right in parallel_pairs(self.runs) if left.name == right.name}

    def check_commit(self):
        assert self.record.aborted_by is None, "an aborted chain has committed"
        assert not self.duplicates(), "a function counts twice"
        self.check_agreement(self.last)
        outdated = {
            read.key for read in self.reads_up_to(self.last) if read.version != self.newest(read.key)
        }
        assert not outdated & self.guarded_keys(), "the update of another transaction is lost"
        with_result = filter(self.explains_store, orders(self.runs))
        assert any(map(self.explains_answers, with_result)), "the writes have not won in one order"
        if self.warnings:
            assert not self.is_named, "named steps get a refusal, and no warning"
            assert any(key in text for key, *_ in self.overlaps() for text in self.warnings), (
                "a false alarm"
            )
            return "warned"
        assert not lost_updates(self.runs, reads), "a branch has lost its update"
        if self.is_serializable:
            assert any(map(self.explains_serially, orders(self.runs))), "no order explains all answers"
        return "joined" if parallel_pairs(self.runs) else "committed"

    def overlaps(self):
        """Each key and pair of runs that a refusal may name."""
        found = lost_updates(self.runs, relies_on)
        has_cycle = self.is_serializable and may_have_cycle(self.runs)
        for (left, right), key in itertools.product(parallel_pairs(self.runs), KEYS):
            is_in_cycle = has_cycle and (reads(left, key) or writes(left, key))
            is_read = any(key in answer.values for run in self.runs for answer in run.answers)
            is_refusal_of_plan = not self.is_named and writes(left, key) and is_read
            if writes(right, key) and (is_in_cycle or is_refusal_of_plan):
                found.append((key, left, right))
        return found

    def check_error(self, error):
        """No try fails without its reason."""
        key = (error.key or "").rpartition("/")[2]
        every = self.reads_up_to(self.last)
        match error.reason:
            case "parallel_writes":
                self.check_refusal(error, key)
            case "duplicate_step":
                assert isinstance(error, aft.DuplicateStep)
                assert any(name in str(error) for name in self.duplicates()), "no such duplicate"
            case "settled_aborted":
                assert self.record.aborted_by, "no step has aborted"
                assert not self.is_named or self.record.aborted_by in str(error), "the abort has no name"
            case "out_of_range":
                assert isinstance(error, aft.OutOfRange)
                blocks = map(Block, filter(self.explains_answers, orders(self.runs)))
                assert any(key in block.out_of_range(self.state) for block in blocks), "the sum fits"
            case "fractured":
                assert parallel_pairs(self.runs), "a line has disagreed"
                agree = all(self.fits(read.version, every) for read in every)
                assert not agree or self.has_scanned_hidden_change(), "the branches agree"
            case "conflict":
                self.check_conflict(error, key)
            case "collected" | "no_fit":
                assert any(read.version < self.newest(read.key) for read in every), "nothing is old"
            case _:
                raise AssertionError("an unexpected error") from error

    def has_scanned_hidden_change(self):
        """A scan relies on its whole range, also on the stored versions beneath its own writes."""
        began = min(run.began for run in self.runs)
        shown = {(read.run, read.at, read.key) for read in self.reads_up_to(self.last)}
        return any(
            (run, at, key) not in shown and self.newest(key) >= began
            for run in self.runs
            for at, (call, values, _) in enumerate(run.answers)
            if call.kind == "scan"
            for key in values
        )

    def check_refusal(self, error, key):
        pairs = [pair for found, *pair in self.overlaps() if found == key]
        assert pairs, "a refusal without an overlap"
        if self.is_named:
            assert isinstance(error, aft.ParallelWrites)
            assert any(all(run.name in str(error) for run in pair) for pair in pairs), "wrong names"

    def check_conflict(self, error, key):
        # Before a failure reaches the caller, the sidecar confirms all reads.
        is_sold_out = any(Block(order).out_of_range(self.state) for order in orders(self.runs))
        is_confirmed = self.is_guarded and (self.last.has_raised or is_sold_out)
        # The moment must not erase a commit that one block would have read, at any level.
        is_protected = self.is_retry and any(writes(run, key) for run in self.runs)
        assert is_confirmed or is_protected or key in self.guarded_keys(), "a conflict without a guard"
        readers = [run for run in self.runs if any(key in answer.values for answer in run.answers)]
        assert readers, "a conflict on a key that no function has read"
        assert self.newest(key) >= min(run.began for run in self.runs), "a conflict without a writer"
        if self.is_named and any(reads(run, key) for run in self.runs - {self.last}):
            assert error.step in {run.name for run in readers}, "the conflict names no reader"
