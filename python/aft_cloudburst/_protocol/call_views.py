"""Arranges a scheduler's answers about its calls as tables, for the terminal and for the page."""

import time
from typing import Any, Dict, List, NamedTuple, Sequence

#: The heading of the columns whose cells are ids of calls.
CALL = "call"
NOT_FOUND = (
    "this scheduler knows no such call; it may have gone to another scheduler, have begun before "
    "this one's start, or have ended before the calls in its history"
)
_COUNTS = "waiting", "running", "succeeded", "failed", "cancelled", "retries"


class Table(NamedTuple):
    """Each cell is plain text."""

    title: str
    #: Empty if each row is a name and its value.
    headings: Sequence[str]
    rows: Sequence[Sequence[str]]
    #: Text of several lines below the rows.
    traceback: str = ""


def of_overview(overview: Dict[str, Any]) -> List[Table]:
    """Arrange the answer to a question without an id."""
    dags = [
        [_named(row), str(row["version"] or "-"), *(str(row[count]) for count in _COUNTS), _oldest(row)]
        for row in overview["dags"]
    ]
    executors = [
        [row["executor"], row["state"], str(row["calls"]), *_runs(row["runs"])]
        for row in overview["executors"]
    ]
    oldest = [
        [call["id"], _named(call), duration(call["seconds"]), call["doing"]]
        for call in overview["oldest"]
    ]
    failed = [
        [call["id"], _named(call), _moment(call["ended"]), _summary_of(call["error"])]
        for call in overview["failed"]
    ]
    return [
        Table("DAGs and functions", ["name", "version", *_COUNTS, "oldest"], dags),
        Table("Executors", ["executor", "state", "calls", "runs", CALL], executors),
        Table("Oldest unfinished calls", [CALL, "of", "age", "now"], oldest),
        Table("Latest errors", [CALL, "of", "ended", "error"], failed),
    ]


def of_story(story: Dict[str, Any]) -> List[Table]:
    """Arrange the story of one call."""
    facts = [
        ["of", _named(story) + (", as a continuation" if story["is_continuation"] else "")],
        ["version", story["version"]],
        ["client_id", story["client_id"]],
        ["output key", story["output_key"] != story["id"] and story["output_key"]],
        ["state", story["state"]],
        ["arrived", _moment(story["arrived"])],
        ["took" if story["ended"] else "age", duration(story["seconds"])],
        ["now", story["doing"]],
    ]
    attempts = [_attempt(attempt) for attempt in story["attempts"]]
    tables = [
        Table(f"Call {story['id']}", (), _present(facts)),
        Table("Attempts", ["attempt", "began", "took", "executors", "conflict", "failure"], attempts),
    ]
    error = story["error"]
    if error:
        about = [[name, error[name]] for name in ("text", "function", "class")]
        tables.append(Table("Error", (), _present(about), error["traceback"] or ""))
    return tables


def duration(seconds: float) -> str:
    """Give a time in the largest unit that leaves two digits."""
    for unit_s, unit in ((3600, "h"), (60, "min"), (1, "s")):
        if seconds >= 2 * unit_s:
            return f"{seconds / unit_s:.0f} {unit}"
    return f"{seconds * 1000:.0f} ms"


def _present(facts: Sequence[Sequence[Any]]) -> List[List[str]]:
    return [[name, str(value)] for name, value in facts if value]


def _named(row: Dict[str, Any]) -> str:
    return str(row["name"]) if row["kind"] == "dag" else f"{row['name']} (function)"


def _oldest(row: Dict[str, Any]) -> str:
    return duration(row["oldest_seconds"]) if row["waiting"] or row["running"] else "-"


def _runs(running: Any) -> List[str]:
    if running is None:
        return ["-", ""]
    return [f"{running['function']} for {duration(running['seconds'])}", running["call"]]


def _attempt(attempt: Dict[str, Any]) -> List[str]:
    executors = ", ".join(f"{function} on {where}" for function, where in attempt["executors"].items())
    return [
        str(attempt["number"]),
        _moment(attempt["began"]),
        duration(attempt["seconds"]),
        executors or "-",
        attempt["conflict"] or "-",
        attempt["failure"] or "-",
    ]


def _summary_of(error: Dict[str, Any]) -> str:
    text = str(error["text"])[:200]
    return f"{text} ({error['class']})" if error["class"] else text


def _moment(seconds: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds))
