"""The open blocks of the present context. `nesting` opens and closes them."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from aft._flows.running.nesting import Block

blocks: ContextVar[tuple[Block, ...]] = ContextVar("aft_blocks", default=())
