"""A store that is 0.5 ms away, with the two kinds of sidecars that programs use."""

from __future__ import annotations

import itertools
import re
from typing import Any

import aft
import psycopg
from redis import Redis

from benchmark import servers
from benchmark.rig import Rig
from benchmark.timing import FORK

DELAY_S = 0.0005
CHILD, PERMANENT = "`aft.start`", "a daemon"
KINDS = (CHILD, PERMANENT)
TITLE = re.compile(r"(?P<what>.+), (?P<store>\w+) 0\.5 ms away, (?P<kind>.+)")
"""The parts of `Distant.title`."""


class Distant:
    """PostgreSQL or Redis behind a relay. Each kind of sidecar has a database of its own."""

    def __init__(self, rig: Rig, name: str) -> None:
        self.rig, self.name = rig, name
        self.is_postgres = name == "PostgreSQL"
        #: Counts what is sent to the store.
        self.requests = FORK.Value("q", 0)
        near = rig.enter_context(servers.postgres()) if self.is_postgres else rig.redis()
        self.url = rig.delayed(near, DELAY_S, self.requests)
        if self.is_postgres:
            for number in (1, 2):
                self.sql().execute(f"CREATE DATABASE kind{number}")
        base = self.url.removesuffix("/postgres") + ("/kind" if self.is_postgres else "/")
        self._urls = {CHILD: f"{base}1", PERMANENT: f"{base}2"}

    def client(self, kind: str) -> aft.Client:
        """Start a further sidecar."""
        url = self._urls[kind]
        if kind == CHILD:
            return self.rig.enter_context(aft.start(url, program=self.rig.program, deadline=60))
        store = "postgres" if self.is_postgres else "redis"
        return self.rig.sidecar(f"--storage={store}", f"--{store}-url={url}", "--create")

    def workers(self, kind: str, count: int) -> list[aft.Client]:
        """Give each worker a child of its own, or one of two daemons."""
        clients = [self.client(kind) for _ in range(count if kind == CHILD else 2)]
        return list(itertools.islice(itertools.cycle(clients), count))

    def sql(self, *, autocommit: bool = True) -> psycopg.Connection[Any]:
        """Connect to the peer's database."""
        database = psycopg.connect(self.url, autocommit=autocommit)
        self.rig.callback(database.close)
        return database

    def redis(self) -> Redis:
        """Connect to the peer's database."""
        return Redis.from_url(self.url)

    def title(self, what: str, kind: str) -> str:
        """Name a figure."""
        return f"{what}, {self.name} 0.5 ms away, {kind}"
