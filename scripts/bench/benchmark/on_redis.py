"""The rows with Redis as the store. The peer goes to the same server without aft."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Any

import aft
from redis import Redis

from benchmark import servers, work
from benchmark.figure import RATE, Figure
from benchmark.rig import TARGET, Rig
from benchmark.timing import PROCESSES, Work, crowds, medians_us

PLAIN = "redis-py, no guarantees"


def _plain_commands(redis: Redis, keys: Iterator[str]) -> None:
    for _ in range(2):
        redis.set(next(keys), work.VALUE)
        redis.get(next(keys))
        redis.get(next(keys))


def pipelined_commands(redis: Redis, keys: Iterator[str]) -> None:
    """Send the commands of the paper's transaction, in one pipeline for each function."""
    for _ in range(2):
        # The library's types depend on its version.
        pipeline: Any = redis.pipeline(transaction=False)
        pipeline.set(next(keys), work.VALUE).get(next(keys)).get(next(keys)).execute()


def _fill(client: aft.Client, url: str) -> None:
    values = dict.fromkeys(work.KEYS, work.VALUE)
    client.put_many(values)
    Redis.from_url(url).mset(values)


def _paper_works(client: aft.Client, url: str) -> tuple[Work, Work]:
    keys = work.popular_keys()
    return partial(work.paper_transaction, client, keys), partial(
        _plain_commands, Redis.from_url(url), keys
    )


def paper(rig: Rig) -> list[Figure]:
    """The paper's transaction."""
    url = rig.redis()
    client = rig.on_redis(url)
    _fill(client, url)
    own, peer = medians_us(rig.effort, *_paper_works(client, url))
    return [Figure("the paper's transaction", "us", own, PLAIN, peer, at_most=0.9)]


def paper_crowd(rig: Rig) -> list[Figure]:
    """Its throughput."""
    url = rig.redis()
    client = rig.on_redis(url)
    _fill(client, url)
    own, peer = crowds(rig.effort, lambda _: _paper_works(client, url))
    title = f"the paper's transaction, {PROCESSES} processes"
    return [Figure(title, RATE, own.per_s, PLAIN, peer.per_s, at_least=1)]


def paper_batch(rig: Rig) -> list[Figure]:
    """The same with one batch for each function."""
    url, keys = rig.redis(), work.popular_keys()
    client = rig.on_redis(url)
    _fill(client, url)
    own, peer = medians_us(
        rig.effort,
        partial(work.paper_in_batches, client, keys),
        partial(pipelined_commands, Redis.from_url(url), keys),
    )
    title = "the paper's transaction, one batch for each function"
    return [Figure(title, "us", own, "redis-py's pipelines, no guarantees", peer, at_most=1.4)]


def paper_steady(rig: Rig) -> list[Figure]:
    """Its throughput while the garbage is collected."""
    url = rig.redis()
    client = rig.on_redis(url, "--txn-timeout=1s", "--txn-lifetime=1s", "--clock-bound=500ms")
    _fill(client, url)
    # The collection begins in the first round, and must not slow the peer. So each has one turn.
    effort = replace(rig.effort, crowd_turn_s=2 * rig.effort.crowd_turn_s)
    (own,) = crowds(effort, lambda _: _paper_works(client, url)[:1])
    time.sleep(rig.effort.settle_s / 5)
    (peer,) = crowds(rig.effort, lambda _: _paper_works(client, url)[1:])
    title = f"the paper's transaction, {PROCESSES} processes, while garbage is collected"
    return [Figure(title, RATE, own.per_s, PLAIN, peer.per_s, at_least=0.9)]


def paper_far(rig: Rig) -> list[Figure]:
    """The same with a Redis that is 0.5 ms away."""
    url = rig.delayed(rig.redis(), 0.0005)
    client = rig.on_redis(url)
    _fill(client, url)
    own, peer = medians_us(rig.effort, *_paper_works(client, url))
    return [Figure("the paper's transaction, Redis 0.5 ms away", "us", own, PLAIN, peer, at_most=0.3)]


def chain(rig: Rig) -> list[Figure]:
    """Two functions on two nodes. The second function reads the write of the first."""
    url, keys = rig.redis(), work.popular_keys()
    here, there = rig.nodes(url, 2)
    _fill(here, url)

    def two_functions() -> None:
        written = next(keys)
        with here.step(
            id=aft.new_id(), name="first", isolation=work.PAPER_LEVEL, token_chars_max=6000
        ) as first:
            first.put(written, work.VALUE)
            first.get(next(keys))
            first.get(next(keys))
        with there.step(first.token, name="last") as second:
            second.put(next(keys), work.VALUE)
            second.get(written)
            second.get(next(keys))
            second.commit()

    own, peer = medians_us(
        rig.effort, two_functions, partial(_plain_commands, Redis.from_url(url), keys)
    )
    return [Figure("two functions on two nodes", "us", own, PLAIN, peer, at_most=2)]


