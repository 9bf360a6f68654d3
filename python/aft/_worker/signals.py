"""Lets SIGTERM and Ctrl-C stop a worker. A process that a job forks gets the earlier handlers back."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterator
from typing import Any

_earlier: dict[int, Any] = {}
"""The handlers that a running worker has replaced."""

_forking = threading.local()


@contextlib.contextmanager
def calling(stop: Callable[[], None]) -> Iterator[None]:
    """Let the signals call a function while the block runs, if this is the main thread."""

    def handle(number: int, _: object) -> None:
        stop()
        # Only Ctrl-C gets harder: a supervisor and a wrapper may both send SIGTERM.
        if number == signal.SIGINT:
            signal.signal(number, signal.default_int_handler)

    with contextlib.ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            stack.callback(_restore)
            for number in (signal.SIGTERM, signal.SIGINT):
                _earlier[number] = signal.signal(number, handle)
        yield


def _restore() -> None:
    while _earlier:
        number, handler = _earlier.popitem()
        signal.signal(number, signal.SIG_DFL if handler is None else handler)


def _block() -> None:
    """Keep a signal pending that reaches the new process before it has its handlers."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, list(_earlier)) if _earlier else None


def _unblock() -> None:
    if (mask := vars(_forking).pop("mask", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _begin_child() -> None:
    _restore()
    _unblock()


os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_begin_child)
