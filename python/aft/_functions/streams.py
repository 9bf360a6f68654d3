"""What one run of a function uses up: the iterators and streams in its arguments and variables.

A second run would find them empty, and commit that under the id of the whole work.
"""

from __future__ import annotations

import codecs
import collections
import contextlib
import functools
import inspect
import io
import itertools
import operator
import types
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Protocol, TypeVar, cast

from aft import _django
from aft._functions.variables import variables_of
from aft.errors import InvalidRequest

T = TypeVar("T")

DEPTH_MAX = 8
"""How deep the search goes into the containers and records among the arguments."""

_VIEWS: tuple[type, ...] = (type({}.values()), type({}.items()))
_COLLECTIONS = (list, tuple, set, frozenset, collections.deque, *_VIEWS)
_PLAIN = frozenset((type(None), bool, int, float, str, bytes))
_SEQUENCE_ITERATORS: tuple[type, ...] = (type(iter([])), type(iter(())))
_RANGE_ITERATOR = type(iter(range(0)))
_ENDLESS = (itertools.count, itertools.cycle, itertools.repeat)


def renewing(
    call: Callable[[Any], T], args: tuple[Any, ...], kwargs: Mapping[str, Any], function: object = None
) -> Callable[[Any], T]:
    """Wrap a function of the transaction, so that each run finds its input as the first one did.

    The input is in the arguments, and in the variables that the user's ``function`` names.
    """
    seen: dict[int, Any] = {}
    sources = list(_sources_in((*args, *kwargs.values()), DEPTH_MAX, seen)) if args or kwargs else []
    arguments = len(sources)
    if variables := variables_of(function):
        sources += _sources_among(variables, seen)
    if not sources:
        return call
    marks: list[Mark] = []

    @functools.wraps(call)
    def renewed(txn: Any) -> T:
        for number, mark in enumerate(marks):
            if not mark.rewind():
                raise _used_up(sources[number], "an argument" if number < arguments else "a variable")
        marks[:] = marks or map(mark_of, sources)
        return call(txn)

    return renewed


def _used_up(source: object, role: str) -> InvalidRequest:
    return InvalidRequest(
        f"the function has to run again, and its first run has used up {role} of the type "
        f"{type(source).__name__!r}. Give a list, bytes, or a file that can seek"
    )


def sources_of(arguments: Collection[Any], function: object) -> list[Any]:
    """List the streams and iterators that `renewing` would rewind."""
    seen: dict[int, Any] = {}
    return [*_sources_in(arguments, DEPTH_MAX, seen), *_sources_among(variables_of(function), seen)]


def _sources_among(variables: list[Any], seen: dict[int, Any]) -> Iterator[Any]:
    for value in variables:
        source = _source_of(value)
        if source is None or id(value) in seen or _is_appended_to(source) or _is_script(source):
            continue
        yield source


def renewing_partial(call: Callable[[Any], T], function: object) -> Callable[[Any], T]:
    """Do what `renewing` does for a function that gets no arguments, but may be a partial."""
    if isinstance(function, functools.partial):
        return renewing(call, function.args, function.keywords, function.func)
    return renewing(call, (), {}, function)


def _sources_in(values: Collection[Any], depth: int, seen: dict[int, Any]) -> Iterator[Any]:
    # Each call of the function pays for the search, and most containers hold only plain values.
    if _PLAIN.issuperset(map(type, values)):
        return
    # A copy, because another thread may change a shared container.
    for value in tuple(values):
        if type(value) in _PLAIN or id(value) in seen:
            continue
        # The value stays alive, so that no later one gets its id.
        seen[id(value)] = value
        if (source := _source_of(value)) is not None:
            yield source
        elif depth:
            yield from _sources_in(_parts_of(value), depth - 1, seen)


def _parts_of(value: Any) -> Collection[Any]:
    """Give the items of a container, or the fields of a record. Other objects keep their own state."""
    kind = type(value)
    if issubclass(kind, dict):
        return dict.values(value)
    if issubclass(kind, _COLLECTIONS):
        return cast("Collection[Any]", value)
    if issubclass(kind, types.SimpleNamespace) or hasattr(kind, "model_fields"):
        return tuple(getattr(value, "__dict__", {}).values())
    if hasattr(kind, "__dataclass_fields__"):
        return [getattr(value, name, None) for name in kind.__dataclass_fields__]
    if hasattr(kind, "__attrs_attrs__"):
        return [getattr(value, field.name, None) for field in kind.__attrs_attrs__]
    if issubclass(kind, (Mapping, Sequence)):
        # Its methods may ask a server. The forms of web frameworks keep their items in a dict or a list.
        attributes = tuple(getattr(value, "__dict__", {}).values())
        return [one for one in attributes if type(one) in (dict, list)]
    return ()


