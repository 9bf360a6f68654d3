"""Joins the tokens of branches in steps that do nothing else."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from aft._flows.base.retries import needs_serial_run
from aft._flows.base.steps import UNNAMED
from aft.client import Client
from aft.dag._branches import Call
from aft.dag._tasks import in_trace
from aft.errors import AftError
from aft.tokens import Token

JOINED_MAX = 16
"""The most tokens that a function gets. The plan merges more, so that events stay small."""

MERGED_BYTES_MAX = 1 << 20
"""The plan merges tokens of about this total size in one request."""


class Joins:
    """The joins of one attempt."""

    def __init__(self, client: Client[Any], first: Token) -> None:
        self._client = client
        self._first = first
        #: The last tokens that were merged, and the result. Parallel calls often have the same parents.
        self._merged: tuple[tuple[Token, ...], tuple[Token, ...]] = ((), ())
        self._empty_branch: Token | None = None

    def few_tokens_of(self, calls: list[Call]) -> tuple[Token, ...]:
        """Give tokens that together contain the work of the calls."""
        # A call that has run serially contains all earlier calls.
        last_serial = max((one.number for one in calls if one.is_serial), default=0)
        given = tokens_of(one for one in calls if one.number >= last_serial)
        if len(given) > JOINED_MAX and given != self._merged[0]:
            self._merged = given, self._merge(given)
        return self._merged[1] if given == self._merged[0] else given

    def check(self, calls: list[Call]) -> None:
        """Raise the sidecar's conflict if the calls have to run serially."""
        try:
            tokens = self.few_tokens_of(calls)
            if len(tokens) == 1:
                # Before the commit, the sidecar looks for overlaps only where branches meet.
                self._empty_branch = self._empty_branch or self._join((self._first,))
                tokens = (*tokens, self._empty_branch)
            self._join(tokens)
        except AftError as error:
            # The next call or the commit meets any other failure again, and knows how to retry it.
            if needs_serial_run(error):
                raise

    def _merge(self, tokens: tuple[Token, ...]) -> tuple[Token, ...]:
        while len(tokens) > JOINED_MAX:
            width = max(MERGED_BYTES_MAX // max(sum(map(len, one.sealed)) for one in tokens), 2)
            tokens = tuple(self._join(tokens[at : at + width]) for at in range(0, len(tokens), width))
        return tokens

    def _join(self, tokens: tuple[Token, ...]) -> Token:
        with self._client._step(UNNAMED, tokens) as txn:
            pass
        return in_trace(txn.token, tokens[0].traceparent)


def tokens_of(calls: Iterable[Call]) -> tuple[Token, ...]:
    """Give the distinct tokens of the calls that have ended."""
    return tuple(dict.fromkeys(one.token for one in calls if one.token is not None))
