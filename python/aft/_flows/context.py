"""The open blocks of the present context. `nesting` opens and closes them."""

from __future__ import annotations

from collections.abc import Iterable
from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from aft._flows.nesting import Block

blocks: ContextVar[tuple[Block, ...]] = ContextVar("aft_blocks", default=())


def note_writes(session: object, keys: Iterable[str]) -> None:
    """Tell a client's later steps the keys of its commit. They may prefer older versions."""
    for block in blocks.get():
        attempt = block.attempt
        if attempt.earlier and attempt.is_running and attempt.settings.session is session:
            attempt.keys_beside = attempt.keys_beside or set()
            attempt.keys_beside.update(keys)
