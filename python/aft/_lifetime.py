"""How long a key keeps a written value."""

from __future__ import annotations

import math
from dataclasses import dataclass
from datetime import datetime, timezone

from aft.errors import InvalidRequest, WrongType

TTL_MAX_S = 100 * 365 * 86_400
"""The longest time to live that the sidecar accepts, in seconds: 100 years."""

EXPIRES_MAX_MS = ((1 << 63) - 1) // 1_000_000
"""The latest time that the sidecar accepts, in milliseconds since the Unix epoch."""


@dataclass(frozen=True)
class Lifetime:
    """How long a key keeps a value. At most one field is set."""

    ttl_ms: int = 0
    """Milliseconds after the arrival of the request."""

    expires_ms: int = 0
    """A time in milliseconds since the Unix epoch."""

    deletes: bool = False
    """The key loses its value."""


UNLIMITED = Lifetime()
DELETION = Lifetime(deletes=True)


def lifetime_of(ttl: float | None, expires_at: datetime | None) -> Lifetime:
    """Check the options of a write, and make its lifetime."""
    if ttl is None:
        return UNLIMITED if expires_at is None else Lifetime(expires_ms=_checked_time(expires_at))
    if expires_at is not None:
        raise InvalidRequest("a write takes ttl or expires_at, not both")
    if isinstance(ttl, bool) or not isinstance(ttl, (int, float)):
        raise WrongType(f"ttl must be a number of seconds, not {type(ttl).__name__}")
    # Written so that NaN is refused, too.
    if not 0 < ttl <= TTL_MAX_S:
        raise InvalidRequest(f"ttl is {ttl:g} s, and must be more than 0 s and at most 100 years")
    return Lifetime(ttl_ms=math.ceil(ttl * 1000))


def _checked_time(expires_at: datetime) -> int:
    if not isinstance(expires_at, datetime):
        raise WrongType(f"expires_at must be a datetime, not {type(expires_at).__name__}")
    if expires_at.tzinfo is None:
        raise InvalidRequest(
            "expires_at has no time zone: machines with other time zones would read another time from it"
        )
    milliseconds = math.ceil(expires_at.astimezone(timezone.utc).timestamp() * 1000)
    if not 0 < milliseconds <= EXPIRES_MAX_MS:
        raise InvalidRequest(f"expires_at is {expires_at}, and must be between the years 1970 and 2262")
    return milliseconds
