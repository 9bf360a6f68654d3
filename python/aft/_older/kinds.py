"""The kinds of single step. Transports need only these, so most programs never import the steps."""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING, TypeVar

from aft._protocol.sidecar import Sidecar

if TYPE_CHECKING:
    from aft._older.steps import SingleStep

R = TypeVar("R")


class Kind(enum.Enum):
    """The kinds of request."""

    START = "start"
    GET = "get"
    PUT = "put"
    CONTINUE = "continue"
    COMMIT = "commit"
    ABORT = "abort"
    SCAN = "scan"

    @property
    def code(self) -> int:
        """The number of this kind on the socket ``call``."""
        return _CODES[self]


_CODES = {kind: code for code, kind in enumerate(Kind, 1)}


ORIGINAL_KINDS: tuple[Kind, ...] = tuple(kind for kind in Kind if kind is not Kind.SCAN)
"""The kinds of request that the original AFT knows. Each has a ZeroMQ socket with the kind's name."""


class Stepwise(Sidecar):
    """A way to a sidecar that can take single steps."""

    def ask(self, request: SingleStep[R], within_s: float) -> R:
        """Send a step and wait for the answer. Raises ``SidecarUnavailable`` if none comes."""
        raise NotImplementedError
