"""Sessions that read and write the same keys at random, and a check of what they saw."""

from __future__ import annotations

import random
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from aft._wire import anna_pb2 as anna

from daemon import until
from isolation import INITIAL, Transaction, is_read_atomic
from wire import COMMITTED, RUNNING, Failed, Raw

KEYS = 6
SESSIONS = 12


class Workload:
    """Sessions that read and write at random, and what each one saw. A value names its transaction."""

    def __init__(self, sidecars: Sequence[Path], prefix: str) -> None:
        """Spread the sessions over these sidecars. Each sidecar is named by the directory of its
        sockets.
        """
        self.sidecars, self.prefix = sidecars, prefix
        self.stop = threading.Event()
        self.done: list[list[Transaction]] = [[] for _ in range(SESSIONS)]
        self.failures: list[BaseException] = []
        self.details: set[str] = set()
        self.refused_starts = 0
        self.aborted = 0

    def write_first_versions(self) -> None:
        """Commit each key once. On Anna, a read that meets the first commit of a key may be aborted."""
        first = {self.name(key): b"%d" % INITIAL for key in range(KEYS)}
        with Raw(self.sidecars[0]) as raw:
            tid = raw.start(f"{self.prefix}first").id
            raw.put(first, tid)
            assert self.settle(raw, tid)
        for sidecar in self.sidecars:
            with Raw(sidecar) as raw:
                until(lambda raw=raw: self.newest(raw) == first, 60)

    @contextmanager
    def running(self) -> Iterator[None]:
        threads = [threading.Thread(target=self.session, args=(n,)) for n in range(SESSIONS)]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self.stop.set()
            for thread in threads:
                thread.join()
        assert not self.failures, self.failures

    def session(self, session: int) -> None:
        try:
            with Raw(self.sidecars[session % len(self.sidecars)]) as raw:
                dice = random.Random(session)
                for number in range(1, 1_000_000):
                    if self.stop.is_set():
                        return
                    self.transaction(raw, dice, session, number)
        except BaseException as failure:
            self.failures.append(failure)
            self.stop.set()

    def transaction(self, raw: Raw, dice: random.Random, session: int, number: int) -> None:
        value = number * SESSIONS + session
        seen = Transaction(session)
        reads: dict[int, int] = {}
        tid = raw.start(f"{self.prefix}{value}").id
        if not tid:
            self.refused_starts += 1
            return
        try:
            for _ in range(dice.randrange(1, 5)):
                some = dice.sample(range(KEYS), dice.randrange(1, 4))
                if dice.random() < 0.5:
                    found = raw.get([self.name(key) for key in some], tid)
                    for key in some:
                        read = int(found[self.name(key)] or INITIAL)
                        if key in seen.writes:
                            assert read == value, "the transaction does not read its own write"
                        else:
                            # A missing key may appear later. All other reads are repeatable.
                            assert reads.get(key) in (None, INITIAL, read)
                            reads[key] = read
                else:
                    raw.put({self.name(key): b"%d" % value for key in some}, tid)
                    seen.writes |= dict.fromkeys(some, value)
        except Failed as failed:
            self.details.add(str(failed))
            if failed.error in (anna.TIMEOUT, anna.NO_SERVERS):
                raw.abort(tid)
        if self.settle(raw, tid):
            seen.reads = list(reads.items())
            self.done[session].append(seen)
        else:
            self.aborted += 1

    def settle(self, raw: Raw, tid: str) -> bool:
        """Commit, and ask until the outcome is known."""

        def status() -> int | None:
            ended = raw.commit(tid)
            if ended.status != COMMITTED:
                self.details.add(ended.detail)
                assert ended.detail
            return None if ended.status == RUNNING else ended.status

        return bool(until(status, 60) == COMMITTED)

    def name(self, key: int) -> str:
        return f"{self.prefix}k{key}"

    def commits(self) -> int:
        return sum(map(len, self.done))

    def progress(self, count: int) -> None:
        """Wait for this number of further commits."""
        goal = self.commits() + count
        until(lambda: self.failures or self.commits() >= goal, 60)

    def check(self) -> None:
        history: dict[int, Transaction] = {}
        for transactions in self.done:
            for transaction in transactions:
                history[len(history) + 1] = transaction
        assert sum(len(t.reads) for t in history.values()) > len(history) / 2
        assert is_read_atomic(history)

    def newest(self, raw: Raw) -> dict[str, bytes | None]:
        return raw.get([self.name(key) for key in range(KEYS)])
