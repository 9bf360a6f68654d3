"""The commands ``calls`` and ``cancel``."""

import json
import os
import sys
import time
import uuid
from typing import Any, Dict, Iterator, List, Optional, Sequence

import zmq

from .._protocol import call_views, control
from .._protocol.call_views import Table
from .._protocol.log_lines import printable
from .commands import Unfinished

#: A question is repeated after this time, since a busy scheduler drops some.
_REPEAT_MS = 3000
_POLL_S = 0.1
#: For how long ``cancel`` waits for a call that is committing, or whose commit is in doubt.
_COMMIT_S = 2.0
_UNFINISHED = "waiting", "running"
_VERDICTS = {
    "cancelled": "is cancelled, and its caller gets an error that says so",
    "succeeded": "has committed, so it cannot be cancelled",
    "failed": "has already failed",
    "unknown": "has already answered its caller, and may have committed",
}
_MAY_COMMIT = (
    "may have committed, or may still commit; the scheduler ends it if it turns out that it has not"
)
_AFTER_COMMIT = "; it is a continuation, and the DAG before it has committed"


def show(scheduler: str, name: Optional[str], as_json: bool, timeout_s: float) -> bool:
    """Print all calls, or those with a name. Returns whether there was anything to find."""
    with control.connect(zmq.Context.instance(), scheduler) as socket:
        answer = _ask(socket, scheduler, control.WANTS_CALLS, name, timeout_s)
    if as_json:
        _print(json.dumps(answer, indent=2))
    elif name is None:
        _print(_render(call_views.of_overview(answer)))
    elif answer["calls"]:
        _print(_render([table for story in answer["calls"] for table in call_views.of_story(story)]))
        if answer["matches"] > len(answer["calls"]):
            _print(f"\nThese are the latest {len(answer['calls'])} of {answer['matches']} calls.")
    else:
        raise Unfinished(call_views.NOT_FOUND)
    return name is None or bool(answer["calls"])


def cancel(scheduler: str, name: str, as_json: bool, timeout_s: float) -> bool:
    """Cancel a call and its duplicates, and print what has become of them. Returns if that worked."""
    with control.connect(zmq.Context.instance(), scheduler) as socket:
        answer = _ask(socket, scheduler, control.CANCEL, name, timeout_s)
        if "refusal" in answer or not answer["calls"]:
            raise Unfinished(answer.get("refusal", call_views.NOT_FOUND))
        stories = answer["calls"]
        # Without an unfinished call, the answer is the history, and only its latest call is meant.
        if not any(story["state"] in _UNFINISHED for story in stories):
            stories = stories[:1]
        stories = _await_ends(socket, scheduler, stories, timeout_s)
    _print(json.dumps({"calls": stories}, indent=2) if as_json else "\n".join(map(_verdict, stories)))
    return all(story["state"] == "cancelled" for story in stories)


def _await_ends(socket: Any, scheduler: str, stories: List[Any], timeout_s: float) -> List[Any]:
    began = time.monotonic()
    while True:
        unfinished = [story for story in stories if story["state"] in _UNFINISHED]
        patience_s = _COMMIT_S if all(story["may_commit"] for story in unfinished) else timeout_s
        if not unfinished or time.monotonic() >= began + min(patience_s, timeout_s):
            return stories
        time.sleep(_POLL_S)
        for story in unfinished:
            found = _ask(socket, scheduler, control.WANTS_CALLS, story["id"], timeout_s)["calls"]
            story.update(next((one for one in found if one["number"] == story["number"]), {}))


def _verdict(story: Dict[str, Any]) -> str:
    verdict = _VERDICTS.get(story["state"], _MAY_COMMIT)
    if story["state"] == "failed":
        verdict += f": {story['error']['text']}"
    elif story["is_continuation"] and story["state"] == "cancelled":
        verdict += _AFTER_COMMIT
    return printable(f"the call {story['id']} of {story['name']!r} {verdict}")


def _ask(socket: Any, scheduler: str, kind: bytes, name: Optional[str], timeout_s: float) -> Any:
    question = uuid.uuid4().bytes
    until = time.monotonic() + timeout_s
    while time.monotonic() < until:
        control.send(socket, kind, question, control.pack(name))
        while socket.poll(max(1, min(_REPEAT_MS, round(1000 * (until - time.monotonic()))))):
            _, answered, decision = socket.recv_multipart()
            if answered == question:
                return control.unpack(decision)
    raise Unfinished(
        f"after {timeout_s:g} s, the scheduler {scheduler} does not answer on port {control.PORT}"
    )


def _render(tables: Sequence[Table]) -> str:
    return "\n\n".join("\n".join(_lines(table)) for table in tables)


def _lines(table: Table) -> Iterator[str]:
    yield printable(table.title) + ("" if table.rows else ": none")
    if not table.rows:
        return
    rows = [list(map(printable, row)) for row in (table.headings, *table.rows) if row]
    widths = [max(map(len, column)) for column in zip(*rows)]
    for row in rows:
        yield "  " + "  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip()
    if table.traceback:
        yield ""
        yield from ("  " + printable(line) for line in table.traceback.split("\n"))


def _print(text: str) -> None:
    """Write text that the terminal's encoding may lack. A reader such as ``head`` may have gone."""
    try:
        sys.stdout.buffer.write(f"{text}\n".encode(sys.stdout.encoding, "backslashreplace"))
        sys.stdout.buffer.flush()
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
