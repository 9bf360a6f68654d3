"""Writes the log lines of an executor's main loop without a ``LogRecord``.

Cloudburst logs each schedule and each trigger, and the call waits for both lines.
"""

import logging
import time
from typing import Any, Optional

_FORMAT = "%(asctime)s %(message)s"


class LoopLog:
    """Stands in for the module ``logging``. The lines stay the same."""

    def __init__(self) -> None:
        self._handler: Optional[logging.FileHandler] = None
        self._formatter: Optional[logging.Formatter] = None
        self._second = 0
        self._time_text = ""

    def __getattr__(self, name: str) -> Any:
        return getattr(logging, name)

    def basicConfig(self, **options: Any) -> None:  # noqa: N802
        """Take note of the handler, if Cloudburst has made it."""
        is_first = not logging.root.handlers
        logging.basicConfig(**options)
        handler = logging.root.handlers[0]
        if is_first and options.get("format") == _FORMAT and isinstance(handler, logging.FileHandler):
            self._handler = handler
            self._formatter = handler.formatter

    def info(self, message: object, *arguments: object) -> None:
        """Write a line. Each other set-up, and each failure, is left to ``logging``."""
        if arguments or not self._write(message):
            logging.info(message, *arguments)

    def _write(self, message: object) -> bool:
        handler = self._handler
        if handler is None or handler.stream is None or not self._is_unchanged(handler):
            return False
        now = time.time()
        if int(now) != self._second:
            self._second = int(now)
            self._time_text = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(now))
        handler.acquire()
        try:
            handler.stream.write(f"{self._time_text},{int(now % 1 * 1000):03d} {message}\n")
            handler.stream.flush()
        except (OSError, ValueError):
            return False
        finally:
            handler.release()
        return True

    def _is_unchanged(self, handler: logging.Handler) -> bool:
        root = logging.root
        is_filtered = (
            root.filters or handler.filters or handler.level or not root.isEnabledFor(logging.INFO)
        )
        return root.handlers == [handler] and handler.formatter is self._formatter and not is_filtered
