"""Numbers that are stored as decimal text."""

from __future__ import annotations

import re

from aft.errors import InvalidRequest, WrongType, about_key, quoted

_NUMBER = re.compile(rb"-?[0-9]{1,1000}")


def total(key: str, value: bytes | None, by: int) -> int:
    """Add to the value of a key. A missing key counts as 0."""
    if isinstance(by, bool) or not isinstance(by, int):
        raise WrongType(f"by must be an int, not {type(by).__name__}")
    if value is None:
        return by
    if not _NUMBER.fullmatch(value):
        why = f"the value of {quoted(key)} is no decimal number: {quoted(value)}"
        raise about_key(InvalidRequest(why), key)
    return int(value) + by
