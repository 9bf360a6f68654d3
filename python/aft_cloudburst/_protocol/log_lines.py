"""Keeps the text of users, such as keys and errors, on its line of the adapter's log."""

import logging
import re
import traceback
from typing import Any, List

from .versions import for_users

#: The parts of a traceback that Python itself has written. An exception group indents them.
_LAYOUT = re.compile(
    r'[ |+]*(File "|Traceback \(|Exception Group Traceback \(|\[Previous line |[-+]+ (\d+|\.\.\.) -+$'
    r"|-+$|\n[ |]*(During handling of|The above exception))"
)


def install() -> None:
    """Escape each message of the adapter's logger."""
    logging.getLogger("aft_cloudburst").addFilter(_Escaping())


class _Escaping(logging.Filter):
    def filter(self, record: logging.LogRecord) -> bool:
        try:
            message = record.getMessage()
        except Exception:
            # The ``repr`` of an error may be a user's code.
            message = str(record.msg)
        record.msg = _encodable(printable(for_users(message)))
        record.args = ()
        if record.exc_info:
            record.exc_text = _encodable(traceback_of(*record.exc_info))
        return True


def traceback_of(kind: Any, error: Any, frames: Any) -> str:
    """Format a traceback in which the text of each error takes one line."""
    try:
        parts = traceback.format_exception(kind, error, frames)
    except Exception:
        # An example is a ``SyntaxError`` whose fields have other types than Python expects.
        parts = [*traceback.format_tb(frames), kind.__name__]
    lines: List[str] = []
    follows_text = False
    for part in (part[:-1] if part.endswith("\n") else part for part in parts):
        is_text = not _LAYOUT.match(part)
        if not is_text:
            lines += part.split("\n")
        elif follows_text:
            # Python makes a part of each line of a note.
            lines[-1] += "\n" + part
        else:
            lines.append(part)
        follows_text = is_text
    return "\n".join(map(printable, lines))


def printable(text: str) -> str:
    """Escape the characters that would break a line, or control a terminal."""
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else ascii(one)[1:-1] for one in text)


def _encodable(text: str) -> str:
    """Escape what a log file cannot encode, because ``logging`` would drop the whole line."""
    for handler in logging.getLogger().handlers:
        encoding = getattr(getattr(handler, "stream", None), "encoding", None)
        if isinstance(encoding, str):
            text = text.encode(encoding, "backslashreplace").decode(encoding)
    return text
