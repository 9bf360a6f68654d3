"""Reads a cron expression as TypeScript's worker does, where the two libraries would differ."""

from __future__ import annotations

import re

from aft import _telemetry
from aft.errors import quoted

NICKNAMES = {
    "@YEARLY": "0 0 1 1 *",
    "@ANNUALLY": "0 0 1 1 *",
    "@MONTHLY": "0 0 1 * *",
    "@WEEKLY": "0 0 * * 0",
    "@DAILY": "0 0 * * *",
    "@MIDNIGHT": "0 0 * * *",
    "@HOURLY": "0 * * * *",
}
WEEKDAYS = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"]
FIELD_SIZES = [60, 60, 24, 31, 12, 7]
WEEKDAY_NUMBER = re.compile(r"(?<![/#\d])[1-7]")
RANGE_TO_SUNDAY = re.compile(rf"([1-7]|{'|'.join(WEEKDAYS[1:])})-SUN")


def plain_fields(expression: str) -> list[str]:
    """Give the fields of an expression with the same times. Warns if other crons read it otherwise."""
    text = expression.strip().upper()
    fields = NICKNAMES.get(text, text).split()
    if len(fields) not in (5, 6):
        return fields
    doubts = []
    # Only the day and the weekday take a question mark. So its place shows that the year comes last.
    if fields[5:] == ["*"] and "?" in (fields[2], fields[4]) and fields[3] != "?":
        from_zero = WEEKDAY_NUMBER.sub(lambda day: str(int(day[0]) - 1), fields[4])
        fields = [*fields[:4], from_zero]
        doubts.append("it has the form of AWS, with the year last and Sunday as 1")
    if len(fields) == 6 and fields[3] == "?" and WEEKDAY_NUMBER.search(fields[5]):
        doubts.append(
            "it has the form of Quartz, but Sunday is 0 here and not 1, so give the weekday by name"
        )
    # cronsim reads SUN as 0, also at the end of a range.
    fields[-1] = RANGE_TO_SUNDAY.sub(r"\1-7", fields[-1])
    fields = ["*" if field == "?" else field for field in fields]
    weekdays = ",".join(map(_ending_on_saturday, fields[-1].split(",")))
    if weekdays != fields[-1]:
        fields[-1] = weekdays
        doubts.append("some crons let this step of weekdays reach Sunday")
    for field, size in zip(fields, FIELD_SIZES[-len(fields) :], strict=True):
        if any(int(step) > size for step in re.findall(r"/(\d{1,9})", field)):
            doubts.append(f"the step of {field} is longer than its field, so only its start matches")
    if doubts:
        warning = "the cron expression %s is doubtful: %s. It runs as %s"
        _telemetry.logger().warning(
            warning, quoted(expression), "; ".join(doubts), quoted(" ".join(fields))
        )
    return fields


def _ending_on_saturday(term: str) -> str:
    """Give a term such as ``1/2`` an end, if it would reach 7, the second number of Sunday."""
    parts = re.fullmatch(rf"([1-6]|{'|'.join(WEEKDAYS[1:])})/([1-6])", term)
    if parts is None:
        return term
    start, step = parts.groups()
    day = WEEKDAYS.index(start) if start in WEEKDAYS else int(start)
    return term if (7 - day) % int(step) else f"{day}-6/{step}"
