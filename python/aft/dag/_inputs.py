"""The input of a plan and of its calls. Whatever runs again must find it as its first run did.

Each run of a call gets its own copy of plain lists, tuples and dicts. Other objects are passed by
reference.
"""

from __future__ import annotations

import queue
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any

from aft._functions.streams import mark_of, sources_of
from aft._functions.variables import instances_among
from aft.dag._branches import Branch, Call
from aft.dag._contents import SCALARS, Contents, fields_of
from aft.dag._tasks import is_function
from aft.errors import InvalidRequest

_QUEUES: tuple[Any, ...] = (queue.Queue, queue.SimpleQueue)
_COLLECTIONS: tuple[Any, ...] = (list, dict, set, deque, bytearray)


class InputUsedUp(InvalidRequest):
    """A serial rerun has to call the plan again, and the plan would do only a part of its work."""

    hint = "nothing took effect: let the plan work on a copy of its input"


class PlanInput:
    """The streams and collections among the arguments and variables of a plan, before it is called."""

    def __init__(self, plan: object, args: tuple[Any, ...]) -> None:
        self._marks = [mark_of(source) for source in sources_of(args, plan)]
        # What a function of the DAG takes from its own variables is no input of the plan.
        collections = instances_among(plan, args, _COLLECTIONS + _QUEUES, skips=is_function)
        self._sizes = [(one, _size_of(one)) for one in collections]
        self._args = args

    def has_shrunk_argument(self) -> bool:
        """Whether an argument is a collection that has fewer items than before."""
        return any(one is argument for one in self._shrunk() for argument in self._args)

    def is_used_up(self) -> bool:
        """Whether another call of the plan would miss some of its input."""
        return bool(self._shrunk()) or not all(mark.can_rewind() for mark in self._marks)

    def _shrunk(self) -> list[object]:
        return [one for one, size in self._sizes if _size_of(one) < size]


def _size_of(collection: Any) -> int:
    # A subclass may override the methods, so those of the base class are called.
    base = next(one for one in _COLLECTIONS + _QUEUES if issubclass(type(collection), one))
    size: int = base.qsize(collection) if base in _QUEUES else base.__len__(collection)
    return size


class SharedInput:
    """The objects that the calls of one schedule have got by reference."""

    def __init__(self) -> None:
        #: By the id of each object, so that one which many calls get is searched only once.
        self._contents: dict[int, Contents] = {}
        self._streams: dict[int, list[Any]] = {}
        #: The ids of the streams that the running replay has rewound.
        self._rewound: set[int] = set()

    def note(self, call: Call) -> None:
        """Note the input of a call before its first run."""
        call.shared = [call.function, *_shared_in(call.arguments)]
        for one in call.shared:
            if id(one) not in self._contents:
                self._contents[id(one)] = Contents(one)
                self._streams[id(one)] = sources_of((one,), one if one is call.function else None)
        call.marks = [mark_of(stream) for stream in self._streams_of(call)]

    def have_common_stream(self, calls: Iterable[Call]) -> bool:
        """Whether a stream is held by several calls that ran beside the plan.

        Their marks were taken before any of them had to run, and so tell nothing but the first start.
        """
        held = [key for one in calls if not one.is_inline for key in {*map(id, self._streams_of(one))}]
        return len(held) > len(set(held))

    def begin_replay(self) -> None:
        """Take note that all calls of a replay have yet to run."""
        self._rewound.clear()

    def rewind(self, call: Call) -> bool:
        """Prepare the streams of a call for its replay. Returns whether that has succeeded."""
        marks = dict(zip(map(id, self._streams_of(call)), call.marks, strict=True))
        # Such a call continues a stream where the call before it in the replay has left it.
        due = [mark for key, mark in marks.items() if call.is_inline or key not in self._rewound]
        self._rewound.update(marks)
        return all(mark.rewind() for mark in due)

    def _streams_of(self, call: Call) -> list[Any]:
        return [stream for one in call.shared for stream in self._streams[id(one)]]

    def is_intact(self, calls: Iterable[Call]) -> bool:
        """Whether the calls can get their containers, records and streams as they first did."""
        shared: dict[int, object] = {}
        for call in calls:
            if not all(mark.can_rewind() for mark in call.marks):
                return False
            shared.update((id(one), one) for one in call.shared)
        return all(self._contents[key].matches(one) for key, one in shared.items())


def attributes_of_input(calls: Iterable[Call]) -> list[list[Any]]:
    """List the stored attributes of the objects that calls have got, whatever their classes."""
    shared = {id(one): one for call in calls for one in call.shared if one is not call.function}
    return [list(fields_of(one)) for one in shared.values()]


def _shared_in(given: Any) -> Iterator[object]:
    kind = type(given)
    if kind in (list, tuple, dict):
        items = given.values() if kind is dict else given
        for item in () if SCALARS.issuperset(map(type, items)) else items:
            yield from _shared_in(item)
    elif kind not in SCALARS and kind is not Branch:
        yield given
