"""Draws how long aft takes for each piece of work, as a multiple of its peer's time."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import matplotlib as mpl
from matplotlib.figure import Figure as Canvas

from benchmark.figure import RATE, Results, lines_of

BAR = 0.38
#: Text stays text, and the same results give the same file.
STYLE: Any = {"svg.fonttype": "none", "svg.hashsalt": "performance", "font.size": 9}


def draw(results: Results, path: Path) -> None:
    """Write the picture as SVG."""
    lines = [line for line in lines_of(results) if line[0].unit in ("us", RATE)]
    with mpl.rc_context(STYLE):
        canvas = Canvas(figsize=(8, 1 + 0.36 * len(lines)), layout="constrained")
        axes = canvas.subplots()
        for column, (cores, colour) in enumerate((("all cores", "#1f77b4"), ("one core", "#9ecae1"))):
            figures = {at + (column - 0.5) * BAR: line[column] for at, line in enumerate(lines)}
            costs = {place: figure.cost for place, figure in figures.items() if figure is not None}
            bars = axes.barh(list(costs), list(costs.values()), BAR, color=colour, label=cores)
            axes.bar_label(bars, fmt="%.2f", padding=2, fontsize=7)
        axes.axvline(1, color="#555555", linewidth=0.8)
        axes.set_yticks(range(len(lines)), [line[0].title for line in lines])
        axes.invert_yaxis()
        axes.margins(x=0.1, y=0.02)
        axes.set_xlabel("time of aft ÷ time of the baseline: shorter is better")
        axes.spines[["top", "right"]].set_visible(False)
        canvas.legend(loc="outside upper right", ncols=2, frameon=False)
        canvas.savefig(path, metadata={"Date": None, "Creator": None, "Format": None, "Type": None})
