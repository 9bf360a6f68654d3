"""Ends the wait of another thread."""

import contextlib
import os


class Wakeup:
    """A pipe by which any thread ends the wait of another one."""

    def __init__(self) -> None:
        self.fd, self._end = os.pipe()
        os.set_blocking(self._end, False)

    def set(self) -> None:
        # A full pipe wakes the thread, too.
        with contextlib.suppress(BlockingIOError):
            os.write(self._end, b".")

    def clear(self) -> None:
        """Empty the pipe, after a poll has found it readable."""
        os.read(self.fd, 4096)
