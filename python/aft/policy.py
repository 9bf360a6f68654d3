"""How often a transaction is retried, and after which pauses."""

from __future__ import annotations

from dataclasses import dataclass

__all__ = ["Retry", "RetryPolicy"]


@dataclass(frozen=True)
class RetryPolicy:
    """Exponential backoff with full jitter: each pause is random, from 0 to a ceiling that doubles.

    Jitter spreads the retries of many functions that failed together.
    """

    retries: int | None = None
    """Number of retries after the first try. ``None``: as many as the deadline allows."""

    first_pause_s: float = 0.02
    """Ceiling of the first pause, in seconds."""

    longest_pause_s: float = 2.0
    """Highest ceiling, in seconds, or twice the duration of the last try if that is longer."""

    def is_last(self, failures: int) -> bool:
        """Whether no retry may follow after this number of failures."""
        return self.retries is not None and failures > self.retries

    def pause_s(self, failures: int, draw: float) -> float:
        """Pause after this number of failures, in seconds. ``draw`` is random, from 0 to 1."""
        doublings = min(failures - 1, 60)
        return draw * min(self.longest_pause_s, self.first_pause_s * 2.0**doublings)


@dataclass(frozen=True)
class Retry:
    """A failed try that another one follows. The hook ``on_retry`` receives it before the pause."""

    id: str | None
    """The transaction id; ``None`` if the caller gave none, and no attempt has begun yet."""

    failures: int
    """Number of failed tries in this call, including this one."""

    error: BaseException
    """Why the try failed: an `AftError`, or an exception group of them."""

    pause_s: float
    """Time until the next try, in seconds."""
