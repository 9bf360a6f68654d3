"""Tells a forked process from its parent, and keeps values that each process needs for itself.

Some servers, such as uWSGI, fork without Python's fork hooks. So each use of a connection compares the
process id. The hook only releases the parent's connections earlier.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import sys
import weakref
from collections.abc import Callable
from typing import Any, Generic, TypeVar

T = TypeVar("T")

_MADV_WIPEONFORK = 18
"""Linux gives a forked process zeros in place of memory with this advice. Python lacks the constant."""

_all: weakref.WeakSet[PerProcess[Any]] = weakref.WeakSet()
_inherited: dict[int, object] = {}


class _AskedEachTime:
    """Takes the place of the noted process id on a system that cannot wipe memory at a fork."""

    def __getitem__(self, _: int) -> int:
        return os.getpid()


def _memory_for_pid() -> Any:
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            page = mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE)
            page.madvise(_MADV_WIPEONFORK)
            try:
                # An emulator that accepts any advice follows none.
                page.madvise(-1)
            except OSError:
                return memoryview(page).cast("i")
    return _AskedEachTime()


NOTED_PID = _memory_for_pid()
"""``NOTED_PID[0]`` is the process id, without a system call. It is 0 until `pid` was called."""


def pid() -> int:
    """Give the id of this process."""
    found: int = NOTED_PID[0]
    if not found:
        found = NOTED_PID[0] = os.getpid()
    return found


def _keep_inherited(value: object) -> None:
    """Keep an object of a parent process for ever: its destructor could end the parent's work."""
    _inherited[id(value)] = value


class PerProcess(Generic[T]):
    """A value that each process makes for itself, at its first use."""

    def __init__(self, make: Callable[[], T], release: Callable[[T], object] | None = None) -> None:
        """``release`` runs in a forked process, and closes its copies of the parent's connections."""
        self._make = make
        self._release = release
        self.by_pid: dict[int, T] = {}
        _all.add(self)

    def get(self) -> T:
        """Give the value of this process."""
        own = pid()
        value = self.by_pid.get(own)
        if value is None:
            self._leave_inherited()
            # No lock: a thread of the parent could have held it. If threads race, all get one value.
            value = self.by_pid.setdefault(own, self._make())
        return value

    def existing(self) -> T | None:
        """Give the value of this process; ``None`` if this process has made none."""
        self._leave_inherited()
        return self.by_pid.get(pid())

    def _leave_inherited(self) -> None:
        for other in list(self.by_pid):
            if other != pid() and (value := self.by_pid.pop(other, None)) is not None:
                _keep_inherited(value)
                if self._release is not None:
                    self._release(value)


def _leave_all_inherited() -> None:
    for one in list(_all):
        one._leave_inherited()


os.register_at_fork(after_in_child=_leave_all_inherited)
