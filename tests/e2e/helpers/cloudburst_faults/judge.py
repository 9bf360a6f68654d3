"""Checks a history against the promises of docs/cloudburst/functions.md and failures.md.

The judge reads no log and no store. It looks at the faults only where a promise has a condition,
such as a scheduler that lives until it has answered a direct call.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from cloudburst_faults.history import Answer, Call, History, Outcome, Read
from cloudburst_faults.serial_order import cycle_among

#: The default of the scheduler's `--deadline`.
DEADLINE_S = 60
#: A call without an answer counts as lost after this time, even if its scheduler dies later.
LOST_AFTER_S = DEADLINE_S + 30
#: A call fails when this many executors have died in one of its functions.
_CRASHES_MAX = 3


class Violation(NamedTuple):
    rule: str
    text: str


def violations(history: History, *, has_isolation: bool) -> list[Violation]:
    """Each broken promise. Only isolation levels promise a serial order and atomic sets."""
    found = [*_violations_of_answers(history), *_Data(history, has_isolation).violations()]
    return list(dict.fromkeys(found))


def _violations_of_answers(history: History) -> Iterator[Violation]:
    names = Counter(call.name for call in history.calls if call.name)
    for call in history.calls:
        if names[call.name] > 1 or (call.name and call.name == call.operation.output_key):
            yield Violation("shared future", f"{call} has no future of its own")
        if not call.answers:
            yield from _loss_has_a_cause(call, history)
        # A second direct response, and a future that changes, are wrong even if they agree.
        if len(call.answers) > 1:
            texts = [answer.text or "a result" for answer in call.answers]
            yield Violation("several answers", f"{call} got {texts}")
        for answer in call.answers:
            yield from _answer_fits(call, answer)
            yield from _error_has_a_cause(call, answer, history)


def _loss_has_a_cause(call: Call, history: History) -> Iterator[Violation]:
    """A call with a future is stored, so no fault excuses its loss."""
    deaths = (fault for fault in history.faults if call.scheduler in fault.dead)
    if call.has_future:
        yield Violation("lost call", f"{call} got a future, but no answer")
    elif not any(death.overlaps(call.began, call.began + LOST_AFTER_S) for death in deaths):
        yield Violation("no answer", f"{call} got no answer, although its scheduler lived")


def _answer_fits(call: Call, answer: Answer) -> Iterator[Violation]:
    if answer.outcome is Outcome.RESULT and answer.number != call.operation.number:
        yield Violation("foreign result", f"{call} got the result of operation {answer.number}")
    if call.operation.raises and answer.outcome is not Outcome.ERROR:
        yield Violation("missing error", f"{call} got {answer.text or 'a result'}, although it raises")
    if len(answer.versions) > 1:
        yield Violation("mixed versions", f"{call} has run the versions {answer.versions}")


def _error_has_a_cause(call: Call, answer: Answer, history: History) -> Iterator[Violation]:
    """Retries hide conflicts, and all faults that end within the deadline. So does a doubt."""
    if answer.outcome is Outcome.RESULT or answer.is_planned:
        return
    faults = [fault for fault in history.faults if fault.overlaps(call.began, answer.at)]
    faulty_s = sum(fault.ended - fault.began for fault in faults)
    crashes = sum(fault.is_crash for fault in faults)
    if faulty_s < DEADLINE_S and crashes < _CRASHES_MAX:
        yield Violation("needless error", f"{call} got {answer.text!r}")


class _Data:
    """The rules on what the calls have read."""

    def __init__(self, history: History, has_isolation: bool) -> None:
        self._history = history
        self._has_isolation = has_isolation
        self._operations = {call.operation.number: call.operation for call in history.calls}
        self._sets = {key for operation in self._operations.values() for key in operation.additions}
        self._outputs = {operation.output_key for operation in self._operations.values()} - {""}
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
        #: For each list and set, the operations that have written it and have returned a result.
        self._writers: dict[str, set[int]] = defaultdict(set)
        for call, answer in sorted(self._results, key=lambda result: result[1].at):
            self._answered.setdefault(call.operation.number, answer.at)
            for key in call.operation.keys:
                self._writers[key].add(call.operation.number)
        #: The entries to which an operation has appended its number, by that number and the key.
        self._bases: dict[tuple[int, str], tuple[int, ...]] = {}

    def violations(self) -> Iterator[Violation]:
        yield from self._repeats_get_one_result()
        # This rule also collects the bases, by which the later rules order the versions of a key.
        for call, answer in self._results:
            yield from self._writes_apply_once(call, answer)
        for call, answer in self._results:
            yield from self._reads_are_committed(call, answer)
            yield from self._reads_are_atomic(call, answer)
            yield from self._reads_are_fresh(call, answer)
            yield from self._code_is_current(call, answer)
        yield from self._final_state_is_complete()

    def _repeats_get_one_result(self) -> Iterator[Violation]:
        first: dict[int, tuple[Read, ...]] = {}
        for call, answer in self._results:
            operation = call.operation
            if operation.has_id and first.setdefault(operation.number, answer.reads) != answer.reads:
                yield Violation("different results", f"{call} differs from an earlier result")

    def _writes_apply_once(self, call: Call, answer: Answer) -> Iterator[Violation]:
        """If an operation has committed twice, it is twice in one list, or follows two predecessors."""
        for key, _, seen in answer.reads:
            entries = (*seen, call.operation.number) if key in call.operation.keys else seen
            if len(set(entries)) < len(entries):
                yield Violation("applied twice", f"{call} shows that {key} had {entries}")
            elif self._is_list(key):
                yield from self._note_bases(key, entries)

    def _note_bases(self, key: str, entries: tuple[int, ...]) -> Iterator[Violation]:
        for place, number in enumerate(entries):
            base = self._bases.setdefault((number, key), entries[:place])
            if base != entries[:place]:
                text = f"operation {number} has updated {key} at {base} and at {entries[:place]}"
                yield Violation("applied twice", text)
                return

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
        # Without isolation levels, members are merged only after their commit.
        reads = [read for read in answer.reads if self._has_isolation or read.key not in self._sets]
        values = {read.key: read.entries for read in reads}
        if any(read.entries != values[read.key] for read in reads):
            yield Violation("unrepeatable read", f"{call} read {reads}")
        writers = {number for read in reads for number in self._authors_of(read)}
        for writer in writers & self._operations.keys():
            for key in self._operations[writer].keys & values.keys():
                if self._misses(values[key], writer, key):
                    text = f"{call} read a write of operation {writer}, but {values[key]} in {key}"
                    yield Violation("fractured read", text)

    def _reads_are_fresh(self, call: Call, answer: Answer) -> Iterator[Violation]:
        began = self._first_start(call)
        for key, _, entries in answer.reads:
            earlier = (writer for writer in self._writers[key] if self._answered[writer] < began)
            if missed := [writer for writer in earlier if self._misses(entries, writer, key)]:
                text = f"{call} misses the answered operations {sorted(missed)} in {key}"
                yield Violation("stale read", text)

    def _code_is_current(self, call: Call, answer: Answer) -> Iterator[Violation]:
        began = self._first_start(call)
        due = sum(returned < began for returned in self._history.deployments)
        if call.operation.is_deployed and min(answer.versions) < due:
            yield Violation(
                "old version", f"{call} has run {answer.versions} after the deployment {due}"
            )

    def _final_state_is_complete(self) -> Iterator[Violation]:
        closing = (answer for call, answer in self._results if call.operation.is_closing)
        final = {read.key: read.entries for answer in closing for read in answer.reads}
        unread = {
            key for operation in self._operations.values() for key in operation.keys
        } - final.keys()
        if unread:
            yield Violation("no final state", f"no call could read {len(unread)} keys after the faults")
            return
        yield from self._outputs_are_written(final)
        if self._has_isolation:
            # The order of the writers is that in the final values, so it needs all of them.
            yield from list(self._writes_are_kept(final)) or self._writers_are_serializable(final)

    def _outputs_are_written(self, final: dict[str, tuple[int, ...]]) -> Iterator[Violation]:
        for number in self._answered:
            key = self._operations[number].output_key
            if key and not final.get(key):
                yield Violation("lost update", f"the output key {key} has no value at the end")

    def _writes_are_kept(self, final: dict[str, tuple[int, ...]]) -> Iterator[Violation]:
        """Each operation that is known to have committed is in all its keys, so transfers balance."""
        reads = (read for _, answer in self._results for read in answer.reads)
        committed = {number for read in reads for number in read.entries} | self._answered.keys()
        committed |= {
            call.operation.number for call in self._history.calls if call.has(Outcome.RESULT_LOST)
        }
        for number in sorted(committed & self._operations.keys()):
            for key in sorted(self._operations[number].keys):
                if number not in final[key]:
                    yield Violation("lost update", f"operation {number} is not in {key} at the end")

    def _writers_are_serializable(self, final: dict[str, tuple[int, ...]]) -> Iterator[Violation]:
        """A call that only reads is promised no more than atomic reads."""
        reads = (
            (call.operation.number, read)
            for call, answer in self._results
            if call.operation.keys or call.operation.output_key
            for read in answer.reads
        )
        if cycle := cycle_among(reads, final, self._sets):
            yield Violation("not serializable", f"each of the operations {cycle} precedes the next one")

    def _is_list(self, key: str) -> bool:
        return key not in self._sets and key not in self._outputs

    def _authors_of(self, read: Read) -> tuple[int, ...]:
        """The operations whose own writes are in a value. A list only tells of the earlier ones."""
        return read.entries if read.key in self._sets else read.entries[-1:]

    def _amount(self, number: int, key: str) -> int | None:
        """What an operation adds to the balance of a key. `None` if it does not write that key."""
        operation = self._operations.get(number)
        if not operation or key not in {*operation.keys, operation.output_key}:
            return None
        return operation.updates.get(key, 0)

    def _began(self, number: int) -> float:
        """The earliest time at which an operation can have committed."""
        return min((call.began for call in self._candidates[number]), default=float("inf"))

    def _precedes(self, first: int, second: int) -> bool:
        return self._answered.get(first, float("inf")) < self._began(second)

    def _first_start(self, call: Call) -> float:
        """A repeated call may return the result of an earlier call with its id."""
        return min(call.began, self._began(call.operation.number))

    def _misses(self, entries: tuple[int, ...], writer: int, key: str) -> bool:
        """Whether a value of a key is older than the one that this operation has written."""
        if writer in entries:
            return False
        if self._has_isolation or key in self._sets or not entries:
            return True
        # A concurrent call may have overwritten the update, so the value must be provably older.
        author = entries[-1]
        return self._precedes(author, writer) or author in self._bases.get((writer, key), ())
