"""Recognizes the futures of calls, by the forms that the scheduler gives their keys and their errors."""

import re
from typing import Any, Optional

_KEY = re.compile(r"aft-future-.*|[0-9a-f]{8}-[0-9a-f]{4}-8af7-[0-9a-f]{4}-[0-9a-f]{12}")
_ERROR_PREFIX = "ERROR: "
#: A serialized ``GenericResponse`` that has only one of Cloudburst's errors.
_RESPONSE = re.compile(b"\x18[\x01-\x06]")


def is_future(key: str) -> bool:
    """Whether a scheduler has made this key for a call."""
    return _KEY.fullmatch(key) is not None


def error_in(key: str, value: Any) -> Optional[str]:
    """Give the text of the error if this is the future of a call that has failed."""
    is_pair = type(value) is tuple and tuple(map(type, value)) == (str, bytes)
    is_error = is_pair and value[0].startswith(_ERROR_PREFIX) and _RESPONSE.fullmatch(value[1])
    if is_error and is_future(key):
        return str(value[0][len(_ERROR_PREFIX) :])
    return None
