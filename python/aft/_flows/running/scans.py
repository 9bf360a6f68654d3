"""Lists keys, page by page."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any

from aft._flows.attempts import operations
from aft._flows.attempts.attempt import Attempt
from aft._flows.attempts.key_uses import is_in_range
from aft._flows.attempts.precedence import Use
from aft._flows.base.settings import Settings, checked_fresh
from aft._flows.requests import autocommit
from aft._protocol.arguments import checked_key, checked_prefix
from aft._protocol.flow import Flow, Request
from aft._protocol.sidecar import Sidecar
from aft._wire import v1_pb2 as v1
from aft.codecs import BYTES, Codec, decoded
from aft.errors import InvalidRequest, WrongType, quoted

if TYPE_CHECKING:
    pass


PAGE_KEYS = 1000
"""The most keys that one request lists."""


LIMIT_MAX = 1_000_000
"""The greatest limit of a scan. Without a limit, a scan lists all keys."""


class Scanner:
    """The position of a scan, with the options that the user chose."""

    def __init__(
        self,
        prefix: str,
        start_after: str | None,
        limit: int | None,
        values: bool,
        codec: Codec[Any],
        fresh: bool | None,
        end_before: str | None = None,
        reverse: bool = False,
    ) -> None:
        self._scan = v1.Scan(prefix=checked_prefix(prefix), values=bool(values))
        self._scan.start_after = _checked_bound(start_after, "start_after", prefix)
        self._scan.end_before = _checked_bound(end_before, "end_before", prefix)
        if not isinstance(reverse, bool):
            raise WrongType(f"reverse must be True or False, not {quoted(reverse)}")
        self._scan.reverse = reverse
        self._left = None if limit is None else _checked_limit(limit)
        self._codec = codec
        self._fresh = None if fresh is None else checked_fresh(fresh)
        self.is_done = False

    def next_page(self, settings: Settings, source: Attempt | Sidecar) -> Flow[list[Any]]:
        """List the next keys, or pairs of keys and values. A page may be empty."""
        self._scan.limit = 0 if self._left is None or self._left >= PAGE_KEYS else self._left
        step = v1.Step(scan=self._scan)
        if isinstance(source, Sidecar):
            fields = Request(steps=[step]).SerializeToString()
            page = (yield from autocommit.read(settings, source, fields, self._fresh)).results[0]
        else:
            self._note_listing(source)
            page = yield from operations.read_step(source, step, bool(self._fresh))
            # The page may show what another call has written meanwhile.
            self._note_listing(source)
        if self._scan.reverse:
            self._scan.end_before = page.next
        else:
            self._scan.start_after = page.next
        if self._left is not None:
            self._left -= len(page.entries)
        self.is_done = not page.next or self._left == 0
        if not self._scan.values:
            return [entry.key for entry in page.entries]
        if self._codec is BYTES:
            return [(entry.key, entry.value) for entry in page.entries]
        return [(entry.key, decoded(self._codec, entry.key, entry.value)) for entry in page.entries]

    def _note_listing(self, attempt: Attempt) -> None:
        """Note that a nested call reads the rest of the range."""
        calls = attempt.nested
        if calls is None:
            return
        prefix, after, before = self._scan.prefix, self._scan.start_after, self._scan.end_before
        if calls.uses is not None:
            calls.uses.scanned.add((prefix, after, before))
        has_key = functools.partial(is_in_range, prefix, after, before)
        attempt.note_nested(calls.turns.note_listing(has_key), Use.READ)


def _checked_bound(bound: str | None, name: str, prefix: str) -> str:
    if bound is None:
        return ""
    try:
        checked_key(bound)
    except InvalidRequest as error:
        raise type(error)(f"{name} must be a key: {error.message}") from None
    if not bound.startswith(prefix):
        raise InvalidRequest(
            f"{name} is {quoted(bound)}, and must be a key with the prefix {quoted(prefix)}"
        )
    return bound


def _checked_limit(limit: int) -> int:
    if isinstance(limit, bool) or not isinstance(limit, int):
        raise WrongType(f"limit must be an int, not {type(limit).__name__}")
    if not 1 <= limit <= LIMIT_MAX:
        raise InvalidRequest(f"limit is {limit}, and must be from 1 to {LIMIT_MAX}; None lists all keys")
    return limit
