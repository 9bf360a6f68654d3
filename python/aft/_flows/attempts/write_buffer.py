"""The writes of an attempt: those that wait for a request, and what is known of the others."""

from __future__ import annotations

import threading
import time
from collections.abc import Collection, Sequence

from aft._protocol.arguments import DELETION, Lifetime
from aft._protocol.encoding import guard_step, put_step
from aft._protocol.sidecar import Bounds
from aft.errors import InvalidRequest, TransactionAborted, quoted


class WriteBuffer:
    """Threads and tasks may share it, so new writes are only appended."""

    __slots__ = (
        "changing",
        "count",
        "doubtful",
        "needs_guards",
        "waiting",
        "waiting_bytes",
        "written",
        "written_bytes",
    )

    def __init__(self) -> None:
        #: Writes that the sidecar does not have, each with its time.
        self.waiting: list[tuple[str, bytes, Lifetime, float]] = []
        self.waiting_bytes = 0
        #: Says of each written key whether its last write here was a delete.
        self.written: dict[str, bool] = {}
        self.written_bytes = 0
        #: Number of writes that have begun.
        self.count = 0
        #: Writes that the sidecar may hold in part, with their errors. ``None`` during a write.
        self.doubtful: dict[object, BaseException | None] = {}
        #: The key of the read-modify-write in progress, its thread, and whether the key is a prefix.
        self.changing: tuple[str, int, bool] | None = None
        #: Whether the writes must raise the attempt to update-atomic, since its requests name no level.
        self.needs_guards = False

    def add(self, key: str, value: bytes, lifetime: Lifetime, now_s: float, size: int) -> None:
        """Let a write wait."""
        self.count += 1
        self.written_bytes += size
        self.waiting_bytes += size
        self.written[key] = lifetime is DELETION
        self.waiting.append((key, value, lifetime, now_s))

    def note_sent(self, writes: int) -> None:
        """Note that the sidecar has the first writes of the buffer."""
        del self.waiting[:writes]
        self.waiting_bytes = 0

    def values_of(self, keys: set[str]) -> dict[str, bytes | None]:
        """Give the values of the keys whose last write waits here and has no lifetime."""
        found: dict[str, bytes | None] = {}
        left = set(keys)
        for key, value, lifetime, _ in self.waiting[::-1]:
            if key in left:
                left.remove(key)
                if lifetime is DELETION or not lifetime:
                    found[key] = None if lifetime else value
                if not left:
                    break
        return found

    def has_room(self, limits: Bounds, value: bytes, size: int) -> bool:
        """Whether a further write fits into the buffer, into one request, and into the transaction."""
        return (
            len(value) <= limits.value_bytes_max
            and len(self.waiting) < limits.buffer_keys_max
            and self.waiting_bytes + size <= limits.buffer_bytes_max
            and len(self.written) + 1 < limits.transaction_keys_max
            and self.written_bytes + size <= limits.transaction_bytes_max
        )

    def step(self, writes: int) -> list[bytes]:
        """Make the step with the first writes of the buffer."""
        last = {}
        for key, value, lifetime, at_s in self.waiting[:writes]:
            if "ttl_ms" in lifetime:
                # A lifetime counts from the call.
                left_ms = lifetime["ttl_ms"] - int((time.monotonic() - at_s) * 1000)
                lifetime = {**lifetime, "ttl_ms": max(left_ms, 1)}
                if left_ms <= 0 and "keep_ttl" not in lifetime:
                    value, lifetime = b"", DELETION
            last[key] = key, value, lifetime
        return self.steps_for(list(last.values())) if self.needs_guards else put_step(last.values())

    def steps_for(self, writes: Sequence[tuple[str, bytes, Lifetime]]) -> list[bytes]:
        """Make the step with these writes, and the step that raises the level if they need one."""
        steps = put_step(writes)
        # Behind the put, the check reads the attempt's own write, and no newer version of the key.
        return [*steps, guard_step(writes[0][0])] if self.needs_guards and writes else steps

    def note_overlap(self, keys: Collection[str], id: str) -> None:  # noqa: A002
        """Keep the attempt from committing if a write has come between another call's read and write."""
        changing = self.changing
        if changing is None or changing[1] == threading.get_ident():
            return
        name, _, is_prefix = changing
        for key in keys:
            if key == name or (is_prefix and key.startswith(name)):
                why = f"two threads have changed the key {quoted(key)} of one transaction at once"
                self.doubtful[object()] = TransactionAborted(why, id or None)
                return

    def note_failure(self, write: object, error: BaseException, keys: int) -> None:
        """Keep the attempt from committing after a failed write of this many keys."""
        self.doubtful[write] = error
        # The sidecar holds nothing of a refused write of one key. Of several keys, some may be held.
        if isinstance(error, (InvalidRequest, TypeError)) and keys == 1:
            del self.doubtful[write]
