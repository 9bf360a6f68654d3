"""The input that the runs of a plan's calls share. A replay must find it as the first run did.

Each run gets its own copy of plain lists, tuples and dicts. Other objects are passed by reference.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from aft._functions.streams import Mark, mark_of, sources_of
from aft.dag._branches import Branch, Call
from aft.dag._contents import SCALARS, Contents


class SharedInput:
    """The objects that the calls of one schedule have got by reference."""

    def __init__(self) -> None:
        #: By the id of each object, so that one which many calls get is searched only once.
        self._contents: dict[int, tuple[object, Contents]] = {}
        self._streams: dict[int, list[Any]] = {}

    def note(self, call: Call) -> list[Mark]:
        """Note the input of a call before its first run. Returns the positions of its streams."""
        streams = []
        for one in (call.function, *_shared_in(call.arguments)):
            if id(one) not in self._contents:
                self._contents[id(one)] = one, Contents(one)
                self._streams[id(one)] = sources_of((one,), one if one is call.function else None)
            streams += self._streams[id(one)]
        return [mark_of(stream) for stream in streams]

    def is_unchanged(self) -> bool:
        """Whether each container and record still has the contents with which a call first got it."""
        return all(contents.matches(one) for one, contents in self._contents.values())


def _shared_in(given: Any) -> Iterator[object]:
    kind = type(given)
    if kind in (list, tuple, dict):
        items = given.values() if kind is dict else given
        for item in () if SCALARS.issuperset(map(type, items)) else items:
            yield from _shared_in(item)
    elif kind not in SCALARS and kind is not Branch:
        yield given
