"""Finds out whether a call runs inside the generator that has opened a ``with`` block.

A generator shares the context variables of its caller. So a block that is open at a ``yield`` stays in
the caller's context, although the caller does not run in the block. Only the call stacks tell the two
apart.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import inspect
import opcode
import sys
import threading
import time
from collections.abc import Iterator
from contextvars import ContextVar
from types import FrameType
from typing import Any

_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_ENTER_METHODS = ("__enter__", "__aenter__")
_FIXTURE_RUNNERS = ("_pytest.", "pytest_asyncio.", "anyio.pytest_plugin")
_FRAME_AND_AWAITED = (("cr_frame", "cr_await"), ("ag_frame", "ag_await"), ("gi_frame", "gi_yieldfrom"))

_mark: ContextVar[object] = ContextVar("aft_mark")
"""Tells the context of a thread from all other contexts."""


class EntryStack:
    """The frames that entered a block, from the innermost up to the first generator."""

    def __init__(self, frames: list[FrameType]) -> None:
        self._frames = frames
        self._thread = threading.get_ident()
        self._loop = _running_loop()

    def generator(self) -> FrameType | None:
        """Give the generator that holds the block; ``None`` if a function holds the block."""
        # A function that has returned, such as `ExitStack.enter_context`, left the block to its caller.
        alive = (frame for frame in self._frames if not _instruction(frame).startswith("RETURN_"))
        return self._frames[-1] if next(alive, None) is self._frames[-1] else None

    def includes_caller(self) -> bool:
        """Whether the present call runs inside the block."""
        generator = self.generator()
        if generator is None or generator in _stack(sys._getframe()):
            return True
        return self._loop is not None and generator in _waiting(self._task_of_caller())

    def _task_of_caller(self) -> Any:
        """Find the current task, or the task that has started this thread with ``asyncio.to_thread``."""
        asyncio: Any = sys.modules["asyncio"]
        if _running_loop() is not None:
            return asyncio.current_task()
        mark = object()
        _mark.set(mark)

        def is_starter(frame: FrameType | None) -> bool:
            if frame is None or frame.f_code is not asyncio.to_thread.__code__:
                return False
            return frame.f_locals.get("ctx", {}).get(_mark) is mark

        # The thread can begin before its task is suspended, and a running task shows no frames.
        while any(map(is_starter, _stack(sys._current_frames().get(self._thread)))):
            time.sleep(0)
        tasks = asyncio.all_tasks(self._loop)
        return next((task for task in tasks if any(map(is_starter, _awaiting(task.get_coro())))), None)


def entry_stack(frame: FrameType | None) -> EntryStack | None:
    """Note who enters a block in ``frame``; ``None`` if no generator can suspend the block."""
    frames = []
    while frame is not None:
        if not frame.f_code.co_flags & _GENERATOR:
            frames.append(frame)
        elif not _lends_its_block(frame):
            return EntryStack([*frames, frame])
        frame = frame.f_back
    return None


def _lends_its_block(generator: FrameType) -> bool:
    """Whether a generator yields to code that runs in its block: a context manager or a fixture."""
    caller = generator.f_back
    if caller is None:
        return False
    if caller.f_code.co_flags & inspect.CO_GENERATOR and _instruction(caller) in ("SEND", "YIELD_FROM"):
        return _lends_its_block(caller)
    is_fixture = str(caller.f_globals.get("__name__")).startswith(_FIXTURE_RUNNERS)
    return is_fixture or caller.f_code.co_name in _ENTER_METHODS


def _instruction(frame: FrameType) -> str:
    """Name the last instruction that a frame has begun."""
    code, at = frame.f_code.co_code, frame.f_lasti
    while at > 0 and opcode.opname[code[at]] == "CACHE":
        at -= 2
    return opcode.opname[code[at]]


def _stack(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _running_loop() -> object:
    # Programs without coroutines do not pay for the import of asyncio.
    asyncio: Any = sys.modules.get("asyncio")
    try:
        return asyncio.get_running_loop()
    except (AttributeError, RuntimeError):
        return None


def _waiting(task: Any) -> Iterator[FrameType]:
    """List the frames of a task, and of all tasks that wait for it, as through ``asyncio.gather``."""
    asyncio: Any = sys.modules["asyncio"]
    futures = [task]
    # The list grows while the loop runs.
    for future in futures:
        if isinstance(future, asyncio.Task):
            yield from _awaiting(future.get_coro())
        for callback, _ in getattr(future, "_callbacks", None) or ():
            woken = filter(asyncio.isfuture, _woken_by(callback))
            futures.extend(one for one in woken if one not in futures)


def _woken_by(callback: Any) -> Iterator[object]:
    """List what the done-callback of a future may wake. asyncio records this only from 3.14 on."""
    if isinstance(callback, functools.partial):
        yield from callback.args
    owner = getattr(callback, "__self__", None)
    # A task that awaits the future itself, or a `TaskGroup` at the end of its block.
    yield getattr(owner, "_on_completed_fut", owner)
    for cell in getattr(callback, "__closure__", None) or ():
        with contextlib.suppress(ValueError):
            yield cell.cell_contents


def _awaiting(awaited: Any) -> Iterator[FrameType]:
    """List the frames of a suspended coroutine, and of all that it awaits."""
    while awaited is not None:
        for frame_name, awaited_name in _FRAME_AND_AWAITED:
            if hasattr(awaited, frame_name):
                yield getattr(awaited, frame_name)
                awaited = getattr(awaited, awaited_name)
                break
        else:
            # The awaitable of `__anext__` has no attribute for its generator.
            awaited = next(filter(inspect.isasyncgen, gc.get_referents(awaited)), None)
