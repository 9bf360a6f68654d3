"""The pictures of scripts/figures show the data: each number in its place, under the right name."""

from __future__ import annotations

import itertools
import runpy
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("matplotlib")

SCRIPT = runpy.run_path(str(Path(__file__).parents[3] / "scripts/bench/pictures.py"))
NAMES = {"plain": "without aft", "call": "with aft", "program": "with aft, from Python"}
KINDS = ("lost_own_writes", "fractured_reads", "lost_updates")
_numbers = itertools.count(11, 7)


def way() -> dict[str, Any]:
    """The results of one way. No number is anywhere else, so a picture cannot mix two numbers up."""
    return {
        "transactions": 20_000,
        "per_s": next(_numbers),
        "latency": {"p50_us": 1000 * next(_numbers), "p99_us": 1000 * next(_numbers)},
        "anomalies": {kind: next(_numbers) for kind in KINDS},
        "by_second": [next(_numbers) for _ in range(4)],
    }


def runs(*ways: str) -> list[dict[str, Any]]:
    return [{"x": x, "ways": {name: way() for name in ways}} for x in (1, 2, 8)]


RESULTS: dict[str, Any] = {
    "stores": {store: {"call": way(), "plain": way()} for store in ("redis", "s3")},
    "series": {name: runs("plain", "call") for name in ("clients", "skew", "reads", "length")}
    | {"nodes": runs("program")},
    "collection": {"on": way(), "off": way()},
    "failure": {"killed_s": 1.0, "back_s": 2.5, **way()},
}


@pytest.fixture(scope="module")
def pictures() -> dict[str, Any]:
    return dict(SCRIPT["draw"](RESULTS))


def panel(picture: Any, label: str) -> Any:
    (found,) = (axes for axes in picture.axes if axes.get_ylabel().startswith(label))
    return found


def bars(axes: Any) -> dict[tuple[str, str], float]:
    """The height of each bar, by the name below it and its name in the legend."""
    stores = [label.get_text() for label in axes.get_xticklabels()]
    found = {
        (stores[round(bar.get_center()[0])], group.get_label()): bar.get_height()
        for group in axes.containers
        for bar in group
    }
    low, high = axes.get_ylim()
    assert all(low < height < high for height in found.values())
    return found


def lines(axes: Any) -> dict[str, list[tuple[float, float]]]:
    """The points of each line, by its name in the legend."""
    (left, right), (low, high) = axes.get_xlim(), axes.get_ylim()
    found = {line.get_label(): [(x, y) for x, y in line.get_xydata()] for line in axes.lines}
    assert low == 0
    assert all(left < x < right and y < high for points in found.values() for x, y in points)
    assert set(found) <= {text.get_text() for text in axes.figure.legends[0].get_texts()}
    return found


def test_bars_show_each_store(pictures: dict[str, Any]) -> None:
    stores = RESULTS["stores"]
    ways = {(store, NAMES[name]): one for store in stores for name, one in stores[store].items()}
    for percentile in ("p50", "p99"):
        expected = {bar: one["latency"][f"{percentile}_us"] / 1000 for bar, one in ways.items()}
        assert bars(panel(pictures["latency"], f"{percentile} [ms]")) == expected
    for kind in KINDS:
        expected = {bar: one["anomalies"][kind] / 2 for bar, one in ways.items()}
        assert bars(panel(pictures["anomalies"], kind.replace("_", " "))) == expected


@pytest.mark.parametrize("name", RESULTS["series"])
def test_lines_show_each_run(pictures: dict[str, Any], name: str) -> None:
    given = RESULTS["series"][name]
    rates, times = (
        lines(panel(pictures[name], label)) for label in ("transactions / s", "latency, p50")
    )
    for of in given[0]["ways"]:
        assert rates[NAMES[of]] == [(run["x"], run["ways"][of]["per_s"]) for run in given]
        assert times[NAMES[of]] == [
            (run["x"], run["ways"][of]["latency"]["p50_us"] / 1000) for run in given
        ]


def test_lines_over_time_show_each_whole_second(pictures: dict[str, Any]) -> None:
    def seconds(run: dict[str, Any]) -> list[tuple[float, float]]:
        return list(zip((0.5, 1.5, 2.5), run["by_second"], strict=False))

    expected = {f"collection {name}": seconds(run) for name, run in RESULTS["collection"].items()}
    assert lines(pictures["collection"].axes[0]) == expected
    (axes,) = pictures["failure"].axes
    assert lines(axes) == {NAMES["program"]: seconds(RESULTS["failure"])}
    (down,) = axes.patches
    assert (down.get_x(), down.get_x() + down.get_width()) == (1.0, 2.5)
