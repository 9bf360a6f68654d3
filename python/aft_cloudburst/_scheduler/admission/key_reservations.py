"""Lets the calls that have had a conflict take turns, so that none starves.

Such a call gets a ticket, and reserves the keys that it updates. Its turn comes when no older call has
reserved a key that it writes. During its turn, no younger call may commit a key that it has reserved.
Reservations only decide who goes first. The store's conflict checks keep the updates exact.

Each scheduler keeps the lines of its own calls, and tells the others only its claims: the ticket of the
turn on each key. A turn is deferred while another scheduler has an older claim.
"""

import collections
import heapq
import math
from typing import Counter, Dict, Iterable, List, NamedTuple, Optional, Sequence, Tuple

from ..._protocol.control import Conflict
from ..._protocol.try_summary import UNKNOWN_KEYS, digest_of
from .call import Call, Clock

#: A scheduler repeats its claims well within this time. Without that, it may be dead.
CLAIMS_KEPT_S = 3.0
#: A refusal names this many digests, so that the executor finds the name of one.
_NAMED_MAX = 16

#: The ticket of the turn on each reserved digest.
Claims = Dict[int, float]


class _Entry(NamedTuple):
    """A conflicted call. The first two fields give the order."""

    ticket: float
    number: int
    call: Call
    written: Sequence[int]
    reserved: Sequence[int]


