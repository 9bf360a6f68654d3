"""The rows for the memory of a sidecar with the embedded store."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import aft

from benchmark.figure import Figure
from benchmark.rig import Rig

KEYS_OF_COMMIT = 20
MIB = 1 << 20
FORGETS_SOON = ("--txn-timeout=4s", "--txn-lifetime=4s", "--clock-bound=1s", "--retry-window=40s")
"""With the defaults, a deleted key would stay for more than 12 minutes."""


def _resident_bytes(process: subprocess.Popen[bytes]) -> int:
    status = Path(f"/proc/{process.pid}/status").read_text()
    return 1024 * int(status.partition("VmRSS:")[2].split()[0])


def _in_commits(first: int, end: int, commit: Callable[[list[str]], None]) -> None:
    """Hand numbered keys of 16 bytes to a function. Threads let the commits share syncs."""

    def batch(start: int) -> None:
        commit([f"{number:016d}" for number in range(start, start + KEYS_OF_COMMIT)])

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(batch, range(first, end, KEYS_OF_COMMIT)))


def _write(client: aft.Client, first: int, end: int) -> None:
    _in_commits(first, end, lambda keys: client.put_many(dict.fromkeys(keys, bytes(16))))


def key_memory(rig: Rig) -> list[Figure]:
    """What a further key adds to the memory of a sidecar that has just started."""
    store, few, sizes = f"--data-dir={rig.place}/data", rig.effort.keys // 10, []
    client = rig.sidecar(store)
    for first, end in ((0, few), (few, few + rig.effort.keys)):
        _write(client, first, end)
        rig.sidecars[-1].kill()
        rig.sidecars[-1].wait()
        client = rig.sidecar(store)
        sizes.append(_resident_bytes(rig.sidecars[-1]))
    title = "change of a start's memory for each further key, on the embedded store"
    return [Figure(title, "B", (sizes[1] - sizes[0]) / rig.effort.keys, at_most=200)]


def freed_memory(rig: Rig) -> list[Figure]:
    """What stays in memory after all keys were deleted."""
    client = rig.sidecar(f"--data-dir={rig.place}/data", "--sweep-each=2s", *FORGETS_SOON)
    (sidecar,), keys = rig.sidecars, rig.effort.keys // 3
    at_start = _resident_bytes(sidecar)
    _write(client, 0, keys)
    with_keys = _resident_bytes(sidecar)
    _in_commits(0, keys, client.delete_many)
    # The collection must end, and the store must then be idle for a whole period.
    wait_s = 2 * rig.effort.settle_s
    time.sleep(wait_s)
    title = f"added memory, {wait_s:g} s after {keys:,} keys were deleted"
    left, added = (_resident_bytes(sidecar) - at_start) / MIB, (with_keys - at_start) / MIB
    return [Figure(title, "MiB", left, "before the deletes", added)]
