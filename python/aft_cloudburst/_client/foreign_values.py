"""Names the key of a stored value that is not in Cloudburst's format. Its serializer gets no key."""

import functools
from typing import Any, Callable, TypeVar

from google.protobuf.message import DecodeError

T = TypeVar("T")

#: How a ``Value`` begins, and the wrapper around one on the branch aft-support. Both may be empty.
_BEGINNINGS = b"", b"\x0a", b"\x10", b"\x12"
_REMEDY = (
    "the value of {!r} is not in Cloudburst's format; write it with put_object, or with the codec "
    "aft.CLOUDBURST, or get its bytes with deserialize=False"
)


def noting_key(lattice: T, key: str) -> T:
    """Let a lattice that was just read remember its key."""
    if lattice is not None:
        vars(lattice)["_aft_key"] = key
    return lattice


def naming_keys(load_lattice: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap the serializer's ``load_lattice``. Programs may match the beginning of its error."""

    @functools.wraps(load_lattice)
    def load(serializer: Any, lattice: Any, *more: Any, **named: Any) -> Any:
        key = getattr(lattice, "_aft_key", None)
        try:
            value = load_lattice(serializer, lattice, *more, **named)
        except DecodeError as error:
            if key is None:
                raise
            raise DecodeError(f"{error}; {_REMEDY.format(key)}") from None
        # Some texts, such as "hi", parse as unknown fields, and would pass for empty bytes.
        if type(value) is bytes and not value and key is not None and _is_foreign(lattice.reveal()):
            raise DecodeError(_REMEDY.format(key))
        return value

    return load


def _is_foreign(stored: bytes) -> bool:
    return stored[:1] not in _BEGINNINGS
