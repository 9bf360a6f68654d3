"""Reads a cron expression as TypeScript's worker does, and refuses those that crons disagree on."""

from __future__ import annotations

import re

from aft.errors import InvalidRequest, quoted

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
    """Give the fields of an expression with the same times. Raises if crons read it in several ways."""
    text = expression.strip().upper()
    fields = NICKNAMES.get(text, text).split()
    if len(fields) not in (5, 6):
        return fields
    if why := _ambiguity_of(fields):
        raise InvalidRequest(f"the cron expression {quoted(expression)} is ambiguous: {why}")
    # cronsim reads SUN as 0, also at the end of a range.
    fields[-1] = RANGE_TO_SUNDAY.sub(r"\1-7", fields[-1])
    return ["*" if field == "?" else field for field in fields]


def _ambiguity_of(fields: list[str]) -> str | None:
    # Only the day and the weekday take a question mark. So its place shows that the year comes last.
    if len(fields) == 6 and "?" in (fields[2], fields[4]) and fields[3] != "?":
        advice = "leave out the year, and give the weekday by name"
        return f"it has the form of AWS, with the year last and Sunday as 1; {advice}"
    if len(fields) == 6 and fields[3] == "?" and WEEKDAY_NUMBER.search(fields[5]):
        return "it has the form of Quartz, where Sunday is 1 and not 0; give the weekday by name"
    for term in filter(_reaches_sunday, fields[-1].split(",")):
        return f"some crons let the step {term} reach Sunday; list the weekdays instead"
    for field, size in zip(fields, FIELD_SIZES[-len(fields) :], strict=True):
        if any(int(step) > size for step in re.findall(r"/(\d{1,9})", field)):
            why = f"the step of {field} is longer than its field, so only its start would match"
            return f"{why}; use a step in the next larger field, or list the times"
    return None


def _reaches_sunday(term: str) -> bool:
    """Whether a term such as ``1/2`` reaches 7, the second number of Sunday."""
    parts = re.fullmatch(rf"([1-6]|{'|'.join(WEEKDAYS[1:])})/([1-6])", term)
    if parts is None:
        return False
    start, step = parts.groups()
    day = WEEKDAYS.index(start) if start in WEEKDAYS else int(start)
    return (7 - day) % int(step) == 0
