"""The steps of a request, on the fake's view of an attempt."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence

from aft._protocol.arguments import PREFIXES, is_reserved
from aft._wire import v1_pb2 as v1
from aft.testing import _limits as limits
from aft.testing._additions import Addition, sum_of
from aft.testing._checks import Refusal, check_amount
from aft.testing._cluster import Cluster, Range, Stored, View
from aft.testing._runs import Effect, Kind

PAGE_KEYS = 1000
"""The keys of a page, unless the request names a limit."""


class Work:
    """Reads and writes in one view. A read raises `NoFittingVersion` if the attempt has to end."""

    def __init__(self, cluster: Cluster, view: View, is_fresh: bool = False) -> None:
        self._cluster = cluster
        self._view = view
        self._moment = view.moment if view.reads_at_moment and not is_fresh else None

    def get(self, keys: Sequence[str]) -> list[v1.Entry]:
        """Read keys."""
        self._note_reads(keys)
        return self._read(keys, self._moment)

    def _note_reads(self, keys: Sequence[str]) -> None:
        run = self._view.run
        run.read_keys.update(key for key in keys if not run.effect_on(key).has_put)

    def _read(self, keys: Sequence[str], moment: int | None) -> list[v1.Entry]:
        view = self._view
        stored = [key for key in keys if key not in view.writes]
        if moment is None:
            self._cluster.versions.read(stored, view.reads)
        else:
            # The session comes first: a version of the moment could rule its commits out.
            self._read([key for key in stored if key in view.newest], None)
            for key in stored:
                # A function that asks again waits for the key.
                hides_unborn = view.run.kind is Kind.NAMED and key not in view.reads.missing
                self._read_at(moment, key, hides_unborn)
        return [self._entry(key) for key in keys]

    def _read_at(self, moment: int, key: str, hides_unborn: bool) -> None:
        versions = self._cluster.versions
        reads = self._view.reads
        if key in reads.versions:
            return
        if hides_unborn and versions.is_unborn(moment, key, reads):
            reads.missing.add(key)
        else:
            versions.read([key], reads, moment=moment)
        if versions.is_outdated(key, reads):
            self._view.run.passed_over.add(key)

    def _entry(self, key: str) -> v1.Entry:
        view = self._view
        version = view.reads.versions.get(key)
        stored = view.writes.get(key) or (version.stored if version else Stored(None))
        if key in view.additions:
            stored = self._with_addition(key, stored, view.began_ms)
        if (value := stored.at(view.began_ms)) is None:
            return v1.Entry(key=key)
        return v1.Entry(key=key, value=value, expires_ms=stored.expires_ms)

    def _with_addition(self, key: str, base: Stored, time_ms: int) -> Stored:
        addition = self._view.additions[key]
        value = base.at(time_ms)
        keeps_ttl = addition.lifetime.keep_ttl and value is not None
        ends_ms = base.expires_ms if keeps_ttl else self._end_ms(addition.lifetime)
        return Stored(sum_of(key, value, addition.amount), ends_ms)

    def check(self, check: v1.Check) -> None:
        """Fail if a key has a value, and the check excludes all. No other check of a client fails."""
        self._note_reads([check.key])
        if self._read([check.key], None)[0].HasField("value") and check.none_of.any:
            raise Refusal("PRECONDITION_FAILED", "excluded_version", "the key has a value", check.key)

    def incremented(self, add: v1.Add) -> Stored:
        """Read a counter, and give what its increment stores."""
        if not self._view.run.effect_on(add.key).has_put:
            self._view.run.incremented.add(add.key)
        entry = self._read([add.key], None)[0]
        value = entry.value if entry.HasField("value") else None
        ends_ms = entry.expires_ms if add.keep_ttl and value is not None else self._end_ms(add)
        return Stored(sum_of(add.key, value, int(add.amount)), ends_ms)

    def increment(self, add: v1.Add, total: Stored) -> None:
        """Write the result of `incremented`."""
        view = self._view
        self._check_room({add.key: total})
        apply(view, add.key, Effect(total))
        before = view.run.effect_on(add.key)
        is_blind = before == Effect() and not view.run.has_got(add.key)
        only_increments = is_blind or before.increment is not None
        amount = (before.increment or 0) + int(add.amount) if only_increments else None
        bounds = before.addition.only_bounds() if before.addition else None
        view.run.effects[add.key] = Effect(total, amount, before.has_put, bounds)

    def add(self, step: v1.Accumulate) -> None:
        """Note an addition for the commit."""
        view = self._view
        keys = len(view.additions) + (step.key not in view.additions)
        check_amount("the transaction would add to {} keys", keys, limits.GUARDS_MAX, "too_many_keys")
        addition = Addition.of(step)
        apply(view, step.key, Effect(addition=addition))
        before = view.run.effect_on(step.key)
        own = addition.after(before.addition)
        view.run.effects[step.key] = Effect(before.stored, None, before.has_put, own)

    def settle_additions(self) -> None:
        """Turn the additions into writes, just before the commit. Refuses a sum out of its bounds."""
        view = self._view
        totals = {}
        for key in sorted(view.additions):
            base = view.writes.get(key) or self._cluster.versions.latest(key) or Stored(None)
            # An amount must not vanish with a value that has expired unseen.
            is_seen = key in view.writes or key in view.reads
            time_ms = view.began_ms if is_seen else self._cluster.now_ms()
            totals[key] = self._with_addition(key, base, time_ms)
            view.additions[key].check(key, int(totals[key].value or 0))
        self._check_room(totals)
        view.writes.update(totals)
        view.additions.clear()

    def warnings_of_put(self, changes: Sequence[v1.Change]) -> list[v1.Warning]:
        """Give the warnings of the additions that these changes would replace."""
        additions = self._view.additions
        replacing = (change for change in changes if change.key in additions)
        return list(filter(None, (additions[change.key].warning_of_put(change) for change in replacing)))

    def put(self, changes: Sequence[v1.Change]) -> None:
        """Write and delete keys, all or none."""
        writes = {change.key: self._stored(change) for change in changes}
        self._check_room(writes)
        for key, stored in writes.items():
            effect = self._view.run.effects[key] = Effect(stored, has_put=True)
            apply(self._view, key, effect)

    def _stored(self, change: v1.Change) -> Stored:
        if change.deletes:
            return Stored(None)
        if change.keep_ttl:
            self._note_reads([change.key])
            if (before := self._read([change.key], None)[0]).HasField("value"):
                return Stored(change.value, before.expires_ms)
        return Stored(change.value, self._end_ms(change))

    def _end_ms(self, write: v1.Change | v1.Add | v1.Accumulate) -> int:
        return self._cluster.now_ms() + write.ttl_ms if write.ttl_ms else write.expires_ms

    def _check_room(self, writes: Mapping[str, Stored]) -> None:
        earlier = self._view.writes
        keys = len(earlier) + sum(key not in earlier for key in writes)
        check_amount("the transaction would write {} keys", keys, limits.TXN_KEYS_MAX, "too_many_keys")
        size = self._view.written_bytes + sum(_size(key, stored) for key, stored in writes.items())
        size -= sum(_size(key, earlier[key]) for key in writes if key in earlier)
        what = "the transaction would hold {} bytes of writes"
        check_amount(what, size, limits.TXN_BYTES_MAX, "transaction_too_large", "txn-bytes-max")
        self._view.written_bytes = size

    def scan(self, scan: v1.Scan) -> v1.StepResult:
        """List one page of the keys that have a value."""
        view, page = self._view, v1.StepResult()
        rest = Range(scan.prefix, scan.start_after, "", end_before=scan.end_before)
        listed: list[str] = []
        stored = self._cluster.versions.keys_in(rest)
        own = filter(rest.__contains__, (*view.writes, *view.additions))
        moment = self._moment_for_scan(stored)
        for key in sorted({*stored, *own}, reverse=scan.reverse):
            if len(listed) >= (scan.limit or PAGE_KEYS):
                # The next page skips the rest of a reserved prefix.
                last = "" if scan.reverse else chr(0x10FFFF)
                ends = (prefix + last for prefix in PREFIXES if listed[-1].startswith(prefix))
                page.next = next(ends, listed[-1])
                break
            if is_reserved(key):
                listed.append(key)
                continue
            if moment is not None and key not in view.writes:
                self._read_at(moment, key, hides_unborn=True)
            elif key not in view.writes:
                self._cluster.versions.read([key], view.reads)
            if (entry := self._entry(key)).HasField("value"):
                listed.append(key)
                page.entries.add(key=key, value=entry.value if scan.values else None)
        seen = (
            dataclasses.replace(rest, down_to=page.next)
            if scan.reverse
            else dataclasses.replace(rest, up_to=page.next)
        )
        view.reads.ranges.add(dataclasses.replace(seen, own_writes=frozenset(view.writes)))
        view.run.ranges.add(seen)
        return page

    def _moment_for_scan(self, keys: Sequence[str]) -> int | None:
        """Give the moment if all keys can be read at it: a scan never mixes two times."""
        moment = self._moment
        if moment is None:
            return None
        for key in keys:
            if is_reserved(key) or key in self._view.writes:
                continue
            can_show = self._cluster.versions.can_show(moment, key, self._view.reads)
            if not can_show or key in self._view.newest:
                return None
        return moment


def apply(view: View, key: str, effect: Effect) -> None:
    """Put an effect on top of the writes and additions of a transaction."""
    if effect.stored is not None:
        earlier = view.additions.pop(key, None)
        stored = effect.stored
        # The sum that the run has seen lacks the increments of its siblings.
        if effect.increment is not None and key in view.writes:
            amount = effect.increment + (earlier.amount if earlier else 0)
            stored = Stored(sum_of(key, view.writes[key].at(view.began_ms), amount), stored.expires_ms)
        view.writes[key] = stored
        if earlier and not effect.has_put:
            view.additions[key] = earlier.only_bounds()
    if effect.addition is not None:
        view.additions[key] = effect.addition.after(view.additions.get(key))


def _size(key: str, stored: Stored) -> int:
    return len(key.encode()) + len(stored.value or b"")
