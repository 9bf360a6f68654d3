"""The digests by which a repeated call is told from another call under the same ``client_id``.

Equal values can have different pickles: the order of a set differs between processes, and cloudpickle
gives each class of the main module a random id. So containers count by value, and objects by the name
of their class and their state. What cannot be compared in that way counts by its bytes.
"""

import hashlib
import marshal
from typing import Any, Dict, Iterable, Tuple

from .pickled_values import Described, describe

_ATOMS = frozenset({type(None), bool, int, float, str, bytes})
#: The last format of ``marshal`` that does not show which objects are identical.
_MARSHAL = 2
#: The opcode with which each pickle of Cloudburst begins. Its strings are no valid pickles.
_PROTO = b"\x80"
#: Objects in cycles are visited once for each path, so the work needs a limit beside the pickle's size.
_EXTRA_STEPS = 100_000

#: The name of a function, and the encoding and the body of one of its arguments.
Argument = Tuple[str, int, bytes]


def digest_by_value(arguments: Iterable[Argument]) -> bytes:
    """Give the fingerprint of a call's arguments as the sidecar stores it."""
    digest = hashlib.sha256()
    # The sort is stable, so the arguments of one function keep their order.
    for name, encoding, body in sorted(arguments, key=lambda argument: argument[0]):
        digest.update(f"{name!r} {encoding} ".encode() + _value_of(body))
    return digest.digest()


def _bytes_of(body: bytes) -> bytes:
    return b"%d " % len(body) + body


def _value_of(body: bytes) -> bytes:
    if not body.startswith(_PROTO):
        return _bytes_of(body)
    try:
        return b"value " + _Walk(len(body) + _EXTRA_STEPS).form_of(describe(body))
    except Exception:
        # These may be a caller's own bytes, on which an unpickler can fail in any way.
        return _bytes_of(body)


class _Walk:
    """Gives each value a form in bytes, which no other form begins with."""

    def __init__(self, steps_max: int) -> None:
        self._steps_left = steps_max
        #: The depth of each object between the root and the current one, by its id.
        self._path: Dict[int, int] = {}
        self._cycles = 0
        #: The forms that do not depend on the path. Each keeps its object, so that no id is reused.
        self._known: Dict[int, Tuple[Any, bytes]] = {}

    def form_of(self, value: Any) -> bytes:
        self._steps_left -= 1
        if self._steps_left < 0:
            raise ValueError("the value has too many cycles")
        if type(value) in _ATOMS:
            return marshal.dumps(value, _MARSHAL)
        if id(value) in self._known:
            return self._known[id(value)][1]
        if id(value) in self._path:
            self._cycles += 1
            return b"^%d " % (len(self._path) - self._path[id(value)])
        cycles = self._cycles
        self._path[id(value)] = len(self._path)
        form = _hashed(self._contents(value))
        del self._path[id(value)]
        if self._cycles == cycles:
            self._known[id(value)] = value, form
        return form

    def _contents(self, value: Any) -> bytes:
        kind = type(value)
        if kind in (list, tuple):
            return kind.__name__.encode() + self._ordered(value)
        if kind in (set, frozenset):
            return kind.__name__.encode() + self._unordered(value)
        if kind is dict:
            return b"dict" + self._mapping(value.items())
        if kind in (bytearray, memoryview):
            return kind.__name__.encode() + bytes(value)
        if kind is Described:
            return b"object" + self._object(value)
        # Where a class is itself the value, its whole definition counts.
        return b"global" + self.form_of(value.name) + self.form_of(value.definition)

    def _object(self, value: Described) -> bytes:
        maker = value.maker
        is_members = maker.is_set and [type(one) for one in value.arguments] == [int, list]
        parts = (
            self.form_of(maker.name or maker),
            self._unordered(value.arguments[1]) if is_members else self._ordered(value.arguments),
            self._ordered(value.states),
            self._ordered(value.members),
            self._mapping(value.items) if maker.is_mapping else self._ordered(value.items),
        )
        return b"".join(parts)

    def _ordered(self, values: Any) -> bytes:
        # A long list of numbers or strings must not hold up the scheduler.
        if _ATOMS.issuperset(map(type, values)):
            return _hashed(b"atoms" + marshal.dumps(values, _MARSHAL))
        return _hashed(b"ordered" + b"".join(map(self.form_of, values)))

    def _unordered(self, values: Iterable[Any]) -> bytes:
        return _hashed(b"unordered" + b"".join(sorted(map(self.form_of, values))))

    def _mapping(self, items: Iterable[Tuple[Any, Any]]) -> bytes:
        forms = [self.form_of(key) + self.form_of(value) for key, value in items]
        return _hashed(b"mapping" + b"".join(sorted(forms)))


def _hashed(contents: bytes) -> bytes:
    return b"#" + hashlib.sha256(contents).digest()
