"""Lists keys, page by page."""

from __future__ import annotations

from typing import Any

from aft._attempt_id import transaction_id_of
from aft._effects import Flow, ask
from aft._error_codes import exception_for
from aft._flows import Settings
from aft._key_values import checked_key, checked_text
from aft._requests import Page, Scan
from aft._reserved_keys import is_reserved, start_after_page
from aft._restarts import outlasting
from aft._wire import anna_pb2 as anna
from aft.codecs import BYTES, Codec, decoded
from aft.errors import InvalidRequest, WrongType, quoted

PAGE_KEYS = 1000
"""The most keys that one request lists."""

LIMIT_MAX = 1_000_000
"""The greatest limit of a scan. Without a limit, a scan lists all keys."""


class Scanner:
    """The position of a scan, with the options that the user chose."""

    def __init__(
        self, prefix: str, start_after: str | None, limit: int | None, values: bool, codec: Codec[Any]
    ) -> None:
        self._prefix = checked_prefix(prefix)
        self._codec = codec
        self._after = "" if start_after is None else _checked_start(start_after, prefix)
        self._left = None if limit is None else _checked_limit(limit)
        self._values = values
        self.is_done = False

    def next_page(self, settings: Settings, attempt: str | None) -> Flow[list[Any]]:
        """List the next keys, or pairs of keys and values. A page may be empty."""
        limit = PAGE_KEYS if self._left is None else min(PAGE_KEYS, self._left)
        scan = Scan(attempt, self._prefix, self._after, limit, self._values)
        page = yield from scan_page(settings, scan)
        found = [item for item in page.items if not is_reserved(item[0])]
        self._after = start_after_page(page.next)
        if self._left is not None:
            self._left -= len(found)
        self.is_done = not page.next or self._left == 0
        if not self._values:
            return [key for key, _ in found]
        if self._codec is BYTES:
            return found
        return [(key, decoded(self._codec, key, data)) for key, data in found]


def scan_page(settings: Settings, scan: Scan) -> Flow[Page]:
    """List one page, also of reserved keys."""
    if scan.attempt is None:
        return outlasting(settings, lambda: _ask_page(settings, scan))
    return _ask_page(settings, scan)


def _ask_page(settings: Settings, scan: Scan) -> Flow[Page]:
    page = yield from ask(scan, settings.deadline_s)
    if page.error != anna.NO_ERROR:
        raise exception_for(page.error, page.detail, transaction_id_of(scan.attempt), scan.attempt)
    return page


def checked_prefix(prefix: str) -> str:
    """Return a prefix, or raise if users cannot use it."""
    if is_reserved(checked_text(prefix, "prefix")):
        raise InvalidRequest(f"prefix is {quoted(prefix)}, and keys that begin so are reserved")
    return prefix


def _checked_start(start_after: str, prefix: str) -> str:
    try:
        checked_key(start_after)
    except InvalidRequest as error:
        raise type(error)(f"start_after must be a key: {error.message}") from None
    if not start_after.startswith(prefix):
        raise InvalidRequest(
            f"start_after is {quoted(start_after)}, and must be a key with the prefix {quoted(prefix)}"
        )
    return start_after


def _checked_limit(limit: int) -> int:
    if isinstance(limit, bool) or not isinstance(limit, int):
        raise WrongType(f"limit must be an int, not {type(limit).__name__}")
    if not 1 <= limit <= LIMIT_MAX:
        raise InvalidRequest(f"limit is {limit}, and must be from 1 to {LIMIT_MAX}; None lists all keys")
    return limit
