"""The rows for `aft.start`: a new process with a sidecar of its own, on PostgreSQL."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import select
import signal
import socket
import statistics
import subprocess
import sys
import time
import zipfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import aft
import psycopg

from benchmark import servers, work
from benchmark.figure import Figure
from benchmark.rig import TARGET, Rig
from benchmark.timing import FORK, FULL

KEYS_OF_COMMIT = 100
READY_FOR_QUERY = b"Z\0\0\0\5"
"""PostgreSQL ends the login with this message."""

# Each program gets the URL, commits once, and prints a line.
WITH_AFT = """
import os, sys, aft
client = aft.start(sys.argv[1])
client.run(lambda txn: txn.put("count", txn.get("count") or b"1"), id=os.urandom(8).hex())
print(flush=True)
"""
WITH_PSYCOPG = """
import sys, psycopg
with psycopg.connect(sys.argv[1]) as database:
    database.execute("UPDATE counts SET count = count + 1")
print(flush=True)
"""
WITH_DBOS = """
import os, sys
from dbos import DBOS, SQLAlchemyDatasource
url = sys.argv[1].replace("postgres://", "postgresql+psycopg://")
DBOS(config={"name": "rival", "system_database_url": url, "log_level": "CRITICAL"})
source = SQLAlchemyDatasource.create(url)
@source.transaction
def transaction():
    source.sql_session().connection().exec_driver_sql("UPDATE counts SET count = count + 1")
@DBOS.workflow()
def workflow():
    transaction()
DBOS.launch()
workflow()
print(flush=True)
os._exit(0)
"""


def _first_commit_s(rig: Rig, code: str, url: str) -> float:
    command, began = [sys.executable, "-c", code, url], time.perf_counter()
    environment = {**os.environ, "AFT_BIN": rig.program}
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment) as process:
        if process.stdout is None or not process.stdout.readline():
            raise RuntimeError(f"this program has not committed:{code}")
        return time.perf_counter() - began


def _medians_ms(rig: Rig, url: str, *programs: str) -> list[float]:
    """The programs take turns. The first turn creates their tables, and does not count."""
    turns = range(2 * rig.effort.rounds)
    times = [[_first_commit_s(rig, code, url) for code in programs] for _ in turns]
    return [1000 * statistics.median(own) for own in zip(*times[1:], strict=True)]


def _fill(rig: Rig, url: str, keys: int) -> None:
    with aft.start(url, program=rig.program, deadline=60) as client, ThreadPoolExecutor(8) as threads:

        def commit(first: int) -> None:
            client.put_many({f"{n:016d}": bytes(16) for n in range(first, first + KEYS_OF_COMMIT)})

        list(threads.map(commit, range(0, keys, KEYS_OF_COMMIT)))


@contextlib.contextmanager
def _ready_child(rig: Rig, url: str) -> Iterator[subprocess.Popen[bytes]]:
    pipe = subprocess.PIPE
    with subprocess.Popen([rig.program, "child"], bufsize=0, stdin=pipe, stdout=pipe) as child:
        assert child.stdin is not None
        assert child.stdout is not None
        child.stdin.write(f"{url}\n".encode())
        if not (line := child.stdout.readline()).startswith(b"ready"):
            raise RuntimeError(f"the child has not started: {line!r}")
        yield child


def _round_trips(rig: Rig, url: str) -> int:
    """Count the turns of the child after its login. A relay lets the answers wait, as a network does."""
    trips = FORK.Value("i", 0)

    def relay(child: socket.socket) -> None:
        server = socket.create_connection(("127.0.0.1", urlsplit(url).port))
        is_logged_in = False
        while data := (source := select.select([child, server], [], [])[0][0]).recv(1 << 18):
            if source is server:
                is_logged_in = is_logged_in or READY_FOR_QUERY in data
                child.sendall(data)
                continue
            trips.value += is_logged_in
            while select.select([child], [], [], 0.05)[0] and (more := child.recv(1 << 18)):
                data += more
            server.sendall(data)

    listener = socket.create_server(("127.0.0.1", 0))
    relayed = url.replace(f":{urlsplit(url).port}/", f":{listener.getsockname()[1]}/")
    rig.serve(listener, relay)
    with _ready_child(rig, relayed):
        return int(trips.value)


def _child_mib(rig: Rig, url: str, transactions: int) -> float:
    with aft.start(url, program=rig.program) as client:
        for _ in range(transactions):
            work.transfer_once(client)
        status = Path(f"/proc/{_process_of(client)}/status").read_text()
    return int(status.partition("VmRSS:")[2].split()[0]) / 1024


def _process_of(client: aft.Client) -> int:
    return int(Path(client._driver.transport.address, ".aft.lock").read_text())


def _kill_sidecars(rig: Rig, url: str, count: int) -> None:
    for _ in range(count):
        with aft.start(url, program=rig.program) as client:
            work.transfer_once(client)
            os.kill(_process_of(client), signal.SIGKILL)


def cold_start(rig: Rig) -> list[Figure]:
    """A new Python process runs `aft.start`, and commits once."""
    keys, many = (1_000_000, 1000) if rig.effort == FULL else (rig.effort.keys, 3)
    url = rig.enter_context(servers.postgres())
    with psycopg.connect(url) as database:
        database.execute("CREATE TABLE counts AS SELECT 0 AS count")
    _fill(rig, url, keys)
    peers = {"a script with psycopg": (WITH_PSYCOPG, 1.5)}
    if importlib.util.find_spec("dbos"):
        peers["DBOS"] = (WITH_DBOS, 0.5)
    own, *others = _medians_ms(rig, url, WITH_AFT, *(code for code, _ in peers.values()))
    title = f"new process to its first commit on PostgreSQL, {keys:,} keys"
    figures = [
        Figure(title, "ms", own, name, other, at_most=aim)
        for (name, (_, aim)), other in zip(peers.items(), others, strict=True)
    ]
    _kill_sidecars(rig, url, many)
    (later,) = _medians_ms(rig, url, WITH_AFT)
    return [
        *figures,
        Figure(f"the same after {many:,} killed sidecars", "ms", later, "before", own, at_most=1.1),
        Figure("round trips of a child before it is ready", "", _round_trips(rig, url), at_most=3),
        Figure(f"child after {many:,} transactions", "MiB", _child_mib(rig, url, many), at_most=30),
        *_small_program(),
    ]


def _small_program() -> list[Figure]:
    """Only `scripts/release` builds the small program."""
    figures = []
    for path in (TARGET / "dist").glob("*-layer.zip"):
        with zipfile.ZipFile(path) as layer:
            size = layer.getinfo("bin/aft").file_size
        figures.append(Figure("the small program", "MB", size / 1e6, at_most=20))
    return figures
