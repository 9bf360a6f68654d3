"""What the nodes of the in-memory sidecars share: the store, the outcomes, and the running attempts."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from aft._isolation import Level
from aft._wire import aft_pb2 as wire
from aft.ids import name_of_attempt
from aft.testing._versions import NoFittingVersion, ReadSet, Stored, Versions

HOPS_MAX = 16
"""How many migrations a commit follows from its node."""


@dataclass
class ClockEntry:
    """What an attempt did on one node: an entry of the branch clock."""

    steps: int = 0
    puts: int = 0


@dataclass(frozen=True)
class Write:
    """A value that an attempt wrote: on which node, and after how many hops."""

    hops: int
    node: str
    #: The number of the put among those of the attempt on ``node``, from 1 on.
    put: int
    stored: Stored


@dataclass
class View:
    """An attempt, as one node sees it."""

    #: Start of the attempt, in milliseconds since the Unix epoch. Values that expire later are readable.
    began_ms: int
    reads: ReadSet = field(default_factory=ReadSet)
    writes: dict[str, Write] = field(default_factory=dict)
    #: The branch clock, by node.
    clock: dict[str, ClockEntry] = field(default_factory=dict)
    hops: int = 0
    #: The node to which the attempt migrated from here.
    migrated_to: str | None = None
    #: Keys whose written value the attempt has read back.
    read_back: set[str] = field(default_factory=set)
    #: Keys that were read, and that parallel branches wrote. The merge has dropped one of the writes.
    lost_updates: set[str] = field(default_factory=set)

    def for_node(self, node: str) -> View:
        """Copy the view for the next node."""
        clock = {name: ClockEntry(entry.steps, entry.puts) for name, entry in self.clock.items()}
        writes = dict(self.writes)
        hops = self.hops if node in clock else self.hops + 1
        read_back, lost = set(self.read_back), set(self.lost_updates)
        return View(self.began_ms, self.reads.copy(), writes, clock, hops, None, read_back, lost)

    def knows(self, write: Write) -> bool:
        """Whether a write happened before this view, by the branch clock."""
        return write.node in self.clock and self.clock[write.node].puts >= write.put

    def includes(self, other: View) -> bool:
        """Whether this view is as new as the other or newer, by the branch clocks."""
        return all(
            name in self.clock and self.clock[name].steps >= entry.steps
            for name, entry in other.clock.items()
        )

    def merge(self, other: View) -> None:
        """Join a parallel branch."""
        self.reads.merge(other.reads)
        self.read_back |= other.read_back
        self.lost_updates |= other.lost_updates
        for key, write in other.writes.items():
            mine = self.writes.get(key)
            is_parallel = mine is not None and not self.knows(write) and not other.knows(mine)
            if is_parallel and (key in self.reads or key in self.read_back):
                self.lost_updates.add(key)
            if mine is None or (mine.hops, mine.node, mine.put) < (write.hops, write.node, write.put):
                self.writes[key] = write
        for name, entry in other.clock.items():
            if name not in self.clock or self.clock[name].steps < entry.steps:
                self.clock[name] = entry
        self.hops = max(self.hops, other.hops)


class Conflict(Exception):
    """The isolation of a transaction forbids it to commit."""


class Cluster:
    """The store and the network. All nodes see a commit at once."""

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self._clock = clock
        self.versions = Versions()
        #: Outcomes by the name of the transaction id.
        self.outcomes: dict[str, wire.TransactionStatus] = {}
        #: Commit tokens by the name of the transaction id.
        self.tokens: dict[str, bytes] = {}
        #: Running attempts by node, then by attempt id.
        self.attempts: dict[str, dict[str, View]] = {}
        #: Attempt ids and names of transactions that committed without writes.
        self.without_writes: set[str] = set()
        self.nonces = itertools.count(1)

    def now_ms(self) -> int:
        """Give the time in milliseconds since the Unix epoch."""
        return int(self._clock() * 1000)

    def is_running(self, attempt: str) -> bool:
        """Whether an attempt runs on some node."""
        return any(attempt in running for running in self.attempts.values())

    def end(self, attempt: str) -> None:
        """End an attempt on all nodes. Its transaction id stays open."""
        for running in self.attempts.values():
            running.pop(attempt, None)

    def has_attempt(self, name: str) -> bool:
        """Whether an attempt of a transaction id runs on some node."""
        return any(
            name_of_attempt(attempt) == name for running in self.attempts.values() for attempt in running
        )

    def migrate(self, attempt: str, upstream: str, here: str) -> str:
        """Continue an attempt of the node ``upstream`` on ``here``. Returns an error, or ``""``."""
        theirs = self.attempts.get(upstream, {}).get(attempt)
        mine = self.attempts[here].get(attempt)
        if theirs is None:
            return f"node {upstream} says: no such transaction runs on this node"
        if upstream == here:
            return ""
        theirs.migrated_to = here
        theirs.clock.setdefault(upstream, ClockEntry())
        taken = theirs.for_node(here)
        if mine is None or taken.includes(mine):
            self.attempts[here][attempt] = taken
        elif not mine.includes(taken):
            try:
                mine.merge(taken)
            except NoFittingVersion:
                self.end(attempt)
                return "the branches of this transaction show a fraction of another one"
        # The attempt is back, so a commit on this node is not forwarded any more.
        self.attempts[here][attempt].migrated_to = None
        return ""

    def commit(self, attempt: str, here: str, addresses: list[str], isolation: Level) -> str:
        """Commit an attempt and its branches on other nodes. Returns an error, or ``""``."""
        for _ in range(HOPS_MAX):
            migrated_to = self.attempts[here][attempt].migrated_to
            if migrated_to is None or attempt not in self.attempts.get(migrated_to, {}):
                break
            here = migrated_to
        for upstream in addresses:
            why = self.migrate(attempt, upstream, here)
            if why:
                return why
        mine = self.attempts[here][attempt]
        for name, entry in mine.clock.items():
            view = self.attempts.get(name, {}).get(attempt)
            if view is None and entry.puts:
                return f"node {name} does not have what it wrote there any more"
            if name != here and view is not None and view.clock[name].puts > entry.puts:
                return f"this transaction wrote on node {name} after it had gone on from there"
        if mine.lost_updates and isolation is not Level.READ_ATOMIC:
            raise Conflict(f"parallel branches have read and written the key {min(mine.lost_updates)!r}")
        changed = self.versions.changed_since(mine.reads, mine.writes, isolation)
        if changed is not None:
            raise Conflict(f"another transaction has written the key {changed!r}")
        values = {key: write.stored for key, write in mine.writes.items()}
        number = self.versions.commit(values)
        token = wire.CommitToken(id=attempt, node=here, incarnation="fake", number=number)
        self.tokens[name_of_attempt(attempt)] = token.SerializeToString()
        if not values:
            self.without_writes |= {attempt, name_of_attempt(attempt)}
        return ""
