"""What the nodes of the in-memory sidecars share: versions, outcomes, and running attempts."""

from __future__ import annotations

import collections
import itertools
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field

from aft._protocol.arguments import is_reserved
from aft._wire import aft_pb2 as wire
from aft.ids import name_of_attempt
from aft.policy import Level
from aft.results import Outcome
from aft.testing import _limits as limits

KEPT_MS = 2 * limits.RETRY_WINDOW * 1000
"""For so long, a sidecar keeps outcomes and results."""


@dataclass(frozen=True)
class Stored:
    """What a key holds."""

    value: bytes | None
    """``None`` if the key was deleted."""

    expires_ms: int = 0
    """From this time on, the key reads as missing. 0 if the value stays."""

    def at(self, time_ms: int) -> bytes | None:
        """Give the value at a time."""
        return None if 0 < self.expires_ms <= time_ms else self.value


@dataclass(frozen=True)
class Version:
    """One committed value, with the write set of its commit."""

    number: int
    stored: Stored
    write_set: frozenset[str]


@dataclass(frozen=True)
class Range:
    """Keys that a scan has listed."""

    prefix: str
    start_after: str
    up_to: str
    """The last key of the range. Empty if the range ends with the prefix."""

    own_writes: frozenset[str] = frozenset()
    """Keys that the transaction wrote before the scan. The scan has not read their stored versions."""

    down_to: str = ""
    """The first key of the range, if a scan in reverse has stopped there."""

    end_before: str = ""

    def __contains__(self, key: str) -> bool:
        if key < self.down_to or (self.end_before and key >= self.end_before):
            return False
        is_between = key > self.start_after and (not self.up_to or key <= self.up_to)
        return key.startswith(self.prefix) and is_between and key not in self.own_writes


class NoFittingVersion(Exception):
    """Any version of the key would show a fraction of another transaction."""


@dataclass
class ReadSet:
    """What a transaction has read: versions by key, missing keys, and listed ranges."""

    versions: dict[str, Version] = field(default_factory=dict)
    missing: set[str] = field(default_factory=set)
    ranges: set[Range] = field(default_factory=set)
    #: Keys that were missing and had a version at a later read. The commit guards both reads.
    appeared: set[str] = field(default_factory=set)
    #: The numbers of the commits that wrote ``versions``.
    commits: set[int] = field(default_factory=set)

    def __contains__(self, key: str) -> bool:
        """Whether a get or a scan has shown the stored state of a key."""
        is_listed = any(key in scanned for scanned in self.ranges)
        return key in self.versions or key in self.missing or is_listed

    def guards(self, writes: Collection[str], isolation: Level) -> int:
        """Count the keys that a commit at this level relies on."""
        if isolation is Level.READ_ATOMIC:
            return 0
        guarded = {key for key in writes if key in self}
        if isolation is Level.SERIALIZABLE:
            # The guard of a range covers its keys without a value.
            empty = {
                key for key, one in self.versions.items() if one.stored.value is None
            } | self.missing
            covered = {key for key in empty if any(key in scanned for scanned in self.ranges)}
            guarded |= (self.versions.keys() | self.missing) - covered
        return len(guarded)

    def copy(self) -> ReadSet:
        """Copy the read set for another branch."""
        return ReadSet(**{name: part.copy() for name, part in vars(self).items()})

    def merge(self, other: ReadSet) -> None:
        """Add the reads of a parallel branch; raises if both together are not read-atomic."""
        versions = {**self.versions, **other.versions}
        agree = all(versions[key] is version for key, version in self.versions.items())
        together = ReadSet(**{name: part | vars(other)[name] for name, part in vars(self).items()})
        one_of_each_commit = {version.number: version for version in versions.values()}
        if not agree or not all(fits(version, together) for version in one_of_each_commit.values()):
            raise NoFittingVersion
        # A key that one branch found missing and the other one read.
        together.appeared |= {key for key in self.versions if key in other and key not in other.versions}
        together.appeared |= {key for key in other.versions if key in self and key not in self.versions}
        self.__dict__.update(vars(together))


