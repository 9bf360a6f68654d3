"""The values that an attempt has read. Reads are repeatable, so these need no further request."""

from __future__ import annotations

from aft._protocol.flow import Reply
from aft._protocol.replies import values_of

KEPT_KEYS_MAX = 64
"""The most values that an attempt keeps for repeated reads."""

KEPT_VALUE_BYTES_MAX = 16 << 10
"""A larger value is not kept for repeated reads."""


class ReadCache:
    """Values that came with the beginning, or were read since. The attempt's writes outdate them."""

    __slots__ = ("has_missing", "values")

    def __init__(self) -> None:
        self.values: dict[str, bytes | None] = {}
        #: Whether `values` may have missing keys. They may appear, so the next reply drops them.
        self.has_missing = False

    def note_read_ahead(self, values: dict[str, bytes | None]) -> None:
        """Keep the keys that the beginning has read, also the missing ones."""
        self.values = values
        self.has_missing = True

    def note(self, key: str, value: bytes | None) -> None:
        """Keep the value of a key for repeated reads."""
        if self.has_missing:
            self.forget_missing()
        if value is not None and len(value) <= KEPT_VALUE_BYTES_MAX and len(self.values) < KEPT_KEYS_MAX:
            self.values[key] = value

    def note_reply(self, reply: Reply) -> dict[str, bytes | None]:
        """Give the values that a reply has read, and keep a single one."""
        found = values_of(reply.results[-1])
        if self.has_missing:
            self.forget_missing()
        if len(found) == 1:
            for key, value in found.items():
                self.note(key, value)
        return found

    def forget_missing(self) -> None:
        """Let the next read of each missing key ask the sidecar."""
        self.values = {key: value for key, value in self.values.copy().items() if value is not None}
        self.has_missing = False
