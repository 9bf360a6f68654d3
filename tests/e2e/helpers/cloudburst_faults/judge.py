"""Checks a history against the promises of docs/cloudburst/functions.md and failures.md.

The judge reads no log and no store. It looks at the faults only where a promise has a condition,
such as a scheduler that lives.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from cloudburst_faults.history import Answer, Call, History, Outcome, Read

#: The default of the adapter's `--deadline`.
DEADLINE_S = 60
#: A call without an answer counts as lost after this time, even if its scheduler dies later.
LOST_AFTER_S = DEADLINE_S + 30


class Violation(NamedTuple):
    rule: str
    text: str


def violations(history: History, *, has_isolation: bool) -> list[Violation]:
    """Each broken promise. Only a store with isolation levels promises exact updates."""
    return list(dict.fromkeys(_Judge(history, has_isolation).violations()))


class _Judge:
    def __init__(self, history: History, has_isolation: bool) -> None:
        self._history = history
        self._has_isolation = has_isolation
        self._operations = {call.operation.number: call.operation for call in history.calls}
        self._results = [
            (call, answer)
            for call in history.calls
            for answer in call.answers
            if answer.outcome is Outcome.RESULT
        ]
        #: For each operation, the calls that may have committed it.
        self._candidates: dict[int, list[Call]] = defaultdict(list)
        for call in history.calls:
            if not call.has(Outcome.ERROR):
                self._candidates[call.operation.number].append(call)
        #: For each operation, the time of its first result.
        self._answered: dict[int, float] = {}
        #: For each key, the operations that have updated it and have returned a result.
        self._writers: dict[str, set[int]] = defaultdict(set)
        for call, answer in sorted(self._results, key=lambda result: result[1].at):
            self._answered.setdefault(call.operation.number, answer.at)
            for key in call.operation.updates:
                self._writers[key].add(call.operation.number)
        #: The entries to which an operation has appended its number, by that number and the key.
        self._bases: dict[tuple[int, str], tuple[int, ...]] = {}

    def violations(self) -> Iterator[Violation]:
        for call in self._history.calls:
            yield from self._is_answered(call)
            yield from self._answers_agree(call)
            yield from self._error_has_a_cause(call)
        yield from self._repeats_get_one_result()
        # This rule also collects the bases, by which the later rules order the versions of a key.
        for call, answer in self._results:
            yield from self._updates_apply_once(call, answer)
        for call, answer in self._results:
            yield from self._reads_are_committed(call, answer)
            yield from self._reads_are_atomic(call, answer)
            yield from self._reads_are_fresh(call, answer)
        yield from self._final_state_is_complete()

    def _is_answered(self, call: Call) -> Iterator[Violation]:
        if call.answers:
            return
        deaths = (fault for fault in self._history.faults if call.scheduler in fault.dead)
        if not any(death.overlaps(call.began, call.began + LOST_AFTER_S) for death in deaths):
            yield Violation("no answer", f"{call} got no answer, although its scheduler lived")

    def _answers_agree(self, call: Call) -> Iterator[Violation]:
        outcomes = [answer.outcome for answer in call.answers]
        has_committed = call.has(Outcome.RESULT) or call.has(Outcome.RESULT_LOST)
        # A second direct response leaves the first one as it is, but a future has only one value.
        is_replaced = not call.is_direct and call.has(Outcome.RESULT) and outcomes[-1] != Outcome.RESULT
        if is_replaced or (has_committed and call.has(Outcome.ERROR)):
            texts = [answer.text or "a result" for answer in call.answers]
            yield Violation("contradicting answers", f"{call} got {texts}")
        if has_committed and call.operation.raises:
            yield Violation("contradicting answers", f"{call} has committed, although it raises")

    def _error_has_a_cause(self, call: Call) -> Iterator[Violation]:
        """Retries hide conflicts, and cuts that heal within the deadline."""
        if call.operation.raises or not call.answers or call.answers[0].outcome is not Outcome.ERROR:
            return
        error = call.answers[0]
        faults = [fault for fault in self._history.faults if fault.overlaps(call.began, error.at)]
        faulty_s = sum(fault.ended - fault.began for fault in faults)
        if all(fault.is_cut for fault in faults) and faulty_s < DEADLINE_S:
            yield Violation("needless error", f"{call} got {error.text!r}")

    def _repeats_get_one_result(self) -> Iterator[Violation]:
        first: dict[int, tuple[Read, ...]] = {}
        for call, answer in self._results:
            operation = call.operation
            # A call without writes and without an id may run to its end twice.
            runs_once = operation.has_id or operation.updates
            if runs_once and first.setdefault(operation.number, answer.reads) != answer.reads:
                yield Violation("different results", f"{call} differs from an earlier result")

    def _updates_apply_once(self, call: Call, answer: Answer) -> Iterator[Violation]:
        """If an operation has committed twice, it is twice in one list, or follows two predecessors."""
        for key, _, entries in answer.reads:
            if key in call.operation.updates:
                entries = (*entries, call.operation.number)
            if len(set(entries)) < len(entries):
                yield Violation("applied twice", f"{call} shows that {key} had {entries}")
                continue
            for place, number in enumerate(entries):
                base = self._bases.setdefault((number, key), entries[:place])
                if base != entries[:place]:
                    text = f"operation {number} has updated {key} at {base} and at {entries[:place]}"
                    yield Violation("applied twice", text)
                    break

    def _reads_are_committed(self, call: Call, answer: Answer) -> Iterator[Violation]:
        for key, balance, entries in answer.reads:
            amounts = [self._amount(number, key) for number in entries]
            if None in amounts or sum(amounts) != balance:
                yield Violation("wrong value", f"{call} read {balance} and {entries} in {key}")
                continue
            for number in entries:
                if self._operations[number].raises or self._began(number) > answer.at:
                    text = f"operation {number} is in {key}, but each of its calls until then has failed"
                    yield Violation("effect of a failed call", text)

    def _reads_are_atomic(self, call: Call, answer: Answer) -> Iterator[Violation]:
        values = {read.key: read.entries for read in answer.reads}
        if any(read.entries != values[read.key] for read in answer.reads):
            yield Violation("unrepeatable read", f"{call} read {answer.reads}")
        writers = {entries[-1] for entries in values.values() if entries}
        for writer in writers & self._operations.keys():
            for key in self._operations[writer].updates.keys() & values.keys():
                if self._misses(values[key], writer, key):
                    text = f"{call} read a write of operation {writer}, but {values[key]} in {key}"
                    yield Violation("fractured read", text)

    def _reads_are_fresh(self, call: Call, answer: Answer) -> Iterator[Violation]:
        # A repeated call may return what an earlier call with its id has read.
        calls = self._candidates[call.operation.number] or [call]
        began = min(one.began for one in calls)
        schedulers = {one.scheduler for one in calls}
        for key, _, entries in answer.reads:
            earlier = (writer for writer in self._writers[key] if self._answered[writer] < began)
            missed = [
                writer
                for writer in earlier
                if self._misses(entries, writer, key)
                and (call.operation.is_closing or not self._may_be_unreported(writer, schedulers))
            ]
            if missed:
                text = f"{call} misses the answered operations {sorted(missed)} in {key}"
                yield Violation("stale read", text)

    def _final_state_is_complete(self) -> Iterator[Violation]:
        closing = (answer for call, answer in self._results if call.operation.is_closing)
        final = {read.key: read.entries for answer in closing for read in answer.reads}
        unread = {key for one in self._operations.values() for key in one.updates} - final.keys()
        if unread:
            yield Violation("no final state", f"no call could read {len(unread)} keys after the faults")
        elif self._has_isolation:
            yield from self._updates_are_exact(final)

    def _updates_are_exact(self, final: dict[str, tuple[int, ...]]) -> Iterator[Violation]:
        """Each operation that is known to have committed is in all its keys, so transfers balance."""
        committed = {number for number, _ in self._bases}
        committed |= self._answered.keys()
        committed |= {
            one.operation.number for one in self._history.calls if one.has(Outcome.RESULT_LOST)
        }
        for number in sorted(committed & self._operations.keys()):
            for key in self._operations[number].updates:
                if number not in final[key]:
                    yield Violation("lost update", f"operation {number} is not in {key} at the end")

    def _amount(self, number: int, key: str) -> int | None:
        operation = self._operations.get(number)
        return operation.updates.get(key) if operation else None

    def _began(self, number: int) -> float:
        """The earliest time at which an operation can have committed."""
        return min((call.began for call in self._candidates[number]), default=float("inf"))

    def _misses(self, entries: tuple[int, ...], writer: int, key: str) -> bool:
        """Whether a value of a key is older than the one that this operation has written."""
        if writer in entries:
            return False
        if self._has_isolation or not entries:
            return True
        # A concurrent call may have overwritten the update, so the value must be provably older.
        author = entries[-1]
        is_earlier = self._answered.get(author, float("inf")) < self._began(writer)
        return is_earlier or author in self._bases.get((writer, key), ())

    def _may_be_unreported(self, writer: int, schedulers: set[int]) -> bool:
        """An executor answers its caller even if a scheduler does not acknowledge the commit."""
        return any(
            fault.silent & schedulers and fault.overlaps(self._began(writer), self._answered[writer])
            for fault in self._history.faults
        )