class Versions:
    """All committed versions by key, oldest first. There is no garbage collection."""

    def __init__(self) -> None:
        self._by_key: dict[str, list[Version]] = {}
        self._number = 0

    def commit(self, writes: Mapping[str, bytes | Stored]) -> int:
        """Add the writes of one transaction. Returns the number of the commit."""
        self._number += 1
        write_set = frozenset(writes)
        for key, written in writes.items():
            stored = written if isinstance(written, Stored) else Stored(written)
            version = Version(self._number, stored, write_set)
            self._by_key.setdefault(key, []).append(version)
        return self._number

    def newest(self, time_ms: int = 0) -> dict[str, bytes]:
        """Return the latest value of every key that has one."""
        latest = {key: versions[-1].stored.at(time_ms) for key, versions in self._by_key.items()}
        return {key: value for key, value in latest.items() if value is not None}

    def expiries_ms(self) -> list[int]:
        """List when the users' keys lose their values."""
        return [kept[-1].stored.expires_ms for key, kept in self._by_key.items() if not is_reserved(key)]

    def latest(self, key: str) -> Stored | None:
        """Give what the last commit of a key has stored."""
        return self._by_key[key][-1].stored if key in self._by_key else None

    def latest_version(self, key: str) -> Version | None:
        """Give the last version of a key."""
        return self._by_key[key][-1] if key in self._by_key else None

    def forget(self, key: str) -> None:
        """Remove all versions of a key that no transaction reads."""
        self._by_key.pop(key, None)

    def read(self, keys: Collection[str], seen: ReadSet, time_ms: int = 0) -> dict[str, bytes | None]:
        """Read keys, read-atomically with all earlier reads in ``seen``.

        Values that expire by ``time_ms`` are missing.
        """
        again = seen.missing.intersection(keys)
        seen.missing -= again
        values = {key: self._read_one(key, seen, time_ms) for key in keys}
        seen.appeared |= again - seen.missing
        return values

    def keys_in(self, scanned: Range) -> list[str]:
        """List the keys of a range that have had a value, in order."""
        return sorted(key for key in self._by_key if key in scanned)

    def changed_since(self, seen: ReadSet, writes: Collection[str], isolation: Level) -> str | None:
        """Find a key whose change forbids a commit at this isolation."""
        if isolation is Level.READ_ATOMIC:
            return None
        if isolation is Level.UPDATE_ATOMIC:
            read = {key for key in writes if key in seen}
        else:
            listed = {key for scanned in seen.ranges for key in self.keys_in(scanned)}
            listed = {key for key in listed if not is_reserved(key)}
            read = seen.versions.keys() | seen.missing | listed
        for key in sorted(read):
            newest = self._by_key[key][-1] if key in self._by_key else None
            if key in seen.appeared or newest is not seen.versions.get(key):
                return key
        return None

    def _read_one(self, key: str, seen: ReadSet, time_ms: int) -> bytes | None:
        version = seen.versions.get(key) or self._choose(key, seen)
        if version is None:
            seen.missing.add(key)
            return None
        seen.versions[key] = version
        seen.commits.add(version.number)
        return version.stored.at(time_ms)

    def _choose(self, key: str, seen: ReadSet) -> Version | None:
        # The latest version that fits is the one to read.
        versions = self._by_key.get(key, [])
        for version in reversed(versions):
            if version.number in seen.commits or fits(version, seen):
                return version
        if any(key in read.write_set for read in seen.versions.values()):
            raise NoFittingVersion
        # No earlier read requires a value of this key, so the key may read as missing.
        return None


def fits(version: Version, seen: ReadSet) -> bool:
    """Whether a version is read-atomic with the earlier reads.

    It is not if one of them read an older version of the write set, or found one of its keys missing.
    """
    for other in version.write_set:
        if other in seen.versions:
            if seen.versions[other].number < version.number:
                return False
        elif other in seen.missing or any(other in scanned for scanned in seen.ranges):
            return False
    return True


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
    #: The highest level that a request of the attempt has named, on any node.
    isolation: Level = Level.READ_ATOMIC
    written_bytes: int = 0
    #: The locks that the commit needs, each with its token.
    fences: set[tuple[str, int]] = field(default_factory=set)
    #: What the branches on this node have read, by their numbers.
    branches: dict[int, BranchReads] = field(default_factory=dict)

    def for_node(self, node: str) -> View:
        """Copy the view for the next node."""
        clock = {name: ClockEntry(entry.steps, entry.puts) for name, entry in self.clock.items()}
        writes = dict(self.writes)
        hops = self.hops if node in clock else self.hops + 1
        read_back, lost = set(self.read_back), set(self.lost_updates)
        view = View(self.began_ms, self.reads.copy(), writes, clock, hops, None, read_back, lost)
        view.isolation, view.written_bytes = self.isolation, self.written_bytes
        return view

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
    """The isolation of a transaction forbids it to commit. The arguments are a message and the key."""


