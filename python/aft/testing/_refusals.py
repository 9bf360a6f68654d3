"""The requests that a sidecar with default options refuses. tests/test_fake.py compares both."""

from __future__ import annotations

import time
from collections.abc import Sequence

from aft._isolation import Level
from aft._wire import anna_pb2 as anna
from aft.ids import created_ms

KEY_BYTES_MAX = 32 << 10
TRANSACTION_BYTES_MAX = 256 << 20
RETRY_WINDOW_S = 2 * 3600


def default_limits(isolation: Level = Level.SERIALIZABLE, scans: bool = True) -> anna.Limits:
    """Make the limits of a sidecar whose store supports ``isolation``."""
    return anna.Limits(
        message_bytes=128 << 20,
        value_bytes=64 << 20,
        keys=65_536,
        isolation=isolation,
        isolation_detail="" if isolation is Level.SERIALIZABLE else "planned by the test",
        scans=scans,
        version="fake",
    )


def of_keys(keys: Sequence[str], limits: anna.Limits) -> str:
    """Say why the keys of a request are refused; empty if they are not."""
    if 0 < limits.keys < len(keys):
        return f"the request names {len(keys)} keys, at most {limits.keys} are allowed"
    longest = max((len(key.encode()) for key in keys), default=0)
    if longest > KEY_BYTES_MAX:
        return f"the key has {longest} bytes, at most {KEY_BYTES_MAX} are allowed"
    return ""


def of_written_bytes(size: int) -> str:
    """Say why a transaction cannot hold writes of this size; empty if it can."""
    if size <= TRANSACTION_BYTES_MAX:
        return ""
    return (
        f"the transaction would hold {size} bytes of writes, at most {TRANSACTION_BYTES_MAX} are "
        "allowed (txn-bytes-max)"
    )


def of_id(id: str) -> str:  # noqa: A002
    """Say why an id cannot begin an attempt; empty if it can."""
    made_ms = created_ms(id)
    # The real clock, as in `new_id`. By an advanced clock, every new id would be too old.
    if made_ms is not None and time.time() - made_ms / 1000 > RETRY_WINDOW_S:
        return f"the transaction id was made more than {RETRY_WINDOW_S}s ago"
    return ""
