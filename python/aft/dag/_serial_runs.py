"""Finds the lost updates that a serial run does not cure.

One call may read a key and pass the value to a later call, which writes the key. If that run puts the
write of a parallel call between them, that write is lost. The sidecar sees such a run as a plain chain,
so only the plan knows which calls are parallel.

A set of calls is a number in which bit n stands for the call n.
"""

from __future__ import annotations

from collections import defaultdict

from aft._flows.attempts.key_uses import KeyUses, is_in_range


class SerialRun:
    """The uses of keys by the calls that have ended. Calls end in the order of their numbers."""

    def __init__(self) -> None:
        self._readers: defaultdict[str, int] = defaultdict(int)
        self._scanners: defaultdict[tuple[str, str, str], int] = defaultdict(int)
        self._writers: defaultdict[str, int] = defaultdict(int)
        self._ancestors: dict[int, int] = {}
        #: For a reader, the calls that are known to descend from it.
        self._descendants: defaultdict[int, int] = defaultdict(int)

    def add(self, call: int, ancestors: int, uses: KeyUses) -> tuple[str, int] | None:
        """Note an ended call. If it has overlooked a parallel call's write, give key and call."""
        self._ancestors[call] = ancestors
        for key in uses.read:
            self._readers[key] |= 1 << call
        for scan in uses.scanned:
            self._scanners[scan] |= 1 << call
        for key in sorted(uses.put | uses.added):
            if writer := self._overlooked_writer(key, ancestors | 1 << call, key in uses.put):
                return key, writer
            self._writers[key] |= 1 << call
        return None

    def _overlooked_writer(self, key: str, history: int, replaces: bool) -> int | None:
        parallel = self._writers[key] & ~history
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
