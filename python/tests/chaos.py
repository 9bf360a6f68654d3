"""Kills, stops, restarts and drains a sidecar under clients that have only default options.

    python -m tests.chaos 100

Each worker adds 1 to a counter of its own and to a shared total, in one transaction. No call may raise,
except for a retryable error of a ``with`` block. In the end, the counters equal the calls that returned.
"""

from __future__ import annotations

import asyncio
import collections
import itertools
import signal
import sys
import tempfile
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import aft
import aft.aio
from tests.responder import until
from tests.sidecar import Sidecar

FAULTS = ("kill", "drain", "stop", "kill twice")

PACE_S = 0.005
"""Pause of a worker between two calls. Without it, the workers would take a whole processor."""


@aft.transactional(isolation="update-atomic")
def add(txn: aft.Transaction, name: str) -> int:
    counts = {key: int(value or 0) + 1 for key, value in txn.get_many([name, "total"]).items()}
    txn.put_many({key: b"%d" % count for key, count in counts.items()})
    return counts[name]


@aft.transactional(isolation="update-atomic")
async def add_soon(txn: aft.aio.AsyncTransaction, name: str) -> int:
    counts = {key: int(value or 0) + 1 for key, value in (await txn.get_many([name, "total"])).items()}
    await txn.put_many({key: b"%d" % count for key, count in counts.items()})
    return counts[name]


def add_in_block(name: str) -> int | None:
    try:
        with aft.default_client().transaction():
            return add(name)
    except aft.RetryableError:
        return None


WAYS: dict[str, Callable[[str], int | None]] = {
    "decorator": add,
    "once": lambda name: add.once(aft.new_id(), name).value,
    "run": lambda name: aft.default_client().run(lambda txn: add(name)).value,
    "asyncio": lambda name: asyncio.run(add_soon(name)),
    "block": add_in_block,
}


class Chaos:
    """A sidecar on an embedded store, and a worker for each way to run a transaction."""

    def __init__(self, directory: Path) -> None:
        self._ipc_dir = directory / "ipc"
        self._store = ("--storage", "embedded", "--data-dir", str(directory / "data"))
        self._sidecar = Sidecar(self._ipc_dir, *self._store)
        self._is_over = threading.Event()
        self._workers: list[Future[None]] = []
        self.counts = dict.fromkeys(WAYS, 0)
        self.retries: collections.Counter[str] = collections.Counter()

    def run(self, faults: list[str]) -> None:
        """Apply the faults in turn, and check the counters."""
        client: aft.Client = aft.Client(self._ipc_dir, on_retry=self._note)
        twin: aft.aio.AsyncClient = aft.aio.AsyncClient(self._ipc_dir, on_retry=self._note)
        try:
            with aft.use(client, twin), ThreadPoolExecutor(len(WAYS)) as pool:
                self._workers = [pool.submit(self._work, name) for name in WAYS]
                try:
                    self._wait_for_progress()
                    for fault in faults:
                        self._apply(fault)
                        self._wait_for_progress()
                finally:
                    self._is_over.set()
            self._raise_errors_of_workers()
            stored = {key: int(value) for key, value in client.items()}
            assert stored == {**self.counts, "total": sum(self.counts.values())}
        finally:
            client.close()
            asyncio.run(twin.aclose())
            self._sidecar.end(signal.SIGKILL)

    def _work(self, name: str) -> None:
        while not self._is_over.wait(PACE_S):
            count = WAYS[name](name)
            if count is not None or name != "block":
                assert count == self.counts[name] + 1, f"{name}: {count} follows {self.counts[name]}"
                self.counts[name] += 1

    def _note(self, retry: aft.Retry) -> None:
        self.retries[type(retry.error).__name__] += 1

    def _apply(self, fault: str) -> None:
        if fault == "stop":
            # Longer than a client waits for an answer, so the requests are given up and still served.
            self._sidecar.process.send_signal(signal.SIGSTOP)
            threading.Event().wait(5.5)
            self._sidecar.process.send_signal(signal.SIGCONT)
            return
        for _ in range(2 if fault == "kill twice" else 1):
            self._sidecar.end(signal.SIGTERM if fault == "drain" else signal.SIGKILL)
            self._sidecar = Sidecar(self._ipc_dir, *self._store)

    def _wait_for_progress(self) -> None:
        before = dict(self.counts)

        def have_progressed() -> bool:
            self._raise_errors_of_workers()
            return all(self.counts[name] > before[name] + 1 for name in WAYS)

        until(have_progressed, 120)

    def _raise_errors_of_workers(self) -> None:
        for worker in self._workers:
            if worker.done():
                worker.result()


def main() -> None:
    cycles = int(sys.argv[1])
    with tempfile.TemporaryDirectory(prefix="aft") as directory:
        chaos = Chaos(Path(directory))
        chaos.run(list(itertools.islice(itertools.cycle(FAULTS), cycles)))
    sys.stdout.write(
        f"{cycles} faults, no error\ncalls: {chaos.counts}\nretries: {dict(chaos.retries)}\n"
    )


if __name__ == "__main__":
    main()
