"""Finds the output keys that the sidecar would refuse. Not even an error can be stored under them."""

from typing import Any

_KEY_BYTES_MAX = 32 << 10
#: Begins the text that a scheduler's response has in place of the id of the call.
REFUSAL = "the call has not run"


def refusal_of_key(key: str) -> str:
    """Say why a call with this output key cannot run. Empty if it can."""
    size = len(key.encode())
    if size > _KEY_BYTES_MAX:
        return f"{REFUSAL}, because its output key has {size} bytes; use at most {_KEY_BYTES_MAX}"
    return ""


def refusal_of(call: Any) -> str:
    """Check a ``DagCall`` and its continuation in that way. A direct response needs no key."""
    refusal = "" if call.response_address else refusal_of_key(call.output_key)
    return refusal or (refusal_of(call.continuation.call) if call.continuation.name else "")
