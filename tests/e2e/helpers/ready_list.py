"""Calls a ready list in PostgreSQL as a sidecar does, so that a test decides each step."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import psycopg

from postgres_server import Postgres

FAR_MS = 9_000_000_000_000
PICK = """
    SELECT is_behind, ids, next_ms, oldest FROM aft.pick(
        %s, %s, %s, %s, true, %s, %s::integer, %s,
        %s::bytea[], %s::bigint[], %s::text[], %s::bigint[], '{}'
    )"""
WRITE = """
    INSERT INTO aft.versions (key, timestamp, attempt, value)
    SELECT unnest(%s::bytea[]), %s, 'test.0', ''"""


class ReadyList:
    """The list of a shared group. Its keys have no outcomes, so no sidecar may read them."""

    def __init__(self, database: psycopg.Connection[Any], digest: str, topic: str, group: str) -> None:
        self.database, self.digest = database, digest
        self.topic, self.group = topic.encode(), group.encode()

    @classmethod
    @contextlib.contextmanager
    def of_group(cls, server: Postgres, topic: str, group: str) -> Iterator[ReadyList]:
        """The list that a sidecar has made, or else a new one."""
        where = f"topic = '{topic}' AND group_name = '{group}'"
        digest = server.sql(f"SELECT list FROM aft.ready_lists WHERE {where}") or topic + group
        with psycopg.connect(server.url, autocommit=True) as database:
            yield cls(database, digest, topic, group)

    def _pick(
        self, purpose: str, count: int, until_ms: int, verdicts: Sequence[tuple[bytes, int, str]]
    ) -> tuple[Any, ...]:
        columns = [[verdict[place] for verdict in verdicts] for place in range(3)]
        names = [self.digest, self.topic, self.group, purpose]
        now_ms = time.time_ns() // 1_000_000
        rest = [now_ms, count, until_ms or now_ms + 600_000, *columns, [0] * len(verdicts)]
        (row,) = self.database.execute(PICK, names + rest)
        return tuple(row)

    def take(
        self, count: int = 1000, until_ms: int = 0, verdicts: Sequence[tuple[bytes, int, str]] = ()
    ) -> list[bytes]:
        """Reserve messages. A verdict has an id, a ticket and a finding."""
        for _ in range(100):
            is_behind, ids, _, _ = self._pick("take", count, until_ms, verdicts)
            if is_behind is False:
                return list(ids)
        raise AssertionError("the list does not catch up")

    def inspect(self) -> tuple[bytes | None, bool]:
        """The oldest entry, and whether changes wait."""
        is_behind, _, next_ms, oldest = self._pick("inspect", 0, 0, ())
        assert not is_behind
        return oldest, next_ms is not None

    def send(self, ids: Iterable[bytes], database: psycopg.Connection[Any] | None = None) -> None:
        keys = [b"_aft.messages/" + self._path(one) for one in ids]
        (database or self.database).execute(WRITE, [keys, time.time_ns()])

    def acknowledge(self, ids: Iterable[bytes]) -> None:
        keys = [b"_aft.acknowledged/%b/%b" % (self._path(one), self.group) for one in ids]
        self.database.execute(WRITE, [keys, time.time_ns()])

    def _path(self, message: bytes) -> bytes:
        return self.topic + (b".delayed/" if b"~d~" in message else b"/") + message
