"""Finds the lost updates that a serial run does not cure.

One call may read a key and pass the value to a later call, which writes the key. If that run puts the
write of a parallel call between them, that write is lost. The sidecar sees such a run as a plain chain,
so only the plan knows which calls are parallel.

A set of calls is a number in which bit n stands for the call n.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from aft._flows.attempts.key_uses import KeyUses, is_in_range
from aft.dag._branches import Call


class SerialRun:
    """The uses of keys by the calls that have ended. Calls end in the order of their numbers.

    The ``kept`` calls have ended before the serial run, so they have seen only their ancestors.
    """

    def __init__(self, kept: Iterable[Call] = ()) -> None:
        self._readers: defaultdict[str, int] = defaultdict(int)
        self._scanners: defaultdict[tuple[str, str, str], int] = defaultdict(int)
        self._writers: defaultdict[str, int] = defaultdict(int)
        self._ancestors: dict[int, int] = {}
        #: For a reader, the calls that are known to descend from it.
        self._descendants: defaultdict[int, int] = defaultdict(int)
        self._kept = 0
        for one in kept:
            uses = one.uses or KeyUses()
            self._kept |= 1 << one.number
            self._note_reads(one.number, one.ancestors, uses)
            for key in uses.put | uses.added:
                self._writers[key] |= 1 << one.number

    def rests_on_stale_read(self, call: int, ancestors: int, uses: KeyUses) -> bool:
        """Whether a kept ancestor has read a key of this call, and would now read another value."""
        if not self._kept & ancestors:
            return False
        for key in uses.put | uses.added:
            parallel = self._writers[key] & ~(ancestors | 1 << call)
            readers = parallel and self._readers_of(key) & ancestors & self._kept
            if readers and parallel & _before(_last(readers)):
                return True
        return False

    def add(self, call: int, ancestors: int, uses: KeyUses) -> tuple[str, int] | None:
        """Note an ended call. If it has overlooked a parallel call's write, give key and call."""
        self._note_reads(call, ancestors, uses)
        for key in sorted(uses.put | uses.added):
            if writer := self._overlooked_writer(key, ancestors | 1 << call, key in uses.put):
                return key, writer
            self._writers[key] |= 1 << call
        return None

    def _note_reads(self, call: int, ancestors: int, uses: KeyUses) -> None:
        self._ancestors[call] = ancestors
        for key in uses.read:
            self._readers[key] |= 1 << call
        for scan in uses.scanned:
            self._scanners[scan] |= 1 << call

    def _overlooked_writer(self, key: str, history: int, replaces: bool) -> int | None:
        # A kept call with a higher number is still a parallel branch, which the sidecar judges.
        parallel = self._writers[key] & ~history & _before(_last(history))
        readers = parallel and self._readers_of(key) & history
        if not readers:
            return None
        reader = _last(readers)
        unseen = parallel >> reader << reader
        if replaces:
            return _last(unseen) if unseen else None
        # An addition erases nothing. It rests on a read only if that read is a part of its own branch.
        while suspects := unseen & ~self._descendants[reader]:
            writer = _last(suspects)
            if not self._ancestors[writer] >> reader & 1:
                return writer
            self._descendants[reader] |= 1 << writer
        return None

    def _readers_of(self, key: str) -> int:
        readers = self._readers[key]
        for scan, scanners in self._scanners.items():
            if is_in_range(*scan, key):
                readers |= scanners
        return readers


def _last(calls: int) -> int:
    return calls.bit_length() - 1


def _before(call: int) -> int:
    return (1 << call) - 1
