"""Keeps what works in one process only, such as connections, locks and threads.

Some servers, such as uWSGI, fork without Python's fork hooks. So each use compares the process id. The
hook only releases the parent's connections earlier.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Callable
from typing import Any, Generic, TypeVar

T = TypeVar("T")

_all: weakref.WeakSet[PerProcess[Any]] = weakref.WeakSet()

_inherited: dict[int, object] = {}


def keep_inherited(value: object) -> None:
    """Keep an object of a parent process for ever: its destructor could end the parent's work."""
    _inherited[id(value)] = value


class PerProcess(Generic[T]):
    """A value that each process makes for itself, at its first use."""

    def __init__(self, make: Callable[[], T], release: Callable[[T], object] | None = None) -> None:
        """``release`` runs in a forked process, and closes its copies of the parent's connections."""
        self._make = make
        self._release = release
        self._by_pid: dict[int, T] = {}
        _all.add(self)

    def get(self) -> T:
        """Give the value of this process."""
        pid = os.getpid()
        value = self._by_pid.get(pid)
        if value is None:
            self._leave_inherited()
            # No lock: a thread of the parent could have held it. If threads race, all get one value.
            value = self._by_pid.setdefault(pid, self._make())
        return value

    def existing(self) -> T | None:
        """Give the value of this process; ``None`` if this process has made none."""
        self._leave_inherited()
        return self._by_pid.get(os.getpid())

    def _leave_inherited(self) -> None:
        for pid in list(self._by_pid):
            if pid != os.getpid() and (value := self._by_pid.pop(pid, None)) is not None:
                keep_inherited(value)
                if self._release is not None:
                    self._release(value)


def _leave_all_inherited() -> None:
    for one in list(_all):
        one._leave_inherited()


os.register_at_fork(after_in_child=_leave_all_inherited)
