"""Outcomes and results of transactions, and how the value of a function is stored for replays."""

from __future__ import annotations

import base64
import enum
import json
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Generic, Literal, NamedTuple, TypeAlias, TypeVar

from aft import _telemetry
from aft._functions import typed
from aft._wire import v1_pb2 as v1
from aft.codecs import PICKLE
from aft.errors import AlreadyCommitted, InvalidRequest, InvalidToken, quoted, shortened
from aft.tokens import Token, Tokens, TokensOrTexts, as_tuple

__all__ = ["Outcome", "Result", "Uncommitted"]

T = TypeVar("T")

Serializer: TypeAlias = Literal["auto", "json", "pickle", "bytes"]
"""How a return value is stored. `Client.run` says what happens to a value that cannot be stored."""


RESULT_BYTES_MAX = 1 << 20
"""The largest serialized value."""


OTHER_TYPE = "other_type"
"""The reason of a refusal whose value could be stored, but would come back with another type."""

_TYPED = b'["typed",'
"""A value of the user's own types is tagged JSON that begins so."""

_SCALARS = (type(None), bool, int, float, str)


_BINARIES = {kind.__name__: kind for kind in (bytes, bytearray)}


_COLLECTIONS = {kind.__name__: kind for kind in (list, tuple, set, frozenset, dict)}


class Outcome(enum.Enum):
    """The outcome of a transaction. An aborted id can be run again, under its successor."""

    COMMITTED = "committed"
    ABORTED = "aborted"


@dataclass(frozen=True, repr=False, eq=False)
class Result(Generic[T]):
    """The result of a transaction that has taken effect, or that its function has ended by `abort`."""

    id: str
    """The transaction id under which the function took effect."""

    value: T | None
    """The function's return value. For a replay, the value that the first run returned. Reading it
    raises ``AlreadyCommitted`` if the replay does not have that value: see ``has_value``."""

    replayed: bool
    """The id had taken effect before. Either another run has committed, or the function has committed
    itself and failed then."""

    attempts: int
    """Number of tries in this call, including tries in which no attempt began."""

    token: Token | None = None
    """The session token: give it as ``after`` to read the writes on any node. ``None`` if the token is
    not known. In a DAG, let the function that commits return its token."""

    joined: bool = False
    """The call has joined a running transaction. Its writes take effect only if that one commits."""

    has_value: bool = True
    """``False`` for a replay whose value was not stored, has expired, or belongs to a function that has
    committed and not returned yet. Also with ``serializer=None``."""

    def __repr__(self) -> str:
        shown = {name: part for name, part in vars(self).items() if self.has_value or name != "value"}
        return f"{type(self).__name__}({', '.join(f'{name}={part!r}' for name, part in shown.items())})"

    def __eq__(self, other: object) -> bool:
        return self._compared() == other._compared() if isinstance(other, Result) else NotImplemented

    def __hash__(self) -> int:
        return hash(self._compared())

    def _compared(self) -> tuple[object, ...]:
        return self.id, vars(self)["value"], self.replayed, self.attempts, self.token, self.joined


def _value_of(result: Result[Any]) -> Any:
    if result.has_value:
        return result.__dict__["value"]
    why = "the transaction has taken effect before, but its value was not stored or has expired"
    error = AlreadyCommitted(why, result.id, result.token)
    error.reason = "no_value"
    error.hint = "do not run it again: check has_value first, and read what you need from the store"
    raise error


def _set_value(result: Result[Any], value: object) -> None:
    result.__dict__["value"] = value


# In the class's body, a property would become the default of its field.
setattr(Result, "value", property(_value_of, _set_value))  # noqa: B010


def changed(result: Result[T], **fields: Any) -> Result[T]:
    """Copy a result with other fields. ``dataclasses.replace`` would read a value that is missing."""
    return Result(**(vars(result) | fields))