class Cluster:
    """The store and the network. All nodes see a commit at once."""

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self._clock = clock
        self.versions = Versions()
        #: Outcomes by the name of the transaction id.
        self.outcomes: dict[str, Outcome] = {}
        #: The names in ``outcomes``, each with the time of its end, oldest first.
        self._ends: collections.deque[tuple[str, int]] = collections.deque()
        #: The names of the ids that have lost an outcome.
        self.forgotten: set[str] = set()
        #: The attempts that their clients have aborted.
        self.given_up: set[str] = set()
        #: By attempt id: the id that the beginning has named, and for how long that id protects.
        self.to_remember: dict[str, tuple[str, int]] = {}
        #: Commit tokens by the name of the transaction id.
        self.tokens: dict[str, bytes] = {}
        #: Running attempts by node, then by attempt id.
        self.attempts: dict[str, dict[str, View]] = {}
        #: The keys of each commit, by the name of the transaction id.
        self.written_keys: dict[str, frozenset[str]] = {}
        self.nonces = itertools.count(1)

    def now_ms(self) -> int:
        """Give the time in milliseconds since the Unix epoch."""
        return int(self._clock() * 1000)

    def decide(self, name: str, outcome: Outcome) -> Outcome:
        """Give an id its outcome, unless it has one. Returns the outcome that counts."""
        if name not in self.outcomes:
            self._ends.append((name, self.now_ms() + KEPT_MS))
        return self.outcomes.setdefault(name, outcome)

    def forget_old_outcomes(self) -> None:
        """Forget outcomes at the earliest time at which a store may do so."""
        while self._ends and self._ends[0][1] <= self.now_ms():
            name, _ = self._ends.popleft()
            del self.outcomes[name]
            self.forgotten.add(name)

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
            taken.branches = {} if mine is None else mine.branches
            self.attempts[here][attempt] = taken
        elif not mine.includes(taken):
            try:
                mine.merge(taken)
            except NoFittingVersion:
                self.end(attempt)
                return "the branches of this transaction show a fraction of another one"
        # The attempt is back, so a commit on this node is not forwarded any more.
        joined = self.attempts[here][attempt]
        joined.migrated_to = None
        joined.isolation = max(theirs.isolation, (mine or theirs).isolation)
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
        isolation = max(isolation, mine.isolation)
        if mine.lost_updates and isolation is not Level.READ_ATOMIC:
            lost = min(mine.lost_updates)
            raise Conflict(f"parallel branches have read and written the key {lost!r}", lost)
        changed = self.versions.changed_since(mine.reads, mine.writes, isolation)
        if changed is not None:
            raise Conflict(f"another transaction has written the key {changed!r}", changed)
        values = {key: write.stored for key, write in mine.writes.items()}
        number = self.versions.commit(values)
        token = wire.CommitToken(id=attempt, node=here, incarnation="fake", number=number)
        self.tokens[name_of_attempt(attempt)] = token.SerializeToString()
        self.written_keys[name_of_attempt(attempt)] = frozenset(values)
        return ""


@dataclass
class BranchReads:
    """What one branch of an attempt has read, each with the attempt's writes at that time."""

    keys: dict[str, Write | None] = field(default_factory=dict)
    ranges: list[tuple[Range, dict[str, Write]]] = field(default_factory=list)

    def note_read(self, view: View, keys: Iterable[str]) -> None:
        """Note a get. Only the first read of a key counts: a later write may still rest on it."""
        for key in keys:
            if not self._has_read(key):
                self.keys[key] = view.writes.get(key)

    def note_listed(self, view: View, listed: Range) -> None:
        """Note a scan."""
        self.ranges.append((listed, dict(view.writes)))

    def note_write(self, view: View, key: str, write: Write) -> None:
        """Note a put, before the view has the write."""
        if self._has_read(key):
            if view.writes.get(key) != self.keys[key]:
                view.lost_updates.add(key)
            self.keys[key] = write

    def _has_read(self, key: str) -> bool:
        """Whether the branch has read or listed a key. If so, ``keys`` has the key afterwards."""
        for listed, writes in self.ranges:
            if key in listed:
                self.keys.setdefault(key, writes.get(key))
        return key in self.keys
