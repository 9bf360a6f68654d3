"""Python's part of tests/schedules.json. TypeScript's tests of the worker read the same table."""

import itertools
import json
from datetime import datetime

import aft
import pytest
from aft._worker.schedules import Schedule

from pages import ROOT

TABLE = json.loads((ROOT / "tests/schedules.json").read_text())
ROWS = [TABLE["defaults"] | row for row in TABLE["rows"] if "python_refuses" not in row]
ONLY_TYPESCRIPT = [
    text for row in TABLE["rows"] if "python_refuses" in row for text in row["expressions"]
]


def seconds(text):
    return datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp()


@pytest.mark.parametrize(
    ("expression", "row"), [(text, row) for row in ROWS for text in row["expressions"]]
)
def test_an_expression_has_its_times(expression, row):
    times = Schedule("shop", "report", expression, row["zone"]).times_after(seconds(row["after"]))
    assert list(itertools.islice(times, len(row["times"]))) == list(map(seconds, row["times"]))


@pytest.mark.parametrize(
    ("expression", "why"),
    [(text, row["why"]) for row in TABLE["ambiguous"] for text in row["expressions"]],
)
def test_an_ambiguous_expression_is_refused(expression, why):
    with pytest.raises(aft.InvalidRequest, match=f"is ambiguous: .*{why}"):
        Schedule("shop", "report", expression, "UTC")


@pytest.mark.parametrize("expression", TABLE["refused"] + ONLY_TYPESCRIPT)
def test_a_wrong_expression_is_refused(expression):
    with pytest.raises(aft.InvalidRequest, match="is wrong"):
        Schedule("shop", "report", expression, "UTC")