class KeyReservations:
    """`take_due` must follow each change, since only it gives turns."""

    def __init__(self, turn_s: float, clock: Clock, tie_breaker: float) -> None:
        #: A hung function keeps its keys for this long, unless an earlier try of its call was slow.
        self._turn_s = turn_s
        self._clock = clock
        #: A fraction that tells this scheduler's tickets from those of others.
        self._tie_breaker = tie_breaker
        self._last_ticket = 0.0
        #: For each digest, a heap of the waiting calls that have reserved it.
        self._lines: Dict[int, List[_Entry]] = {}
        #: Each waiting call is in one of these heaps: under a digest that blocks it, or to be looked at.
        self._blocked: Dict[int, List[_Entry]] = {}
        self._candidates: List[_Entry] = []
        #: The calls that have their turn, the one for each reserved digest, and how many write a digest.
        self._turns: Dict[Call, _Entry] = {}
        self._holders: Dict[int, _Entry] = {}
        self._writers: Counter[int] = collections.Counter()
        #: The turns that `take_due` has not returned yet, and the ends of the others.
        self._deferred: List[_Entry] = []
        self._ends: Dict[Call, float] = {}
        #: The claims of each other scheduler, with their end.
        self._foreign: Dict[bytes, Tuple[Claims, float]] = {}
        #: Grows whenever `claims` changes.
        self.version = 0

    def new_ticket(self) -> float:
        """Draw a ticket behind all that this scheduler has seen. No clock is involved."""
        self._last_ticket = math.floor(self._last_ticket) + 1 + self._tie_breaker
        return self._last_ticket

    def add(self, call: Call) -> None:
        """Let a call with a ticket wait until `take_due` returns it."""
        retry = call.context.retry
        entry = _Entry(retry.ticket, call.number, call, retry.written, retry.reserved)
        self._last_ticket = max(self._last_ticket, entry.ticket)
        for digest in entry.reserved:
            heapq.heappush(self._lines.setdefault(digest, []), entry)
        heapq.heappush(self._candidates, entry)

    def remove(self, call: Call) -> None:
        """Forget a call that `take_due` has not returned yet."""
        if call in self._turns:
            self._deferred.remove(self._turns[call])
            self._ends[call] = 0.0
            self.release(call)
            return
        retry = call.context.retry
        for digest in retry.written:
            _remove(self._blocked, digest, call)
        for digest in retry.reserved:
            _remove(self._lines, digest, call)
            self._unblock(digest)

    def has_turn(self, call: Call) -> bool:
        """Whether the keys of a call are reserved now."""
        return call in self._turns

    def running(self) -> Iterable[Call]:
        """List the calls that `take_due` has returned, and that still have their turn."""
        return self._ends

    def release(self, call: Call) -> None:
        """End the turn of a call that `take_due` has returned. Does nothing for any other call."""
        if self._ends.pop(call, None) is None:
            return
        entry = self._turns.pop(call)
        self.version += 1
        for digest in entry.reserved:
            del self._holders[digest]
        for digest in entry.written:
            self._writers[digest] -= 1
            if not self._writers[digest]:
                del self._writers[digest]
            self._unblock(digest)

    def conflict_of(self, written: Iterable[int], ticket: float) -> Optional[Conflict]:
        """Say why a commit would make an older call run again. The ticket of a first try is 0."""
        rank = ticket or math.inf
        holders = self._holders
        digests = [digest for digest in written if digest in holders and holders[digest].ticket < rank]
        if not digests:
            return None
        key = holders[digests[0]].call.context.retry.conflict_key
        is_named = digest_of(key) in digests or digests == [UNKNOWN_KEYS]
        return Conflict(digests[:_NAMED_MAX], key if is_named else "")

    def claims(self) -> Claims:
        """Give what the other schedulers must know."""
        return {digest: entry.ticket for digest, entry in self._holders.items()}

    def note_claims(self, scheduler: bytes, claims: Claims) -> None:
        """Replace the claims of another scheduler."""
        self._foreign[scheduler] = claims, self._clock() + CLAIMS_KEPT_S
        self._last_ticket = max([self._last_ticket, *claims.values()])

    def expire(self) -> None:
        """Drop the turns of hung calls, and the claims of silent schedulers."""
        now = self._clock()
        self._foreign = {name: kept for name, kept in self._foreign.items() if now < kept[1]}
        for call in [call for call, end in self._ends.items() if end <= now]:
            self.release(call)

    def take_due(self) -> List[Call]:
        """Take the calls that may run now."""
        while self._candidates:
            entry = heapq.heappop(self._candidates)
            digest = self._blocker_of(entry)
            if digest is None:
                self._give_turn(entry)
            else:
                heapq.heappush(self._blocked.setdefault(digest, []), entry)
        entries, self._deferred = self._deferred, []
        due = []
        for entry in entries:
            if self._has_older_claim(entry):
                self._deferred.append(entry)
            else:
                # With a shorter turn, a slow call would lose to quick ones in each try.
                turn_s = max(self._turn_s, 2 * entry.call.longest_try_s)
                self._ends[entry.call] = self._clock() + turn_s
                due.append(entry.call)
        return due

    def _blocker_of(self, entry: _Entry) -> Optional[int]:
        for digest in entry.written:
            # An older call counts while it waits: with two keys, it would starve beside younger ones.
            if digest in self._holders or self._is_behind_head(entry, digest):
                return digest
        # A running call that only puts a reserved key would make this one run again.
        return next((digest for digest in entry.reserved if digest in self._writers), None)

    def _is_behind_head(self, entry: _Entry, digest: int) -> bool:
        line = self._lines.get(digest)
        return line is not None and line[0][:2] < entry[:2]

    def _give_turn(self, entry: _Entry) -> None:
        self.version += 1
        self._turns[entry.call] = entry
        self._deferred.append(entry)
        self._writers.update(entry.written)
        for digest in entry.reserved:
            self._holders[digest] = entry
            # No older call has reserved the digest, so this one is the head of its line.
            _pop(self._lines, digest)

    def _unblock(self, digest: int) -> None:
        """Look again at the calls that no older one keeps from a digest. A long line costs nothing."""
        while digest in self._blocked and not self._is_behind_head(self._blocked[digest][0], digest):
            heapq.heappush(self._candidates, _pop(self._blocked, digest))

    def _has_older_claim(self, entry: _Entry) -> bool:
        return any(
            claims.get(digest, math.inf) < entry.ticket
            for claims, _ in self._foreign.values()
            for digest in entry.written
        )


def _pop(heaps: Dict[int, List[_Entry]], digest: int) -> _Entry:
    entry = heapq.heappop(heaps[digest])
    if not heaps[digest]:
        del heaps[digest]
    return entry


def _remove(heaps: Dict[int, List[_Entry]], digest: int, call: Call) -> None:
    others = [entry for entry in heaps.pop(digest, ()) if entry.call is not call]
    if others:
        heapq.heapify(others)
        heaps[digest] = others
