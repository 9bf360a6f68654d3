"""Why a task must stop, whatever its function makes of the exception."""

import enum
import mmap
from typing import NamedTuple, Optional

_NOTE_BYTES = 64 << 10


class Reason(enum.IntEnum):
    """Decides what the report says."""

    #: The sidecar no longer wants the task.
    ENDED = 1
    REFUSED = 2
    #: The function of a batch has used the store.
    NEEDS_STORE = 3
    #: The function polls a future, and should wait for it as for a reference.
    MISSING = 4


class Stop(NamedTuple):
    """The first reason why a task cannot go on."""

    reason: Reason
    #: The cause in words, or the missing key.
    text: str


class TaskEnded(BaseException):
    """Stops a function. ``except Exception`` lets this pass."""


class CallEnded(Exception):
    """Stops a function's thread or child. A pool loses its work if it gets no ordinary exception."""


class ChildNote:
    """Memory in which the children of a function tell it that the task must stop."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, _NOTE_BYTES)

    def write(self, stop: Stop) -> None:
        """Leave a note, unless there is one."""
        if not self._memory[0]:
            text = stop.text.encode()[: _NOTE_BYTES - 1]
            self._memory[1 : 1 + len(text)] = text
            self._memory[0] = stop.reason

    def read(self) -> Optional[Stop]:
        """Give the note, if there is one."""
        if not self._memory[0]:
            return None
        return Stop(Reason(self._memory[0]), self._memory[1:].rstrip(b"\0").decode(errors="ignore"))