@dataclass(frozen=True, init=False)
class Uncommitted(Generic[T]):
    """What the functions of a DAG leave to `run_dag` to commit."""

    value: T
    """The value of the DAG. `run_dag` stores it in the same transaction, so a replay returns it, too."""

    tokens: Tokens
    """The tokens of the last functions, which were steps. Their texts serve, too."""

    def __init__(self, value: T, tokens: TokensOrTexts) -> None:
        given = [tokens] if isinstance(tokens, (str, bytes)) else tokens
        # An iterator could be read only once.
        parsed = map(_parsed, given) if isinstance(given, Iterable) else given
        object.__setattr__(self, "value", value)
        object.__setattr__(self, "tokens", as_tuple(parsed))


def _parsed(token: Token | str | bytes) -> Token:
    try:
        return Token.parse(token) if isinstance(token, (str, bytes)) else token
    except InvalidRequest:
        raise InvalidToken(f"Uncommitted has got {quoted(token)}, which is not a token") from None


def result_of_run(id: str, value: T, attempts: int, token: Token | None) -> Result[T]:  # noqa: A002
    """Make the result of a function that has run. The constructor of a frozen class is slow."""
    result: Result[T] = object.__new__(Result)
    result.__dict__.update(
        id=id, value=value, replayed=False, attempts=attempts, token=token, joined=False, has_value=True
    )
    return result


def result_of_replay(id: str, encoded: bytes, token: Token | None) -> Result[Any]:  # noqa: A002
    """Make the result for a caller that has named no serializer, from an encoded ``StoredResult``."""
    try:
        has_value, value = loaded(v1.StoredResult.FromString(encoded), "auto", id)
    except (InvalidRequest, AlreadyCommitted):
        has_value, value = False, None
    return Result(id, value, True, 0, token, has_value=has_value)


def checked_serializer(serializer: Serializer | None) -> Serializer | None:
    """Return the option ``serializer``, or raise if it has no meaning."""
    if serializer is not None and serializer not in _NAMES:
        names = ", ".join(map(repr, _FORMATS))
        raise InvalidRequest(
            f"serializer is {quoted(serializer)}, and must be one of {names}, or None to store nothing"
        )
    return serializer


def stored(value: Any, serializer: Serializer, returns: typed.Returns | None = None) -> v1.StoredResult:
    """Serialize a value so that a replay gets an equal one of its type, or raise ``InvalidRequest``."""
    if serializer != "auto":
        return _serialized(value, serializer)
    try:
        # All clients read these two formats.
        result = _serialized(value, "bytes" if type(value) is bytes else "json")
    except InvalidRequest:
        result = _serialized(value, "auto", returns)
    result.is_optional = True
    return result


def loaded(
    result: v1.StoredResult,
    serializer: Serializer | None,
    id: str,  # noqa: A002
    returns: typed.Returns | None = None,
) -> tuple[bool, Any]:
    """Give whether a replay has the value of the first run, and that value."""
    if serializer is None or result.format in _WITHOUT_VALUE:
        return False, None
    if result.format == v1.RESULT_FORMAT_NONE:
        return True, None
    if result.format == v1.RESULT_FORMAT_TAGGED_JSON and result.value.startswith(_TYPED):
        return _typed_value(result.value[len(_TYPED) : -1], returns)
    name = next((name for name, one in _FORMATS.items() if one.number == result.format), "unknown")
    # Loading a pickle runs code, so the caller has to ask for that.
    if name != serializer and not (serializer == "auto" and name in ("json", "bytes")):
        why = f"the first run stored its value with serializer={name!r}, not {serializer!r}"
        raise InvalidRequest(why, id)
    try:
        return True, _FORMATS[name].load(result.value)
    except Exception as error:
        why = f"the transaction has taken effect, and its value cannot be loaded: {quoted(error)}"
        raise AlreadyCommitted(why, id) from error


def _typed_value(text: bytes, returns: typed.Returns | None) -> tuple[bool, Any]:
    if returns is None:
        return False, None
    try:
        return True, typed.load(text, returns)
    except Exception as error:
        # The class may have changed since the first run.
        _telemetry.logger().warning("a replay has no value: %s", quoted(error))
        return False, None


