"""Stops one run of a function at its call of `prelude.trap`, so that a fault hits it for certain."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple


class Caught(NamedTuple):
    """Where the function waits."""

    node: str
    pid: int


class Trap:
    """It is set from its creation until a run arrives, which then waits for the end of the block."""

    def __init__(self, folder: Path, name: str, wait_for) -> None:
        self._armed = folder / name
        self._wait_for = wait_for
        self._armed.touch()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._armed.unlink(missing_ok=True)
        for file in self._sprung():
            file.unlink()

    def wait(self) -> Caught:
        [file] = self._wait_for(self._sprung, f"a run in the trap {self._armed.name}")
        _, node, pid = file.name.split()
        return Caught(node, int(pid))

    def _sprung(self) -> list[Path]:
        return list(self._armed.parent.glob(f"{self._armed.name} *"))