def chain_session(rig: Rig) -> list[Figure]:
    """A chain whose first client also commits, over two daemons that do not know each other."""
    url = rig.redis()

    def commit_and_chain(committer: aft.Client, here: aft.Client, there: aft.Client) -> None:
        committer.run(lambda txn: txn.put("visits", b"1"))
        # A token of this length has room for the value.
        with here.step(id=aft.new_id(), name="first", token_chars_max=6000) as first:
            first.put("cart", work.VALUE)
        time.sleep(0.02)
        with there.step(first.token, name="last") as second:
            second.put("receipt", b"1")
            second.commit()

    busy, quiet, there = (rig.on_redis(url) for _ in range(3))
    own, peer = medians_us(
        rig.effort,
        partial(commit_and_chain, busy, busy, there),
        partial(commit_and_chain, there, quiet, there),
    )
    title = "a commit, then its client's chain with a hop of 20 ms"
    return [Figure(title, "us", own, "the chain's last client commits", peer, at_most=1.2)]


def watched_transfer(redis: Redis) -> None:
    """Make a transfer under an id, with `WATCH` and `MULTI`."""
    payer, payee = work.two_accounts()
    keys = [payer, payee, f"done/{work.new_id()}"]
    # The library's types depend on its version.
    pipeline: Any = redis.pipeline()
    with pipeline:
        pipeline.watch(*keys)
        paid, received, _ = pipeline.mget(keys)
        pipeline.multi()
        pipeline.mset({payer: int(paid or 0) - 1, payee: int(received or 0) + 1})
        pipeline.set(keys[2], b"", ex=7200)
        pipeline.execute()


def transfer(rig: Rig) -> list[Figure]:
    """A transfer that takes effect once."""
    url = rig.redis()
    works = (
        partial(work.transfer_once, rig.on_redis(url)),
        partial(watched_transfer, Redis.from_url(url)),
    )
    own, peer = medians_us(rig.effort, *works)
    return [
        Figure("transfer under an id", "us", own, "redis-py, `WATCH` and `MULTI`", peer, at_most=1.3)
    ]


def typescript(rig: Rig) -> list[Figure]:
    """The same from the TypeScript client, which `scripts/testing/typescript` builds."""
    url = rig.redis()
    rig.on_redis(url)
    transfers = str(int(rig.effort.rounds * rig.effort.turn_s * 4000))
    command = [
        "node",
        str(TARGET / "typescript/bench/transfer.ts"),
        f"{rig.place}/ipc0",
        url,
        transfers,
    ]
    own, peer = map(float, re.findall(r"(\d+) us", subprocess.check_output(command, text=True)))
    title = "transfer under an id, from TypeScript"
    return [Figure(title, "us", own, "ioredis, `WATCH` and `MULTI`", peer, at_most=1.5)]


def counter(rig: Rig) -> list[Figure]:
    """Many processes increment one counter."""
    url = rig.redis()
    increment = partial(rig.on_redis(url).increment, "visits")
    own, peer = crowds(rig.effort, lambda _: (increment, partial(Redis.from_url(url).incr, "visits")))
    title = f"one counter, {PROCESSES} processes"
    return [Figure(title, RATE, own.per_s, "redis-py, `INCR`", peer.per_s, at_least=0.3)]


def hot_key(rig: Rig) -> list[Figure]:
    """Processes on three nodes compete for one key. The worse of increments and updates counts."""
    clients = rig.nodes(rig.redis(), 3)

    def add_one(old: bytes | None) -> bytes:
        return b"%d" % (int(old or 0) + 1)

    def connect(number: int) -> tuple[Work, Work]:
        client = clients[number % len(clients)]
        return partial(client.increment, "counted"), partial(client.update, "updated", add_one)

    both = crowds(rig.effort, connect)
    longest_ms, share = max(one.longest_ms for one in both), min(one.least_share for one in both)
    return [
        Figure("hot key on three nodes: longest call", "ms", longest_ms, at_most=250),
        Figure("hot key on three nodes: least lucky process", "% of the mean", 100 * share, at_least=33),
    ]


def anomalies(rig: Rig) -> list[Figure]:
    """How often the paper's transaction reads a part of another one."""
    seconds = rig.effort.rounds * rig.effort.turn_s
    options = ("--store=redis", "--over=call,plain", f"--seconds={seconds}", f"--warm-up={seconds / 5}")
    ways = {way["way"]: way for way in servers.bench(rig.program, "workload", *options)["ways"]}
    own, peer = (
        1e4 * ways[name]["anomalies"]["fractured_reads"] / max(ways[name]["transactions"], 1)
        for name in ("call", "plain")
    )
    return [Figure("fractured reads among 10,000 transactions", "", own, "Redis alone", peer, at_most=0)]
