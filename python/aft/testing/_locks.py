"""The locks of the fake."""

from __future__ import annotations

import collections
from dataclasses import dataclass, field

from aft._wire import v1_pb2 as v1
from aft.errors import quoted
from aft.testing._checks import Refusal
from aft.testing._cluster import Cluster


@dataclass
class _Lock:
    #: Empty after a release.
    holder: str = ""
    token: int = 0
    ends_ms: int = 0
    #: Each with the time at which it loses its place. The next holder comes first.
    waiters: dict[str, int] = field(default_factory=dict)


class Locks:
    """All locks, by their names."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._locks: dict[str, _Lock] = collections.defaultdict(_Lock)

    def acquire(self, acquire: v1.Acquire) -> v1.StepResult:
        """Grant a lock, renew its lease, or give the holder a place among the waiters."""
        lock, now_ms = self._locks[acquire.name], self._cluster.now_ms()
        if acquire.token:
            self.check(acquire.name, acquire.token)
        elif lock.holder != acquire.holder:
            # A waiter that has stopped asking is passed over.
            lock.waiters[acquire.holder] = now_ms + acquire.wait_ms
            first = next(one for one, until_ms in lock.waiters.items() if until_ms >= now_ms)
            is_turn = first == acquire.holder and now_ms >= lock.ends_ms
            if is_turn or not acquire.wait_ms:
                del lock.waiters[acquire.holder]
            if not is_turn and not acquire.wait_ms:
                why = f"another holder has the lock {quoted(acquire.name)}"
                raise Refusal("LOCK_HELD", "lock_held", why, acquire.name)
            if not is_turn:
                return v1.StepResult()
            # As large as the tokens of a sidecar, which fit neither 32 bits nor a double.
            lock.holder, lock.token = acquire.holder, max(lock.token + 1, now_ms * 1_000_000)
        lock.ends_ms = now_ms + acquire.ttl_ms
        lease = v1.Lease(token=lock.token, valid_ms=acquire.ttl_ms, renew_ms=acquire.ttl_ms // 3)
        return v1.StepResult(lease=lease)

    def release(self, release: v1.Release) -> v1.StepResult:
        """Give up a lock, or the place among its waiters."""
        lock = self._locks[release.name]
        lock.waiters.pop(release.holder, None)
        if lock.holder == release.holder:
            lock.holder, lock.ends_ms = "", 0
        return v1.StepResult()

    def status(self, name: str) -> v1.StepResult:
        """Show a lock."""
        lock, now_ms = self._locks.get(name, _Lock()), self._cluster.now_ms()
        status = v1.LockStatus(name=name, waiters=sum(ends >= now_ms for ends in lock.waiters.values()))
        if lock.ends_ms > now_ms:
            status.token, status.lease_left_ms = lock.token, lock.ends_ms - now_ms
        return v1.StepResult(locks=[status])

    def check(self, name: str, token: int, attempt: str = "") -> None:
        """Refuse a token whose lock was released, or has had a later holder. This ends the attempt."""
        lock = self._locks[name]
        if not lock.holder or lock.token != token:
            self._cluster.end(attempt)
            why = f"the lock {quoted(name)} has a later holder, or was released"
            raise Refusal("LOCK_LOST", "lock_lost", why, name, v1.STATE_ABORTED if attempt else 0)