def _body_of(value: Any, chosen: _Format, returns: typed.Returns | None) -> bytes:
    try:
        return chosen.dump(value)
    except TypeError as not_built_in:
        if returns is None:
            raise
        try:
            return _TYPED + typed.dump(value, returns) + b"]"
        except Exception as error:
            raise TypeError(f"{not_built_in}, and {error}") from error


def _serialized(value: Any, serializer: str, returns: typed.Returns | None = None) -> v1.StoredResult:
    chosen = _FORMATS[serializer]
    try:
        body = _body_of(value, chosen, returns)
    except Exception as error:
        raise InvalidRequest(
            f"the function returned {type(value).__name__!r}, which serializer={serializer!r} "
            f"cannot store for replays: {shortened(str(error))}. Choose another serializer, or None "
            "to store nothing"
        ) from error
    if len(body) > RESULT_BYTES_MAX:
        raise InvalidRequest(
            f"the function returned a value of {len(body)} bytes, and at most {RESULT_BYTES_MAX} "
            "can be stored for replays: write it to a key, or choose serializer=None"
        )
    if serializer == "json" and not _has_types_of_json(value):
        refused = InvalidRequest(f"JSON would change a type in the function's {type(value).__name__!r}")
        refused.reason = OTHER_TYPE
        raise refused
    return v1.StoredResult(format=chosen.number, value=body)


def _has_types_of_json(value: Any) -> bool:
    """Whether no part is of a subclass. A member of an enum, or a ``Counter``, equals its JSON."""
    parts = [value]
    while parts:
        kind = type(part := parts.pop())
        if kind is dict:
            parts += (*part, *part.values())
        elif kind is list:
            parts += part
        elif kind not in _SCALARS:
            return False
    return True


def _json_of(value: Any) -> bytes:
    text = json.dumps(value, allow_nan=False, ensure_ascii=False, separators=(",", ":"))
    if json.loads(text) != value:
        raise ValueError("JSON would change it: it has no tuples, and all keys of its objects are texts")
    return text.encode()


def _bytes_of(value: Any) -> bytes:
    if not isinstance(value, (bytes, bytearray, memoryview)):
        raise TypeError("it is not bytes")
    return bytes(value)


def _tagged_json_of(value: Any) -> bytes:
    """Write each container as an array whose first item names the type, such as ``["tuple", 1, 2]``."""
    return json.dumps(_tagged(value), ensure_ascii=False, separators=(",", ":")).encode()


def _tagged(value: Any) -> Any:
    kind = type(value)
    if kind in _SCALARS:
        return value
    if kind in _BINARIES.values():
        return [kind.__name__, base64.b64encode(value).decode()]
    if kind in _COLLECTIONS.values():
        return [kind.__name__, *map(_tagged, value.items() if kind is dict else value)]
    raise TypeError(f"it holds {kind.__name__!r}")


def _restored(tagged: Any) -> Any:
    if not isinstance(tagged, list):
        return tagged
    name, *items = tagged
    if name in _BINARIES:
        return _BINARIES[name](base64.b64decode(items[0]))
    return _COLLECTIONS[name](map(_restored, items))


class _Format(NamedTuple):
    number: v1.ResultFormat
    dump: Callable[[Any], bytes]
    load: Callable[[bytes], Any]


_FORMATS = {
    "auto": _Format(
        v1.RESULT_FORMAT_TAGGED_JSON, _tagged_json_of, lambda data: _restored(json.loads(data))
    ),
    "json": _Format(v1.RESULT_FORMAT_JSON, _json_of, json.loads),
    "pickle": _Format(v1.RESULT_FORMAT_PICKLE, lambda value: bytes(PICKLE.encode(value)), PICKLE.decode),
    "bytes": _Format(v1.RESULT_FORMAT_BYTES, _bytes_of, bytes),
}
_NAMES = tuple(_FORMATS)
_WITHOUT_VALUE = (v1.RESULT_FORMAT_NOT_STORED, v1.RESULT_FORMAT_PENDING, v1.RESULT_FORMAT_GONE)
