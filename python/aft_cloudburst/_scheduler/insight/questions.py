"""Answers the commands ``calls`` and ``cancel``, on a thread of its own."""

import logging
import queue
import threading
from typing import Callable, Optional, Tuple

from ..._protocol import control
from ..rules import Question
from .table import CallTable

#: A command asks again, so further questions can be dropped.
_WAITING_MAX = 8
_log = logging.getLogger("aft_cloudburst")


class Questions:
    """Any thread may call `add`."""

    def __init__(self, table: CallTable, answer: Callable[[Question, bytes], None]) -> None:
        self._table = table
        self._answer = answer
        self._waiting: "queue.Queue[Tuple[bytes, Question, bytes]]" = queue.Queue(_WAITING_MAX)
        threading.Thread(target=self._run, name="aft questions", daemon=True).start()

    def add(self, kind: bytes, question: Question, subject: bytes) -> None:
        """Take a message of the kind `WANTS_CALLS` or `CANCEL`."""
        if not self._waiting.full():
            self._waiting.put((kind, question, subject))

    def _run(self) -> None:
        while True:
            kind, question, subject = self._waiting.get()
            try:
                self._answer(question, control.pack(self._look_up(kind, control.unpack(subject))))
            except Exception:
                _log.exception("cannot answer a question about the calls")

    def _look_up(self, kind: bytes, name: Optional[str]) -> object:
        if name is None:
            return self._table.overview()
        return self._table.cancel(name) if kind == control.CANCEL else self._table.find(name)