def _source_of(value: Any) -> Any:
    """Give the stream or iterator that an object is or wraps; ``None`` for any other object."""
    kind = type(value)
    # A mock claims to be anything.
    if issubclass(kind, _ENDLESS) or kind.__module__ == "unittest.mock":
        return None
    if issubclass(kind, codecs.StreamReader):
        return value
    if hasattr(kind, "read") or hasattr(kind, "__getattr__"):
        # The uploads of web frameworks, and temporary files, wrap a stream.
        attributes = getattr(value, "__dict__", {})
        wrapped = attributes.get("file", attributes.get("stream"))
        value = wrapped if _is_stream(wrapped) else value
    if _is_stream(value):
        return None if _is_output(value) else value
    return value if hasattr(kind, "__next__") or hasattr(kind, "__anext__") else None


def _is_stream(value: object) -> bool:
    kind = type(value)
    return hasattr(kind, "read") and (hasattr(kind, "tell") or hasattr(kind, "readline"))


def _is_output(stream: object) -> bool:
    return isinstance(stream, io.IOBase) and (stream.closed or not stream.readable())


def _is_appended_to(source: Any) -> bool:
    """Whether a writable stream stands at its end, as a log does. A run can read nothing there."""
    with contextlib.suppress(AttributeError, OSError, ValueError):
        if isinstance(source, io.IOBase) and source.writable():
            position = source.tell()
            is_at_end = source.seek(0, io.SEEK_END) == position
            if not is_at_end:
                source.seek(position)
            return is_at_end
    return False


def _is_script(source: Any) -> bool:
    """Whether an iterator gives new numbers, functions or errors, and no input. The next run goes on."""
    if type(source) is _RANGE_ITERATOR:
        return True
    if type(source) not in _SEQUENCE_ITERATORS:
        return False
    items = source.__reduce__()[1][0]
    return all(callable(item) or isinstance(item, BaseException) for item in items)


class Mark(Protocol):
    """Where a source stood before the first run."""

    def rewind(self) -> bool:
        """Bring the source back there. Returns whether the next run finds it as the first one did."""
        ...

    def can_rewind(self) -> bool:
        """Whether `rewind` would succeed. The source stays where it is."""
        ...


def mark_of(source: Any) -> Mark:
    """Note where a source stands."""
    return _Request(source) if _django.is_request(source) else _Position(source)


class _Position:
    def __init__(self, source: Any) -> None:
        self._source = source
        self._position = _position_of(source)

    def rewind(self) -> bool:
        return _seek(self._source, self._position)

    def can_rewind(self) -> bool:
        if self._position is None:
            return False
        return _position_of(self._source) == self._position or _is_seekable(self._source)


class _Request:
    """A request of Django is a stream without a position. But it keeps a body that it has parsed."""

    def __init__(self, request: Any) -> None:
        self._request = request
        self._positions = {id(one): _position_of(one) for one in _django.kept_streams(request) or ()}

    def rewind(self) -> bool:
        streams = _django.kept_streams(self._request)
        # A stream that has no position here was made during the first run.
        return streams is not None and all(
            _seek(one, self._positions.get(id(one), 0)) for one in streams
        )

    def can_rewind(self) -> bool:
        return _django.kept_streams(self._request) is not None


def _is_seekable(source: Any) -> bool:
    try:
        return bool(source.seekable()) if hasattr(source, "seekable") else hasattr(source, "seek")
    except (OSError, ValueError):
        return False


def _seek(source: Any, position: int | None) -> bool:
    """Move a source to a position. Returns whether it stands there."""
    if position is None:
        return False
    with contextlib.suppress(AttributeError, OSError, ValueError):
        source.seek(position)
    return _position_of(source) == position


def _position_of(source: Any) -> int | None:
    """Give a number that changes when the source is used; ``None`` if nothing tells."""
    is_decoder = isinstance(source, codecs.StreamReader)
    # A seek would lose what a decoder has read ahead.
    if is_decoder and (source.bytebuffer or source.charbuffer or source.linebuffer):
        return None
    if is_decoder or _is_stream(source):
        try:
            position = None if inspect.iscoroutinefunction(source.tell) else source.tell()
        except (AttributeError, OSError, ValueError):
            return None
        return position if isinstance(position, int) else None
    if inspect.isgenerator(source):
        return 0 if inspect.getgeneratorstate(source) == inspect.GEN_CREATED else None
    # The readers of `csv` count their lines, and the iterators of collections know their rest.
    position = getattr(source, "line_num", operator.length_hint(source, -1))
    return position if isinstance(position, int) and position >= 0 else None
