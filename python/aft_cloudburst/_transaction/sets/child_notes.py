"""What a function and its forked children tell each other about sets. They share no memory."""

import json
import os
import tempfile
import weakref
from typing import Iterable, List, Optional, Tuple

_MEMORY = "/dev/shm"
#: The key of a set; the digests of the new members of a put, or ``None`` for a get; and whether the
#: store has confirmed that these members were new.
Note = Tuple[str, Optional[List[int]], bool]


class ChildNotes:
    """A file without a name, to which each process appends whole lines."""

    def __init__(self) -> None:
        # A container may have a read-only file system, but `multiprocessing` needs this folder, too.
        folder = _MEMORY if os.access(_MEMORY, os.W_OK) else None
        with tempfile.NamedTemporaryFile(dir=folder) as named:
            self._file = os.open(named.name, os.O_RDWR | os.O_APPEND)
        weakref.finalize(self, os.close, self._file)
        self._taken_bytes = 0

    def add(self, key: str, digests: Optional[Iterable[int]] = None, are_won: bool = False) -> None:
        """Note a get, a put, or the merge of a put."""
        line = json.dumps([key, None if digests is None else list(digests), are_won])
        os.write(self._file, f"{line}\n".encode())

    def take(self) -> List[Note]:
        """List the notes since this process has last asked."""
        new = os.pread(self._file, os.fstat(self._file).st_size - self._taken_bytes, self._taken_bytes)
        whole = new[: new.rfind(b"\n") + 1]
        self._taken_bytes += len(whole)
        return [(key, digests, are_won) for key, digests, are_won in map(json.loads, whole.splitlines())]
