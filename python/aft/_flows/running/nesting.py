"""Finds the transaction in which a call is made, so that the call can join it.

A context variable holds the open *blocks*: the ``with`` blocks of transactions, and the functions that
``run`` calls. A thread has blocks of its own. An asyncio task inherits those of its creator.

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
import weakref
from collections.abc import Iterator
from contextvars import ContextVar
from types import FrameType
from typing import Any

from aft._flows.attempts.attempt import Attempt
from aft._flows.base.context import blocks as _blocks
from aft.errors import InvalidRequest

open_blocks = _blocks.get
"""Gives the blocks of this context. Without any, no call can join a transaction."""


class Block:
    """Code that runs in an attempt. The constructor opens the block."""

    __slots__ = ("_entry", "address", "attempt", "has_failed", "is_open")

    def __init__(self, attempt: Attempt, address: object, entry: EntryStack | None = None) -> None:
        self.attempt = attempt
        #: Names the sidecar. A client of another sidecar may use another store, so it never joins.
        self.address = address
        self.is_open = True
        self.has_failed = False
        # Weak: the frames can refer to a generator, which ends its block only when it is collected.
        self._entry = None if entry is None else weakref.ref(entry)
        blocks = _blocks.get()
        if not blocks:
            _blocks.set((self,))
            return
        earlier = [block for block in blocks if block.is_open]
        outer = [block for block in earlier if block.includes_caller()]
        # A suspended generator that is resumed in this block runs inside this block.
        _blocks.set((*outer, self, *(block for block in earlier if block not in outer)))

    def includes_caller(self) -> bool:
        """Whether the present call runs in this block, and not beside its suspended generator."""
        if self._entry is None:
            return True
        entry = self._entry()
        return entry is not None and entry.includes_caller()

    def concerns_caller(self) -> bool:
        """Whether the present call joins this block on its sidecar, or is refused because of it."""
        if not self.attempt.is_of_this_process:
            return False
        return self.has_failed or (self.is_open and self.attempt.is_running and self.includes_caller())

    def close(self, has_failed: bool) -> None:
        """End the block. Blocks may end in any order, and in another context."""
        self.is_open = False
        blocks = _blocks.get()
        # Otherwise the context that has opened the block keeps it, and must not be refused for ever.
        if self in blocks:
            self.has_failed = has_failed
            at = blocks.index(self)
            _blocks.set(blocks[:at] + blocks[at + 1 :])


def enclosing(address: object) -> Attempt | None:
    """Find the innermost attempt that runs in this context on a sidecar."""
    for block in reversed(_blocks.get()):
        attempt = block.attempt
        if block.address != address or not block.concerns_caller():
            continue
        if block.has_failed:
            # In a transaction of its own, a part of the failed transaction would take effect.
            raise InvalidRequest(
                "this task was started in a transaction that has failed since: wait for the task inside "
                "the transaction, or call with nested='separate'",
                attempt.id,
            )
        return attempt
    return None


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
    caller = frame
    while caller is not None:
        if caller.f_code.co_flags & _GENERATOR and not _lends_its_block(caller):
            frames = list(_stack(frame))
            return EntryStack(
                [*(one for one in frames[: frames.index(caller)] if _is_plain(one)), caller]
            )
        caller = caller.f_back
    return None


def _is_plain(frame: FrameType) -> bool:
    return not frame.f_code.co_flags & _GENERATOR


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
