"""Finds the transaction in which a call is made, so that the call can join it.

A context variable holds the open *blocks*: the ``with`` blocks of transactions, and the functions that
``run`` calls. A thread has blocks of its own. An asyncio task inherits those of its creator.
A block in a generator counts only for calls inside that generator: see `aft._call_stacks`.
"""

from __future__ import annotations

import weakref
from contextvars import ContextVar
from typing import TYPE_CHECKING, Literal, TypeAlias

from aft.errors import InvalidRequest, quoted

if TYPE_CHECKING:
    from aft._attempt import Attempt
    from aft._call_stacks import EntryStack

__all__ = ["Nested"]

Nested: TypeAlias = Literal["join", "refuse", "separate"]
"""What a call does inside a running transaction: it becomes a part of that transaction, raises
``InvalidRequest``, or runs in a transaction of its own."""

_blocks: ContextVar[tuple[Block, ...]] = ContextVar("aft_blocks", default=())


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
        earlier = [block for block in _blocks.get() if block.is_open]
        outer = [block for block in earlier if block.includes_caller()]
        # A suspended generator that is resumed in this block runs inside this block.
        _blocks.set((*outer, self, *(block for block in earlier if block not in outer)))

    def includes_caller(self) -> bool:
        """Whether the present call runs in this block, and not beside its suspended generator."""
        if self._entry is None:
            return True
        entry = self._entry()
        return entry is not None and entry.includes_caller()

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
        if block.address != address or not attempt.attempt_id.is_of_this_process:
            continue
        if block.has_failed:
            # In a transaction of its own, a part of the failed transaction would take effect.
            raise InvalidRequest(
                "this task was started in a transaction that has failed since: wait for the task inside "
                "the transaction, or call with nested='separate'",
                attempt.id,
            )
        if block.is_open and attempt.is_running and block.includes_caller():
            return attempt
    return None


def checked_nested(nested: Nested) -> Nested:
    """Return the option ``nested``, or raise if it has no meaning."""
    if nested not in ("join", "refuse", "separate"):
        raise InvalidRequest(f"nested is {quoted(nested)}, and must be 'join', 'refuse' or 'separate'")
    return nested
