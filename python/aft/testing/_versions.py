"""The committed versions, and which of them a transaction may read."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from aft._isolation import Level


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

    def __contains__(self, key: str) -> bool:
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
        # The place of a transaction without writes is right behind the newest version that it has read.
        newest_read = max((version.number for version in seen.versions.values()), default=0)
        place = self._number if writes else newest_read
        if isolation is Level.READ_ATOMIC:
            return None
        if isolation is Level.UPDATE_ATOMIC:
            read = {key for key in writes if key in seen}
        else:
            listed = {key for scanned in seen.ranges for key in self.keys_in(scanned)}
            read = seen.versions.keys() | seen.missing | listed
        for key in sorted(read):
            if key in seen.appeared or self._at(place, key) is not seen.versions.get(key):
                return key
        return None

    def _at(self, place: int, key: str) -> Version | None:
        """Find the latest version of a key up to a place in the order of commits."""
        versions = reversed(self._by_key.get(key, []))
        return next((version for version in versions if version.number <= place), None)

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
