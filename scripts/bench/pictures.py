"""Draws the results of `figures.py`."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import matplotlib as mpl
from matplotlib.figure import Figure

# Text stays text, and the same results give the same file.
mpl.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "figures", "font.size": 9})

GREY, BLUE = "#909090", "#1f77b4"
#: The name and the colour of each way.
WAYS = {
    "plain": ("without aft", GREY),
    "call": ("with aft", BLUE),
    "program": ("with aft, from Python", BLUE),
}
ANOMALIES = ("lost_own_writes", "fractured_reads", "lost_updates")
#: What changes in each picture with a line.
X_LABELS = {
    "clients": "clients",
    "skew": "skew of the keys' popularity (Zipf)",
    "reads": "share of reads in a function of 10 steps",
    "length": "functions of a transaction",
    "nodes": "nodes, all on this machine",
}

#: Takes a number from the results of a way.
Pick = Callable[[dict[str, Any]], float]


def draw(results: dict[str, Any]) -> dict[str, Figure]:
    """All pictures, by name."""
    return {
        "latency": latency(results["stores"]),
        "anomalies": anomalies(results["stores"]),
        **{name: series(name, runs) for name, runs in results["series"].items()},
        "collection": collection(results["collection"]),
        "failure": failure(results["failure"]),
    }


def save(results: dict[str, Any], place: Path) -> None:
    """Write each picture as SVG and PNG."""
    place.mkdir(parents=True, exist_ok=True)
    for name, picture in draw(results).items():
        picture.savefig(place / f"{name}.svg", metadata={"Date": None})
        picture.savefig(place / f"{name}.png", dpi=130)


def latency(stores: dict[str, Any]) -> Figure:
    """The median and the tail for each store."""
    picture, panels = _new("Latency of a transaction", 2)
    for axes, percentile in zip(panels, ("p50", "p99"), strict=True):
        _bars(axes, stores, _milliseconds(percentile))
        # The stores differ by orders of magnitude.
        axes.set(ylabel=f"{percentile} [ms], logarithmic", yscale="log")
    return _with_legend(picture)


def anomalies(stores: dict[str, Any]) -> Figure:
    """Each kind of anomaly for each store."""
    picture, panels = _new("Anomalies among 10,000 transactions; aft with the isolation read-atomic", 3)
    for axes, kind in zip(panels, ANOMALIES, strict=True):
        _bars(axes, stores, lambda way, kind=kind: 1e4 * way["anomalies"][kind] / way["transactions"])
        axes.set(ylabel=kind.replace("_", " "), ylim=(0, None))
    return _with_legend(picture)


def series(name: str, runs: list[dict[str, Any]]) -> Figure:
    """Throughput and latency while one option changes."""
    picture, panels = _new(f"Throughput and latency on Redis, by {X_LABELS[name]}", 2)
    figures = {"transactions / s": lambda way: way["per_s"], "latency, p50 [ms]": _milliseconds("p50")}
    x = [run["x"] for run in runs]
    for axes, (label, figure) in zip(panels, figures.items(), strict=True):
        for way in runs[0]["ways"]:
            y = [figure(run["ways"][way]) for run in runs]
            axes.plot(x, y, label=WAYS[way][0], color=WAYS[way][1], marker="o")
        if name in ("clients", "length"):
            axes.set_xscale("log", base=2)
        axes.set_xticks(x, [f"{one:g}" for one in x])
        _from_zero(axes, X_LABELS[name], label)
    return _with_legend(picture)


def collection(runs: dict[str, Any]) -> Figure:
    """Throughput over time, with and without garbage collection."""
    picture, (axes,) = _new("Throughput of aft on Redis, with and without garbage collection", 1)
    for name, color in (("on", BLUE), ("off", GREY)):
        _by_second(axes, runs[name], f"collection {name}", color)
    _from_zero(axes, "time [s]", "transactions / s")
    return _with_legend(picture)


def failure(run: dict[str, Any]) -> Figure:
    """Throughput over time, while a node dies and comes back."""
    picture, (axes,) = _new(
        "Throughput of two nodes on Redis, while one node is killed and restarted", 1
    )
    _by_second(axes, run, *WAYS["program"])
    axes.axvspan(run["killed_s"], run["back_s"], color=GREY, alpha=0.25, label="one node is down")
    _from_zero(axes, "time [s]", "transactions / s")
    return _with_legend(picture)


def _new(title: str, panels: int) -> tuple[Figure, list[Any]]:
    picture = Figure(figsize=(max(8, 4.5 * panels), 3.6), layout="constrained")
    picture.suptitle(title)
    return picture, list(picture.subplots(1, panels, squeeze=False)[0])


def _with_legend(picture: Figure) -> Figure:
    """Put the legend below the panels, where it hides no data."""
    handles, labels = picture.axes[0].get_legend_handles_labels()
    picture.legend(handles, labels, loc="outside lower center", ncols=len(labels), frameon=False)
    return picture


def _milliseconds(percentile: str) -> Pick:
    return lambda way: way["latency"][f"{percentile}_us"] / 1000


def _bars(axes: Any, stores: dict[str, Any], figure: Pick) -> None:
    """Two bars for each store."""
    for way, shift in (("plain", -0.2), ("call", 0.2)):
        heights = [figure(ways[way]) for ways in stores.values()]
        places = [place + shift for place in range(len(stores))]
        drawn = axes.bar(places, heights, width=0.4, label=WAYS[way][0], color=WAYS[way][1])
        axes.bar_label(
            drawn, [f"{one:.0f}" if one >= 100 else f"{one:.3g}" for one in heights], fontsize=7
        )
    axes.set_xticks(range(len(stores)), stores)
    axes.margins(y=0.12)


def _by_second(axes: Any, run: dict[str, Any], label: str, color: str) -> None:
    # The last second is not complete: it has only the transactions that ran at the end.
    counts = run["by_second"][:-1]
    axes.plot(
        [second + 0.5 for second in range(len(counts))], counts, label=label, color=color, marker="."
    )


def _from_zero(axes: Any, x_label: str, y_label: str) -> None:
    highest = max((y for line in axes.lines for y in line.get_ydata()), default=1)
    axes.set(xlabel=x_label, ylabel=y_label, ylim=(0, 1.1 * highest))
    axes.grid(alpha=0.3)
