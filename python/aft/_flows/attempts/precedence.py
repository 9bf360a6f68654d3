"""Tells whether calls that overlap have acted as if one came after the other.

A call precedes another one if it has used a key first, and the order of both uses matters. The calls are
conflict-serializable while this precedence graph has no cycle.
"""

from __future__ import annotations

import enum
from collections.abc import Callable


class Use(enum.Enum):
    """What a call does with a key. The order of two reads does not matter, nor that of two additions."""

    READ = enum.auto()
    ADD = enum.auto()
    WRITE = enum.auto()


class Vertex:
    """A call, or the moment at which a call has ended."""

    def __init__(self) -> None:
        self.successors: set[Vertex] = set()

    def reaches(self, others: set[Vertex]) -> bool:
        """Whether this vertex precedes one of the others, also through further vertices."""
        seen: set[Vertex] = {self}
        waiting: list[Vertex] = [self]
        while waiting:
            found = waiting.pop().successors - seen
            if not found.isdisjoint(others):
                return True
            seen |= found
            waiting.extend(found)
        return False


class _Uses:
    """The latest uses of a key whose order does not matter, and the uses before them."""

    def __init__(self, readers: set[Vertex]) -> None:
        self.kind, self.latest = Use.READ, readers
        self.before: set[Vertex] = set()


class Precedence:
    """The precedence graph of calls with one parent."""

    def __init__(self) -> None:
        self._keys: dict[str, _Uses] = {}
        self._listings: list[tuple[Vertex, Callable[[str], bool]]] = []
        self._last_end = Vertex()

    def begin(self) -> Vertex:
        """Add a call. It follows all calls that have ended, whose results it may know."""
        call = Vertex()
        self._last_end.successors.add(call)
        return call

    def end(self, call: Vertex) -> None:
        """Note the end of a call."""
        moment = Vertex()
        call.successors.add(moment)
        self._last_end.successors.add(moment)
        self._last_end = moment

    def use(self, call: Vertex, key: str, kind: Use) -> bool:
        """Note a use of a key. Returns whether this closes a cycle."""
        uses = self._keys.get(key)
        if uses is None:
            # A listing has also read that the other keys of its range are missing.
            readers = {reader for reader, has_key in self._listings if has_key(key)}
            uses = self._keys[key] = _Uses(readers)
        if kind is not uses.kind or kind is Use.WRITE:
            uses.kind, uses.before, uses.latest = kind, uses.latest, set()
        uses.latest.add(call)
        earlier = {other for other in uses.before if other is not call and call not in other.successors}
        for other in earlier:
            other.successors.add(call)
        return bool(earlier) and call.reaches(earlier)

    def list_range(self, call: Vertex, has_key: Callable[[str], bool]) -> list[str]:
        """Note that a call lists a range. Gives the used keys in it, which the call thereby reads."""
        self._listings.append((call, has_key))
        return list(filter(has_key, self._keys))
