"""Each line of the log has a stable name, which docs/log-events.md lists."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[3]
PAGE = ROOT / "docs/log-events.md"
INTRODUCTION = """# Log events

<!-- Generated. After a change: AFT_WRITE_GENERATED=1 pytest tests/e2e/operations/test_log_events.py -->

Each line of aft at the levels error, warn and info has the field `event`. Programs may rely on the
event's name, but not on the message. If clients see an error because of the event, the field `code` has
that [error's code](errors.md).

| event | level | code | message |
| --- | --- | --- | --- |
"""
CALL = re.compile(
    r"\b(error|warn|info|debug)!\(((?:\"(?:[^\"\\]|\\.)*\"|[^\";])*?)\)(?:;|\n|,\n(?=\s*(?:\}|[^\n]*=>)))",
    re.DOTALL,
)


def lines() -> Iterator[tuple[str, str, str, str]]:
    """The event, level, code and message of each call that logs."""
    sources = [*ROOT.glob("src/**/*.rs"), *ROOT.glob("crates/**/src/**/*.rs")]
    for path in sources:
        for level, arguments in CALL.findall(path.read_text()):
            fields = dict(re.findall(r'\b(event|code) = "([^"]+)"', arguments))
            assert "event" in fields or level == "debug", f"{path}: no event in {arguments}"
            if "event" in fields:
                texts = re.findall(r'(= |\(|)"((?:[^"\\]|\\.)*)"', arguments, re.DOTALL)
                message = next(text for before, text in texts if not before)
                message = re.sub(r"\{[^}]*\}", "…", re.sub(r"\\\n\s*", "", message)).replace("\\", "")
                yield fields["event"], level, fields.get("code", ""), message


def test_the_page_lists_each_event() -> None:
    found = sorted(set(lines()))
    codes = re.findall(r"^\| `(\w+)`", (ROOT / "docs/errors.md").read_text(), re.MULTILINE)
    assert len(found) > 100
    assert {code for _, _, code, _ in found} <= {"", *codes}
    assert [event for event, *_ in found if not re.fullmatch(r"[a-z_]+\.[a-z_]+", event)] == []
    rows = (
        f"| `{event}` | {level} | {code and f'`{code}`'} | {text} |\n"
        for event, level, code, text in found
    )
    text = INTRODUCTION + "".join(rows)
    if os.environ.get("AFT_WRITE_GENERATED"):
        PAGE.write_text(text)
    assert PAGE.read_text() == text, "a name that was released must stay; then write the page anew"
