"""The arithmetic of counters, and the additions that wait for their commit."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass

from aft._wire import v1_pb2 as v1
from aft.errors import quoted
from aft.testing import _limits as limits
from aft.testing._checks import Refusal

_NUMBER = re.compile(rb"-?[0-9]{1,%d}" % limits.DIGITS_MAX)


def sum_of(key: str, value: bytes | None, amount: int) -> bytes:
    """Add to the value of a key. A missing value counts as 0."""
    if value is not None and not _NUMBER.fullmatch(value):
        why = (
            f"the value of {quoted(key)} is no decimal number without a fraction: "
            f"an addition needs a whole number, and found {quoted(value)}"
        )
        raise Refusal("INVALID", "not_a_number", why, key)
    total = b"%d" % (int(value or 0) + amount)
    if not _NUMBER.fullmatch(total):
        why = f"the value of {quoted(key)} would have more than {limits.DIGITS_MAX} digits"
        raise Refusal("INVALID", "amount", why, key)
    return total


@dataclass(frozen=True)
class Addition:
    """All that a transaction still has to add to one key."""

    amount: int
    lifetime: v1.Accumulate
    """The step whose lifetime counts."""

    at_least: float
    at_most: float

    @classmethod
    def of(cls, step: v1.Accumulate) -> Addition:
        """Make the addition of one step."""
        at_least = int(step.at_least) if step.at_least else -math.inf
        at_most = int(step.at_most) if step.at_most else math.inf
        return cls(int(step.amount), step, at_least, at_most)

    def after(self, earlier: Addition | None) -> Addition:
        """Combine two additions: both amounts count, and the tightest bounds."""
        if earlier is None:
            return self
        return Addition(
            earlier.amount + self.amount,
            earlier.lifetime if self.lifetime.keep_ttl else self.lifetime,
            max(earlier.at_least, self.at_least),
            min(earlier.at_most, self.at_most),
        )

    def only_bounds(self) -> Addition:
        """Give what remains when an increment has taken the amount into its sum."""
        return Addition(0, v1.Accumulate(keep_ttl=True), self.at_least, self.at_most)

    def warning_of_put(self, change: v1.Change) -> v1.Warning | None:
        """Tell of a put whose number lies outside of the bounds that it replaces."""
        if not _NUMBER.fullmatch(change.value) or self.at_least <= int(change.value) <= self.at_most:
            return None
        why = (
            f"a put or an update lets the value of {quoted(change.key)} leave the bounds of an earlier "
            "addition, and replaces them: use add or increment, which keep them"
        )
        return v1.Warning(reason="bounds_replaced", detail=why, key=change.key)

    def check(self, key: str, total: int) -> None:
        """Refuse a final value outside of the bounds."""
        if self.at_least <= total <= self.at_most:
            return
        bound = f"fall below {self.at_least}" if total < self.at_least else f"rise above {self.at_most}"
        why = f"the value of {quoted(key)} would {bound}; the transaction was not committed"
        raise Refusal("PRECONDITION_FAILED", "out_of_range", why, key)
