"""What the nodes of the in-memory sidecars share: versions, outcomes, and running attempts."""

from __future__ import annotations

import collections
import dataclasses
import enum
import itertools
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field

from aft._protocol.arguments import is_reserved
from aft._wire import aft_pb2 as wire
from aft._wire import v1_pb2 as v1
from aft.ids import name_of_attempt
from aft.policy import Level
from aft.results import Outcome
from aft.testing import _limits as limits
from aft.testing._additions import Addition
from aft.testing._runs import Run

KEPT_MS = 2 * limits.RETRY_WINDOW * 1000
"""For so long, a sidecar keeps outcomes and results."""

FIRST_TIMESTAMP = 1000
"""A commit has this timestamp plus its number. The least timestamps mark special tokens."""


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
        """Copy the read set for another run of a function."""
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
        self._write_sets: dict[int, frozenset[str]] = {}
        self._number = 0

    @property
    def last_number(self) -> int:
        """The number of the last commit."""
        return self._number

    def commit(self, writes: Mapping[str, bytes | Stored]) -> int:
        """Add the writes of one transaction. Returns the number of the commit."""
        self._number += 1
        write_set = self._write_sets[self._number] = frozenset(writes)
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

    def read(
        self, keys: Collection[str], seen: ReadSet, time_ms: int = 0, moment: int | None = None
    ) -> dict[str, bytes | None]:
        """Read keys, read-atomically with all earlier reads in ``seen``.

        Values that expire by ``time_ms`` are missing. The versions up to the commit ``moment`` are
        preferred.
        """
        again = seen.missing.intersection(keys)
        seen.missing -= again
        values = {key: self._read_one(key, seen, time_ms, moment) for key in keys}
        seen.appeared |= again - seen.missing
        return values

    def keys_in(self, scanned: Range) -> list[str]:
        """List the keys of a range that have had a value, in order."""
        return sorted(key for key in self._by_key if key in scanned)

    def changed_since(self, seen: ReadSet, writes: Collection[str], isolation: Level) -> list[str]:
        """List the keys whose change forbids a commit at this isolation."""
        if isolation is Level.READ_ATOMIC:
            return []
        if isolation is Level.UPDATE_ATOMIC:
            read = {key for key in writes if key in seen}
        else:
            listed = {key for scanned in seen.ranges for key in self.keys_in(scanned)}
            listed = {key for key in listed if not is_reserved(key)}
            read = seen.versions.keys() | seen.missing | listed
        return [key for key in sorted(read) if key in seen.appeared or self.is_outdated(key, seen)]

    def is_outdated(self, key: str, seen: ReadSet) -> bool:
        """Whether a key has a newer version than the one that was read."""
        return self.latest_version(key) is not seen.versions.get(key)

    def keys_after(self, moment: int, is_wanted: Callable[[int], bool]) -> set[str]:
        """Give the users' keys in some of the commits after a moment, which are chosen by number."""
        numbers = filter(is_wanted, range(moment + 1, self._number + 1))
        return {key for number in numbers for key in self._write_sets[number] if not is_reserved(key)}

    def is_unborn(self, moment: int, key: str, seen: ReadSet) -> bool:
        """Whether a key had no version at a moment, and no earlier read needs one."""
        if key in self._by_key and self._by_key[key][0].number <= moment:
            return False
        return not any(key in read.write_set for read in seen.versions.values())

    def can_show(self, moment: int, key: str, seen: ReadSet) -> bool:
        """Whether the state of a key at a moment fits the earlier reads."""
        if key in seen.versions:
            return seen.versions[key].number <= moment
        return self.is_unborn(moment, key, seen) or self._at(moment, key, seen) is not None

    def _read_one(self, key: str, seen: ReadSet, time_ms: int, moment: int | None) -> bytes | None:
        version = seen.versions.get(key) or self._at(moment, key, seen) or self._choose(key, seen)
        if version is None:
            seen.missing.add(key)
            return None
        seen.versions[key] = version
        seen.commits.add(version.number)
        return version.stored.at(time_ms)

    def _at(self, moment: int | None, key: str, seen: ReadSet) -> Version | None:
        """Give the version that was the newest one at a moment, if it fits."""
        if moment is None:
            return None
        earlier = [version for version in self._by_key.get(key, []) if version.number <= moment]
        needed = (read.number for read in seen.versions.values() if key in read.write_set)
        if earlier and earlier[-1].number >= max(needed, default=0) and fits(earlier[-1], seen):
            return earlier[-1]
        return None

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


class Way(enum.Enum):
    """How the later functions of a try choose their versions. The failure of the try before decides."""

    USUAL = enum.auto()
    NEWEST = enum.auto()
    AT_MOMENT = enum.auto()


