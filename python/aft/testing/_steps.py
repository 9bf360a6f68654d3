"""The steps of a request, on the fake's view of an attempt."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Mapping, Sequence

from aft._protocol.arguments import PREFIXES, is_reserved
from aft._wire import v1_pb2 as v1
from aft.errors import quoted
from aft.testing import _limits as limits
from aft.testing._checks import Refusal, check_amount
from aft.testing._cluster import Cluster, Range, Stored, View, Write

PAGE_KEYS = 1000
"""The keys of a page, unless the request names a limit."""

_NUMBER = re.compile(rb"-?[0-9]{1,%d}" % limits.DIGITS_MAX)


class Work:
    """Reads and writes in one view. A read raises `NoFittingVersion` if the attempt has to end."""

    def __init__(self, cluster: Cluster, view: View, is_fresh: bool = False) -> None:
        self._cluster = cluster
        self._view = view
        self._moment = view.moment if view.reads_at_moment and not is_fresh else None

    def get(self, keys: Sequence[str]) -> list[v1.Entry]:
        """Read keys."""
        for key in keys:
            self._view.added.setdefault(key, None)
        return self._read(keys, self._moment)

    def _read(self, keys: Sequence[str], moment: int | None) -> list[v1.Entry]:
        view = self._view
        stored = [key for key in keys if key not in view.writes]
        self._cluster.versions.read(stored, view.reads, moment=moment)
        view.read_back.update(key for key in keys if key in view.writes)
        return [self._entry(key) for key in keys]

    def _entry(self, key: str) -> v1.Entry:
        found = self._view.writes.get(key) or self._view.reads.versions.get(key)
        if found is None or (value := found.stored.at(self._view.began_ms)) is None:
            return v1.Entry(key=key)
        return v1.Entry(key=key, value=value, expires_ms=found.stored.expires_ms)

    def check(self, check: v1.Check) -> None:
        """Fail if a key has a value. The client sends no other check."""
        self._view.added.setdefault(check.key, None)
        if self._read([check.key], None)[0].HasField("value"):
            raise Refusal("PRECONDITION_FAILED", "excluded_version", "the key has a value", check.key)

    def added(self, add: v1.Add) -> v1.Change:
        """Read a counter, and give the change that adds to it."""
        entry, of_key = self._read([add.key], None)[0], f"the value of {quoted(add.key)}"
        if entry.HasField("value") and not _NUMBER.fullmatch(entry.value):
            why = f"{of_key} is no decimal number: {quoted(entry.value)}"
            raise Refusal("INVALID", "not_a_number", why, add.key)
        total = b"%d" % (int(entry.value or 0) + int(add.amount))
        if not _NUMBER.fullmatch(total):
            why = f"{of_key} would have more than {limits.DIGITS_MAX} digits"
            raise Refusal("INVALID", "amount", why, add.key)
        return v1.Change(
            key=add.key, value=total, ttl_ms=add.ttl_ms, expires_ms=add.expires_ms, keep_ttl=add.keep_ttl
        )

    def put(self, changes: Sequence[v1.Change], amount: int | None = None) -> None:
        """Write and delete keys, all or none. ``amount`` is that of a change from `added`."""
        view, writes = self._view, {change.key: self._stored(change) for change in changes}
        self._check_room(writes)
        for key, stored in writes.items():
            so_far = view.added.get(key, 0)
            view.added[key] = None if amount is None or so_far is None else so_far + amount
            writers = view.writes[key].writers if key in view.writes else ()
            others = tuple(writer for writer in writers if writer[0] != view.run)
            view.writes[key] = Write(stored, (*others, (view.run, view.added[key])))

    def _stored(self, change: v1.Change) -> Stored:
        if change.deletes:
            return Stored(None)
        if change.keep_ttl and (before := self._read([change.key], None)[0]).HasField("value"):
            return Stored(change.value, before.expires_ms)
        ends_ms = self._cluster.now_ms() + change.ttl_ms if change.ttl_ms else change.expires_ms
        return Stored(change.value, ends_ms)

    def _check_room(self, writes: Mapping[str, Stored]) -> None:
        earlier = self._view.writes
        keys = len(earlier) + sum(key not in earlier for key in writes)
        check_amount("the transaction would write {} keys", keys, limits.TXN_KEYS_MAX, "too_many_keys")
        size = self._view.written_bytes + sum(_size(key, stored) for key, stored in writes.items())
        size -= sum(_size(key, earlier[key].stored) for key in writes if key in earlier)
        what = "the transaction would hold {} bytes of writes"
        check_amount(what, size, limits.TXN_BYTES_MAX, "transaction_too_large", "txn-bytes-max")
        self._view.written_bytes = size

    def scan(self, scan: v1.Scan) -> v1.StepResult:
        """List one page of the keys that have a value."""
        view, page = self._view, v1.StepResult()
        rest = Range(scan.prefix, scan.start_after, "", end_before=scan.end_before)
        listed: list[str] = []
        for key in sorted(
            {*self._cluster.versions.keys_in(rest), *filter(rest.__contains__, view.writes)},
            reverse=scan.reverse,
        ):
            if len(listed) >= (scan.limit or PAGE_KEYS):
                # The next page skips the rest of a reserved prefix.
                last = "" if scan.reverse else chr(0x10FFFF)
                ends = (prefix + last for prefix in PREFIXES if listed[-1].startswith(prefix))
                page.next = next(ends, listed[-1])
                break
            if is_reserved(key):
                listed.append(key)
                continue
            if key in view.writes:
                view.read_back.add(key)
            else:
                self._cluster.versions.read([key], view.reads, moment=self._moment)
            if (entry := self._entry(key)).HasField("value"):
                listed.append(key)
                view.added.setdefault(key, None)
                page.entries.add(key=key, value=entry.value if scan.values else None)
        seen = (
            dataclasses.replace(rest, down_to=page.next)
            if scan.reverse
            else dataclasses.replace(rest, up_to=page.next)
        )
        view.reads.ranges.add(dataclasses.replace(seen, own_writes=frozenset(view.writes)))
        return page


def _size(key: str, stored: Stored) -> int:
    return len(key.encode()) + len(stored.value or b"")
