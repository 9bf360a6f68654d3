"""JSON for the built-in values that JSON lacks. Unlike with ``pickle``, loading a value runs no code.

Each container is a JSON array whose first item names the type, such as ``["tuple", 1, 2]``.
"""

from __future__ import annotations

import base64
import json
from typing import Any

_SCALARS = (type(None), bool, int, float, str)
_BINARIES = {kind.__name__: kind for kind in (bytes, bytearray)}
_COLLECTIONS = {kind.__name__: kind for kind in (list, tuple, set, frozenset, dict)}


def dump(value: Any) -> bytes:
    """Serialize a value. Raises if the value holds an object of another type, even of a subclass."""
    return json.dumps(_tagged(value), ensure_ascii=False, separators=(",", ":")).encode()


def load(data: bytes) -> Any:
    """Restore a value, with the types that it had."""
    return _restored(json.loads(data))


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
