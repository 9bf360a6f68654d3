"""Describes the exception of a function in a ``Raised`` message."""

import importlib
import os
import traceback
from typing import Any

from .._code import source

_TEXT_CHARACTERS_MAX = 1000
_TRACEBACK_CHARACTERS_MAX = 4000
#: How a frame of this package begins, and one of the imports that it makes for a function.
_OWN_FRAMES = (
    f'File "{os.path.dirname(os.path.dirname(__file__))}{os.sep}',
    f'File "{os.path.dirname(importlib.__file__)}{os.sep}',
    'File "<frozen importlib.',
)


def describe(error: BaseException, raised: Any) -> None:
    """Fill in the message, whatever the exception's own methods do."""
    raised.text = _encodable(_text_of(error))[:_TEXT_CHARACTERS_MAX]
    raised.class_name = type(error).__name__[:_TEXT_CHARACTERS_MAX]
    # The end has the frames that are nearest to the cause.
    raised.traceback = _encodable(source.shorten(_traceback_of(error)))[-_TRACEBACK_CHARACTERS_MAX:]


def _text_of(error: BaseException) -> str:
    try:
        # The text of an exit is only its status, and many errors have none.
        text = str(error) if isinstance(error, Exception) else ""
        return (text or repr(error))[:_TEXT_CHARACTERS_MAX]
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
        # An exception group indents its frames with bars.
        if not part.lstrip(" |").startswith(_OWN_FRAMES)
    )


def _encodable(text: str) -> str:
    """Escape surrogates, which UTF-8 cannot encode."""
    return text.encode(errors="backslashreplace").decode()