@dataclass
class View:
    """The reads and writes of an attempt, or of a token."""

    #: Start of the attempt, in milliseconds since the Unix epoch. Values that expire later are readable.
    began_ms: int
    #: The run of the current function, and the parallel runs that its commit joins.
    run: Run = field(default_factory=Run)
    joined_runs: tuple[Run, ...] = ()
    has_branches: bool = False
    reads: ReadSet = field(default_factory=ReadSet)
    writes: dict[str, Stored] = field(default_factory=dict)
    #: What the commit adds to the written values, or else to the newest ones.
    additions: dict[str, Addition] = field(default_factory=dict)
    #: The highest level that a request of the transaction has named, or that its steps need.
    isolation: Level = Level.READ_ATOMIC
    #: Whether a request of the transaction has named a level.
    names_level: bool = False
    #: The sidecar's level for transactions that name none. With ``None``, that depends on their writes.
    default_level: Level | None = None
    #: Whether the user has written. Stored results and acknowledgements do not count.
    has_written: bool = False
    written_bytes: int = 0
    #: The locks that the commit needs, each with its token.
    fences: set[tuple[str, int]] = field(default_factory=set)
    #: The messages that the commit acknowledges.
    acks: list[v1.Ack] = field(default_factory=list)
    #: The id that the beginning has named, and for how long that id protects.
    to_remember: tuple[str, int] | None = None
    #: The id in use, and the attempt of the first function.
    id: str = ""
    first: str = ""
    #: The fingerprint that the first function has given.
    fingerprint: bytes = b""
    #: The number of the last commit when a function without siblings ended. ``None`` in the first one.
    moment: int | None = None
    #: Whether the reads of this run prefer the versions at the moment.
    reads_at_moment: bool = False
    is_alone: bool = True
    way: Way = Way.USUAL
    #: The keys on whose versions from the moment an earlier try has failed.
    updated: frozenset[str] = frozenset()
    #: The names of the steps behind all branches, if an earlier try has failed on their old versions.
    last_steps: frozenset[str] = frozenset()
    #: The keys that this run reads at their newest versions, in spite of the moment.
    newest: set[str] = field(default_factory=set)
    #: The keys that clients have written beside this run or earlier ones, after the moment.
    side_keys: frozenset[str] = frozenset()
    #: The commits that all further functions must see.
    after: frozenset[bytes] = frozenset()

    @property
    def level(self) -> Level:
        """The level at which the transaction runs."""
        if self.names_level:
            return self.isolation
        default = Level.UPDATE_ATOMIC if self.default_level is None else self.default_level
        return max(self.isolation, default)

    @property
    def follows_writes(self) -> bool:
        """Whether the transaction is serializable if it writes, and read-atomic if it only reads."""
        is_default = not self.names_level and self.default_level is None
        return is_default and self.isolation < Level.SERIALIZABLE

    @property
    def commit_level(self) -> Level:
        """The level at which the commit checks the reads."""
        if not self.follows_writes:
            return self.level
        return Level.SERIALIZABLE if self.has_written else self.isolation

    @property
    def join_level(self) -> Level | None:
        """The level at which overlaps are judged. ``None`` is the default, even after an ``add``."""
        return None if self.follows_writes else self.level

    def checked_reads(self) -> ReadSet:
        """Give the reads that must still hold. By default, a polled key counts as it was found."""
        reads = self.reads
        if not self.follows_writes:
            return reads
        # A listing has missed the key for good, and a write may rest on its absence.
        listed = {key for key in reads.appeared if any(key in scanned for scanned in reads.ranges)}
        written = reads.appeared & (self.writes.keys() | self.additions.keys())
        return dataclasses.replace(reads, appeared=listed | written)


class Cluster:
    """The store and the network. All nodes see a commit at once."""

    def __init__(
        self, clock: Callable[[], float] = time.time, default_level: Level | None = None
    ) -> None:
        self._clock = clock
        #: See `View.default_level`.
        self.default_level = default_level
        self.versions = Versions()
        #: Outcomes by the name of the transaction id.
        self.outcomes: dict[str, Outcome] = {}
        #: The names in ``outcomes``, each with the time of its end, oldest first.
        self._ends: collections.deque[tuple[str, int]] = collections.deque()
        #: The names of the ids that have lost an outcome.
        self.forgotten: set[str] = set()
        #: The ids that are so long that their names are hashes, by these names.
        self.long_ids: dict[str, str] = {}
        #: The attempts that their clients have aborted.
        self.given_up: set[str] = set()
        #: Why a chain has ended and the fingerprint of that work, by the name of its aborted id.
        self.failures: dict[str, tuple[v1.Failure, bytes]] = {}
        #: The `way`, `updated` and `last_steps` for the try under an id, if the last way has failed.
        self.ways: dict[str, tuple[Way, frozenset[str], frozenset[str]]] = {}
        #: What each token of a DAG holds, by its sealed part.
        self.sealed: dict[bytes, View] = {}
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
            self.failures.pop(name, None)
            self.forgotten.add(name)

    def end(self, attempt: str) -> None:
        """End an attempt. Its transaction id stays open."""
        for running in self.attempts.values():
            running.pop(attempt, None)

    def has_attempt(self, name: str) -> bool:
        """Whether an attempt of a transaction id runs on some node."""
        return any(
            name_of_attempt(attempt) == name for running in self.attempts.values() for attempt in running
        )

    def commit(self, attempt: str, here: str) -> None:
        """Commit an attempt that runs on a node. Its guards have passed."""
        writes = self.attempts[here][attempt].writes
        self.tokens[name_of_attempt(attempt)] = self.store(writes, attempt, here)
        self.written_keys[name_of_attempt(attempt)] = frozenset(writes)

    def store(self, writes: Mapping[str, Stored], attempt: str, here: str) -> bytes:
        """Store the writes of one commit, and give its token."""
        number = self.versions.commit(writes)
        token = wire.CommitToken(
            id=attempt, node=here, incarnation="fake", number=number, timestamp=FIRST_TIMESTAMP + number
        )
        return token.SerializeToString()
