"""Tells from the keys that calls have used which of them may overlap.

The sidecar decides whether they do, but a join takes a round trip, and time in proportion to its calls.
So a plan joins only the calls that this module names. The commit finds an overlap that these miss.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from aft._flows.attempts.key_uses import KeyUses, is_in_range
from aft.dag._branches import Call

_Calls = tuple[Call, ...]


class Rivals:
    """For each key, the last two calls that have used it in each way."""

    def __init__(self) -> None:
        self._readers: dict[str, _Calls] = {}
        self._putters: dict[str, _Calls] = {}
        self._adders: dict[str, _Calls] = {}
        #: Scans are not told apart by their ranges.
        self._scanners: _Calls = ()
        self._writers: _Calls = ()

    def add(self, call: Call, may_read_old_versions: bool) -> list[Call]:
        """Note an ended call, and list the parallel calls with which it may overlap.

        The list has the call itself if the call may have replaced a version that it has not read.
        """
        uses = call.uses
        if uses is None:
            return [call]
        rivals = [one for one in self._users_of(uses) if not call.ancestors >> one.number & 1]
        self._note(call, uses)
        is_update = any(self._scanners or key in self._readers for key in uses.put)
        return [*rivals, call] if is_update and may_read_old_versions else rivals

    def _users_of(self, uses: KeyUses) -> Iterable[Call]:
        found: list[Call] = [*self._writers] if uses.scanned else []
        if uses.put or uses.added:
            found += self._scanners
        for key in uses.read | uses.put | uses.added:
            found += self._putters.get(key, ())
            if key in uses.put or key in uses.added:
                found += self._readers.get(key, ())
            # Additions commute, unless a call has read the sum.
            if key in uses.read or key in uses.put or key in self._readers or self._scanners:
                found += self._adders.get(key, ())
        return dict.fromkeys(found)

    def _note(self, call: Call, uses: KeyUses) -> None:
        ways = (self._readers, uses.read), (self._putters, uses.put), (self._adders, uses.added)
        for users, keys in ways:
            for key in keys:
                users[key] = (*users.get(key, ())[-1:], call)
        if uses.scanned:
            self._scanners = (*self._scanners[-1:], call)
        if uses.put or uses.added:
            self._writers = (*self._writers[-1:], call)


def serial_prefix(calls: list[Call], kept: int) -> int:
    """Give the bits of the first calls, as far as a serial run would let them read the same values.

    The calls with the bits ``kept`` do not run again in any case, so their reads do not matter.
    """
    writers: defaultdict[str, int] = defaultdict(int)
    prefix = 0
    for call in calls:
        if call.uses is None:
            break
        is_kept = kept >> call.number & 1
        if not is_kept and any(writers[key] & ~call.ancestors for key in _read_of(call.uses, writers)):
            break
        for key in call.uses.put | call.uses.added:
            writers[key] |= 1 << call.number
        prefix |= 1 << call.number
    return prefix


def _read_of(uses: KeyUses, written: dict[str, int]) -> list[str]:
    scanned = (key for scan in uses.scanned for key in written if is_in_range(*scan, key))
    return [*(uses.read & written.keys()), *scanned]
