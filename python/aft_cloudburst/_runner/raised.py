"""Describes the exception of a function in a ``Raised`` message."""

import os
import traceback
from typing import Any

_TEXT_CHARACTERS_MAX = 1000
_TRACEBACK_CHARACTERS_MAX = 4000
#: A traceback has this in each frame of the executor.
_OWN_FRAME = f'  File "{os.path.dirname(__file__)}{os.sep}'


def describe(error: BaseException, raised: Any) -> None:
    """Fill in the message, whatever the exception's own methods do."""
    raised.text = _encodable(_text_of(error))[:_TEXT_CHARACTERS_MAX]
    raised.class_name = type(error).__name__[:_TEXT_CHARACTERS_MAX]
    # The end has the frames that are nearest to the cause.
    raised.traceback = _encodable(_traceback_of(error))[-_TRACEBACK_CHARACTERS_MAX:]


def _text_of(error: BaseException) -> str:
    try:
        return str(error)[:_TEXT_CHARACTERS_MAX]
    except (Exception, SystemExit):
        return f"<a {type(error).__name__} without a text>"


def _traceback_of(error: BaseException) -> str:
    try:
        parts = traceback.format_exception(type(error), error, error.__traceback__)
    except (Exception, SystemExit):
        # An example is a ``SyntaxError`` whose fields have other types than Python expects.
        parts = traceback.format_tb(error.__traceback__)
    # A long text must not displace the frames.
    return "".join(
        part[:_TEXT_CHARACTERS_MAX].rstrip("\n") + "\n"
        for part in parts
        if _OWN_FRAME not in part.partition("\n")[0]
    )


def _encodable(text: str) -> str:
    """Escape surrogates, which UTF-8 cannot encode."""
    return text.encode(errors="backslashreplace").decode()
