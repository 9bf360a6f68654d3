"""The stores other than Anna, and a client of the scheduler's side of Anna's protocol.

`AFT_TEST_CLOUDBURST_STORE` puts each test of Cloudburst on `redis` or `postgres`.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from anna import Reader
from postgres_server import Postgres
from redis_server import Redis
from wire import NoAnswer

ANNA = "anna"
DEFAULT = os.environ.get("AFT_TEST_CLOUDBURST_STORE", ANNA)
OTHERS = ("redis", "postgres")
only_anna = pytest.mark.skipif(DEFAULT != ANNA, reason="specific to Anna")
in_one_run = pytest.mark.skipif(DEFAULT != ANNA, reason="chooses its stores itself")
_REPEATED_S, _REPEATS_MAX = 3, 60
#: The options of Anna's store that take no value.
_ANNA_FLAGS = ("--anna-isolation",)


@dataclass(frozen=True)
class OtherStore:
    kind: str
    server: Redis | Postgres

    @property
    def options(self) -> Sequence[str]:
        creation = ["--create"] if self.kind == "postgres" else []
        return "--storage", self.kind, f"--{self.kind}-url", self.server.url, *creation

    def live_bytes(self) -> int:
        """The size of all keys or rows. PostgreSQL frees the space of deleted rows only later."""
        if isinstance(self.server, Redis):
            return int(re.search(r"used_memory_dataset:(\d+)", self.server.cli("INFO", "memory"))[1])
        tables = self.server.sql("SELECT tablename FROM pg_tables WHERE schemaname = 'aft'").split()
        sums = [f"(SELECT coalesce(sum(pg_column_size(t)), 0) FROM aft.{name} t)" for name in tables]
        return int(self.server.sql(f"SELECT {' + '.join(sums)}"))

    def cpu_seconds(self) -> float:
        """The processor time of the server, with that of its running and its ended children."""
        pid = self.server.process.pid
        ticks = 0
        for one in [pid, *Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]:
            with contextlib.suppress(OSError):
                ticks += sum(
                    map(int, Path(f"/proc/{one}/stat").read_text().rpartition(")")[2].split()[11:15])
                )
        return ticks / os.sysconf("SC_CLK_TCK")


class FrontReader(Reader):
    """Repeats a request that a scheduler's death may have lost, as a client with the adapter does."""

    def thread_of(self, key: str) -> str:
        return self.routing.replace(":6450", ":6200")

    def receive(self, deadline: float) -> bytes:
        return super().receive(min(deadline, time.monotonic() + _REPEATED_S))

    def ask(self, request: Any) -> Any:
        for _ in range(_REPEATS_MAX):
            with contextlib.suppress(NoAnswer):
                return super().ask(request)
        raise NoAnswer("the scheduler")


def start(kind: str, place: Path, cleanup: contextlib.ExitStack, is_durable: bool = False) -> OtherStore:
    """With `is_durable`, the store syncs each write."""
    if kind == "redis":
        sync = "always" if is_durable else "no"
        redis = Redis(place, "--appendonly", "yes", "--appendfsync", sync)
        cleanup.callback(redis.kill)
        return OtherStore(kind, redis.start())
    assert kind == "postgres", f"AFT_TEST_CLOUDBURST_STORE must be {ANNA} or one of {OTHERS}"
    postgres = Postgres(*["fsync=on"] * is_durable)
    cleanup.callback(postgres.close)
    return OtherStore(kind, postgres.start())


def without_annas(options: Sequence[str]) -> list[str]:
    """Leave out the options of a sidecar that only Anna takes."""
    kept, words = [], iter(options)
    for word in words:
        if not word.startswith("--anna-"):
            kept.append(word)
        elif word not in _ANNA_FLAGS:
            next(words)
    return kept
