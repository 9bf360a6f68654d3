"""The row for garbage in a store that only children of `aft.start` use."""

from __future__ import annotations

import random
import time
from concurrent.futures import ThreadPoolExecutor

import aft
import psycopg
from redis import Redis

from benchmark import servers, work
from benchmark.figure import Figure
from benchmark.rig import Rig

COMMITS_PER_S, CHILDREN = 500, 8
FLAGS = ["--txn-lifetime=2s", "--txn-timeout=2s", "--clock-bound=1s", "--retry-window=20s"]
"""With these times, a version is garbage some seconds after its successor."""


def _stored_commits(url: str) -> int:
    if url.startswith("redis"):
        return int(Redis.from_url(url).zcard("aft:{0}:log"))
    with psycopg.connect(url) as database:
        return sum(count for (count,) in database.execute("SELECT count(entry) FROM aft.outcomes"))


def _overwrite(client: aft.Client, seconds: float) -> int:
    """Commit at this child's share of the rate. Returns the number of commits."""
    began, commits = time.monotonic(), 0
    while not commits or time.monotonic() < began + seconds:
        client.put(random.choice(work.ACCOUNTS), b"0")
        commits += 1
        time.sleep(max(0, began + commits * CHILDREN / COMMITS_PER_S - time.monotonic()))
    return commits


def _figures(rig: Rig, name: str) -> list[Figure]:
    url = rig.redis() if name == "Redis" else rig.enter_context(servers.postgres())
    seconds = rig.effort.settle_s
    clients = [
        rig.enter_context(aft.start(url, program=rig.program, flags=FLAGS, deadline=60))
        for _ in range(CHILDREN if seconds else 1)
    ]
    made, figures = 0, []
    with ThreadPoolExecutor(CHILDREN) as pool:
        for half in (1, 2):
            made += sum(pool.map(lambda client: _overwrite(client, seconds), clients))
            title = f"commits in {name} after {half * seconds:g} s of overwrites by children"
            figures.append(Figure(title, "", _stored_commits(url), "all commits", made))
    return figures


def child_garbage(rig: Rig) -> list[Figure]:
    """What stays of 500 commits a second, while only children collect garbage."""
    figures = []
    for name in ("Redis", "PostgreSQL"):
        with Rig(rig.program, rig.effort) as own:
            figures += _figures(own, name)
    return figures
