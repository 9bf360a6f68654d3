"""Measures what the Python client costs its own process.

    import          processor time of `import aft`
    instructions    instructions of each kind of call; needs valgrind
    clients         memory and descriptors while 100,000 clients are made and dropped
    counter         16 threads increment one counter

All but the first use the sidecar in AFT_IPC_DIR. PYTHONPATH can name another version of the package.
"""

from __future__ import annotations

import collections
import os
import re
import resource
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import aft

CALLS = {
    "get": "client.get('a')",
    "put": "client.put('a', value)",
    "with block": "with client.transaction() as txn: work(txn)",
    "run": "client.run(work)",
    "decorated": "decorated()",
}

CALLER = """
import aft
client, value = aft.Client(deadline=60), bytes(100)
def work(txn): txn.get('a'); txn.put('a', value)
decorated = aft.transactional(client=client)(work)
client.put('a', value)
for _ in range({count}):
    {call}
"""


def import_time() -> None:
    """Print the median of 21 imports, each in a new process."""
    program = "import time; t = time.process_time(); import aft; print(time.process_time() - t)"
    # An installed package has its bytecode.
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}
    command = [sys.executable, "-c", program]
    times_ms = [float(subprocess.check_output(command, env=environment)) * 1000 for _ in range(21)]
    print(f"import aft: median {statistics.median(times_ms):.0f} ms, least {min(times_ms):.0f} ms")


def instructions() -> None:
    """Print the client's instructions for each call. Unlike times, they do not depend on the load."""
    for name, call in CALLS.items():
        few, many = (_instructions_of(CALLER.format(count=count, call=call)) for count in (50, 350))
        print(f"{name}: {(many - few) // 300} instructions")


def _instructions_of(program: str) -> int:
    valgrind = ["valgrind", "--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"]
    environment = {**os.environ, "PYTHONHASHSEED": "0"}
    command = [*valgrind, sys.executable, "-c", program]
    report = subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stderr
    return int(re.findall(r"I +refs: +([\d,]+)", report)[0].replace(",", ""))


def clients() -> None:
    """Print what the process holds. Each client sends one request, and is not closed."""
    for made in range(1, 100_001):
        aft.Client().get("a")
        if made in (1000, 10_000, 100_000):
            peak_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
            print(f"{made} clients: {peak_kib} KiB at most, {len(os.listdir('/dev/fd'))} descriptors")


def counter() -> None:
    """Print the increments of one thread, and of 16 threads that compete."""
    for threads in (1, 16):
        _count(threads, 4.0)


def _count(threads: int, seconds: float) -> None:
    retries: collections.deque[aft.Retry] = collections.deque()
    client: aft.Client = aft.Client(on_retry=retries.append)
    key, began, began_cpu = aft.new_id(), time.monotonic(), time.process_time()

    def work(_: int) -> int:
        done = 0
        while time.monotonic() < began + seconds:
            client.increment(key)
            done += 1
        return done

    with ThreadPoolExecutor(threads) as pool:
        counts = list(pool.map(work, range(threads)))
    total, took_s = sum(counts), time.monotonic() - began
    cpu_us = (time.process_time() - began_cpu) * 1e6
    assert client.get(key) == b"%d" % total
    print(
        f"{threads} threads: {total / took_s:.0f} increments a second; for each, "
        f"{len(retries) / total:.2f} conflicts and {cpu_us / total:.0f} us "
        f"of processor time; the slowest thread made {min(counts)} of {total}"
    )


MEASUREMENTS = {
    "import": import_time,
    "instructions": instructions,
    "clients": clients,
    "counter": counter,
}


def main(arguments: list[str]) -> None:
    """Make the measurement that the only argument names."""
    if len(arguments) != 1 or arguments[0] not in MEASUREMENTS:
        sys.exit(__doc__)
    MEASUREMENTS[arguments[0]]()
