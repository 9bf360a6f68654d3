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
from aft.testing._cluster import BranchReads, ClockEntry, Cluster, Range, Stored, View, Write

PAGE_KEYS = 1000
"""The keys of a page, unless the request names a limit."""

_NUMBER = re.compile(rb"-?[0-9]{1,%d}" % limits.DIGITS_MAX)


class Work:
    """Reads and writes in one view. A read raises `NoFittingVersion` if the attempt has to end."""

    def __init__(self, cluster: Cluster, node: str, view: View, branch: BranchReads) -> None:
        self._cluster = cluster
        self._node = node
        self._view = view
        self._branch = branch

    def get(self, keys: Sequence[str]) -> list[v1.Entry]:
        """Read keys."""
        view = self._view
        self._cluster.versions.read([key for key in keys if key not in view.writes], view.reads)
        self._clock_entry().steps += 1
        view.read_back.update(key for key in keys if key in view.writes)
        self._branch.note_read(view, keys)
        return [self._entry(key) for key in keys]

    def _entry(self, key: str) -> v1.Entry:
        found = self._view.writes.get(key) or self._view.reads.versions.get(key)
        if found is None or (value := found.stored.at(self._view.began_ms)) is None:
            return v1.Entry(key=key)
        return v1.Entry(key=key, value=value, expires_ms=found.stored.expires_ms)

    def check(self, check: v1.Check) -> None:
        """Fail if a key has a value. The client sends no other check."""
        if self.get([check.key])[0].HasField("value"):
            raise Refusal("PRECONDITION_FAILED", "excluded_version", "the key has a value", check.key)

    def added(self, add: v1.Add) -> v1.Change:
        """Read a counter, and give the change that adds to it."""
        entry, of_key = self.get([add.key])[0], f"the value of {quoted(add.key)}"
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

    def put(self, changes: Sequence[v1.Change]) -> None:
        """Write and delete keys, all or none."""
        view, writes = self._view, {change.key: self._stored(change) for change in changes}
        self._check_room(writes)
        entry = self._clock_entry()
        entry.steps += 1
        entry.puts += 1
        for key, stored in writes.items():
            write = Write(view.hops, self._node, entry.puts, stored)
            self._branch.note_write(view, key, write)
            view.writes[key] = write

    def _stored(self, change: v1.Change) -> Stored:
        if change.deletes:
            return Stored(None)
        if change.keep_ttl and (before := self.get([change.key])[0]).HasField("value"):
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
                self._cluster.versions.read([key], view.reads)
            if (entry := self._entry(key)).HasField("value"):
                listed.append(key)
                page.entries.add(key=key, value=entry.value if scan.values else None)
        self._clock_entry().steps += 1
        seen = (
            dataclasses.replace(rest, down_to=page.next)
            if scan.reverse
            else dataclasses.replace(rest, up_to=page.next)
        )
        view.reads.ranges.add(dataclasses.replace(seen, own_writes=frozenset(view.writes)))
        self._branch.note_listed(view, seen)
        return page

    def _clock_entry(self) -> ClockEntry:
        return self._view.clock.setdefault(self._node, ClockEntry())


def _size(key: str, stored: Stored) -> int:
    return len(key.encode()) + len(stored.value or b"")
