"""One result of aft, beside that of its peer."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TypeAlias

RATE = "/s"
"""The unit of a throughput."""


@dataclass(frozen=True)
class Figure:
    """A line of the table."""

    title: str
    unit: str
    own: float
    peer_title: str = ""
    peer: float | None = None
    #: The project's aims for `score`.
    at_most: float | None = None
    at_least: float | None = None

    @property
    def score(self) -> float:
        """The ratio to the peer, or the result itself if there is no ratio."""
        return self.own / self.peer if self.peer else self.own

    @property
    def cost(self) -> float:
        """The cost as a multiple of that of the peer. A throughput counts as the time of a call."""
        return 1 / self.score if self.unit == RATE else self.score

    @property
    def meets_aim(self) -> bool:
        """Whether the score is within its bounds."""
        is_low = self.at_least is not None and self.score < self.at_least
        return not is_low and (self.at_most is None or self.score <= self.at_most)

    def amount(self, value: float | None) -> str:
        """Write a value with its unit, to three digits."""
        if value is None:
            return ""
        unit = self.unit
        if unit == "us" and value >= 1000:
            value, unit = value / 1000, "ms"
        number = f"{float(f'{value:.3g}'):,.0f}" if abs(value) >= 100 else f"{value:.3g}"
        return f"{number}{'' if unit == RATE else ' '}{unit}".strip()

    def __str__(self) -> str:
        text = f"{self.title}: {self.amount(self.own)}"
        if self.peer is not None:
            text += f"; {self.peer_title}: {self.amount(self.peer)}; ratio {self.score:.2f}"
        for words, bound in (("at most", self.at_most), ("at least", self.at_least)):
            if bound is not None:
                text += f" (aim: {words} {bound:g}, {'met' if self.meets_aim else 'MISSED'})"
        return text


Results: TypeAlias = dict[str, dict[str, list[Figure]]]
"""By the cores, "all" or "one", and then by row."""


def lines_of(results: Results) -> Iterator[tuple[Figure, Figure | None]]:
    """Pair each figure on all cores with the same figure on one core."""
    for name, figures in results["all"].items():
        yield from itertools.zip_longest(figures, results["one"].get(name, ()))
