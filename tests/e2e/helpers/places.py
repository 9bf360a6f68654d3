"""Temporary directories for the files of daemons."""

from __future__ import annotations

import contextlib
import errno
import tempfile
from collections.abc import Iterator
from pathlib import Path

from daemon import until


@contextlib.contextmanager
def temporary_place(prefix: str) -> Iterator[Path]:
    """A directory whose path is short enough for sockets."""
    directory = tempfile.TemporaryDirectory(prefix=prefix, dir="/tmp")

    def is_removed() -> bool:
        try:
            directory.cleanup()
        except OSError as error:
            if error.errno != errno.ENOTEMPTY:
                raise
            return False
        return True

    try:
        yield Path(directory.name)
    finally:
        # The child of `aft.start` outlives a killed parent for a moment, and writes files as it ends.
        until(is_removed)
