"""What the maker of an attempt decides for its whole life."""

from __future__ import annotations

import functools
from typing import NamedTuple

from aft._flows.attempts import hand_over
from aft._functions.typed import Returns
from aft.results import Serializer


class AttemptOptions(NamedTuple):
    """How an attempt ends, and what becomes of its function's value."""

    stores_result: bool = False
    """Whether a replay may ask for the function's value."""
    serializer: Serializer | None = None
    """How the commit stores that value."""
    returns: Returns | None = None
    """The type of that value."""
    is_retried: bool = False
    """Whether the function runs again if the sidecar objects to its failure or its abort."""
    stays: bool = False
    """Whether it is known that no other node continues the attempt."""
    turn_timeout_s: float = 0.0
    """How long nested calls wait for their turn, if that is longer than usual."""
    hands_on: bool = False
    """Whether another function goes on with the attempt after this block."""
    token_chars_max: int = hand_over.TOKEN_CHARS
    """The longest token for that function."""


# Most attempts share their options, so that a transaction does not pay for making them.

OF_BLOCK = AttemptOptions()
OF_LOCAL_BLOCK = AttemptOptions(stays=True)


@functools.lru_cache(16)
def of_step(token_chars_max: int) -> AttemptOptions:
    """Give the options of a block that hands its transaction on."""
    return AttemptOptions(hands_on=True, token_chars_max=token_chars_max)


@functools.lru_cache(256)
def of_run(stores_result: bool, serializer: Serializer | None = None) -> AttemptOptions:
    """Give the options of a function that is retried, and whose value has no declared type."""
    return AttemptOptions(stores_result, serializer, is_retried=True, stays=True)
