"""The error of a call, as its scheduler keeps it for the command ``calls``."""

from types import TracebackType
from typing import NamedTuple, Optional

from .log_lines import traceback_of
from .versions import for_users

#: A scheduler keeps thousands of errors.
_TEXT_CHARACTERS_MAX, _TRACEBACK_CHARACTERS_MAX = 1000, 4000
#: The caller of a cancelled call gets this text.
CANCELLED = "the call was cancelled"


class Raised(NamedTuple):
    """The exception of a function. All fields are empty if a call has failed for another reason."""

    function: str = ""
    class_name: str = ""
    traceback: str = ""

    @staticmethod
    def of(function: str, error: BaseException) -> "Raised":
        """Describe an exception. The end of a traceback says the most."""
        kind = type(error)
        lines = traceback_of(kind, error, _from_first_frame_of_user(error.__traceback__)).split("\n")
        text = "\n".join(line[:_TEXT_CHARACTERS_MAX] for line in lines)
        return Raised(for_users(function), kind.__name__, text[-_TRACEBACK_CHARACTERS_MAX:])


class CallError(NamedTuple):
    """What the caller has got, and the exception behind it."""

    text: str
    raised: Raised = Raised()

    @staticmethod
    def of(text: str, is_in_doubt: bool, raised: Raised = Raised()) -> "CallError":  # noqa: B008
        """Keep the beginning of an error's text."""
        return CallError(for_caller(text[:_TEXT_CHARACTERS_MAX], is_in_doubt), raised)


def for_caller(text: str, is_in_doubt: bool) -> str:
    """Complete the text of an error. Programs match these words."""
    return for_users(text) + ("; the call may have taken effect" if is_in_doubt else "")


def _from_first_frame_of_user(frames: Optional[TracebackType]) -> Optional[TracebackType]:
    """Leave out the frames by which the executor has called the function, unless there are no others."""
    first = frames
    while first is not None and _is_of_executor(first):
        first = first.tb_next
    return first or frames


def _is_of_executor(frames: TracebackType) -> bool:
    module = str(frames.tb_frame.f_globals.get("__name__"))
    return module.startswith(("aft_cloudburst.", "cloudburst.server."))
