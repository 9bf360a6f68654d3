"""The executor's lines on standard error.

They bypass the module ``logging``, which belongs to the functions: these may reconfigure it.
"""

import logging
import os
import time

from .._code.interruptions import suppress_own

_STANDARD_ERROR = 2


def prepare_for_functions() -> None:
    """Show what functions log, from the level and in the format of Cloudburst's own executor."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")


def say(line: str, details: str = "") -> None:
    """Write a line, and details indented below it, so that no text of a user passes for a line."""
    lines = [f"{time.strftime('%Y-%m-%d %H:%M:%S')} {line}"]
    lines += [f"    {detail}" for detail in details.splitlines()]
    # The terminal may have closed, or the disk may be full.
    with suppress_own(OSError):
        os.write(_STANDARD_ERROR, "".join(f"{_printable(text)}\n" for text in lines).encode())


def _printable(text: str) -> str:
    """Escape the characters that would break a line, or control a terminal."""
    return "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in text)
