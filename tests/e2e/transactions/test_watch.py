"""Watches on real sidecars: on two nodes, over restarts and failovers, and at their limits."""

from __future__ import annotations

import contextlib
import queue
import re
import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import aft
import pytest

from daemon import Daemon, until
from door import Door, put
from http_api import port_of
from ports import free_offset
from redis_server import Redis
from test_ways_in import TOKEN, events, texts, watch

Start = Callable[..., Daemon]
SMALL_INDEX = ("--index-keys-max=10", "--cache-bytes-max=0")
ACCOUNTS = [f"account/{number:02}" for number in range(40)]


class Mirror:
    """A dict that applies what a watch yields in another thread."""

    def __init__(self, states: Iterator[dict[str, Any]]) -> None:
        self.held: dict[str, Any] = {}
        #: All that the dict has held.
        self.history: list[dict[str, Any]] = []
        self._states: queue.SimpleQueue[dict[str, Any]] = queue.SimpleQueue()
        threading.Thread(target=self._follow, args=(states,), daemon=True).start()

    def _follow(self, states: Iterator[dict[str, Any]]) -> None:
        for state in states:
            self._states.put(state)

    def reaches(self, expected: dict[str, Any]) -> None:
        while not self.history or self.held != expected:
            try:
                merged = self.held | self._states.get(timeout=60)
            except queue.Empty:
                assert (bool(self.history), self.held) == (True, expected)
                raise
            self.held = {key: value for key, value in merged.items() if value is not None}
            self.history.append(self.held)


@pytest.fixture
def connect() -> Iterator[Callable[[Daemon], aft.Client]]:
    with contextlib.ExitStack() as stack:
        yield lambda daemon: stack.enter_context(aft.Client(daemon.ipc, deadline=60))


@pytest.fixture
def redis_of(place: Path) -> Iterator[Callable[..., Redis]]:
    with contextlib.ExitStack() as stack:

        def serve(*options: str) -> Redis:
            redis = Redis(place, *options)
            stack.callback(redis.kill)
            return redis.start()

        yield serve


def two_nodes(start: Start, redis: Redis, *options: str) -> list[Daemon]:
    offset, addresses = free_offset(), ("127.0.0.2", "127.0.0.3")
    shared = ("--storage=redis", f"--redis-url={redis.url}", f"--port-offset={offset}", *options)
    return [
        start(*shared, f"--ip={own}", f"--peer={other}:{offset}", name=name)
        for name, own, other in zip("ab", addresses, reversed(addresses), strict=True)
    ]


def write(client: aft.Client, values: dict[str, bytes | None]) -> None:
    def change(txn: aft.Transaction) -> None:
        for key, value in values.items():
            txn.delete(key) if value is None else txn.put(key, value)

    client.run(change)


def mirrors(client: aft.Client, keys: list[str], prefix: str) -> list[Mirror]:
    return [Mirror(client.watch(keys)), Mirror(client.watch(prefix=prefix))]


def all_reach(watchers: list[Mirror], expected: dict[str, Any]) -> None:
    for watcher in watchers:
        watcher.reaches(expected)


def reads_of_store(daemon: Daemon) -> float:
    calls = (
        r'aft_store_call_seconds_count{call="(?:\w*(?<!set_latest_)versions|keys|read_latest)"} (\d+)'
    )
    return sum(map(float, re.findall(calls, daemon.admin("/metrics"))))


@pytest.mark.parametrize("options", [(), SMALL_INDEX], ids=["whole index", "small index"])
def test_watchers_on_both_nodes_see_whole_transfers_in_order(
    start: Start, redis_of: Callable[..., Redis], connect: Callable[..., aft.Client], options: tuple[str]
) -> None:
    clients = [connect(node) for node in two_nodes(start, redis_of(), *options)]
    # Money moves only to the next account, so the sum of the first ones never grows.
    balances = dict.fromkeys(ACCOUNTS, 100)
    write(clients[0], dict.fromkeys(ACCOUNTS, b"100"))
    watchers = [one for client in clients for one in mirrors(client, ACCOUNTS, "account/")]
    for number in range(60):
        payer, payee = ACCOUNTS[number * 7 % 39], ACCOUNTS[number * 7 % 39 + 1]
        balances[payer] -= 1
        balances[payee] += 1
        write(clients[0], {key: b"%d" % balances[key] for key in (payer, payee)})
    all_reach(watchers, {key: b"%d" % balance for key, balance in balances.items()})
    for watcher in watchers:
        states = [[int(held[key]) for key in ACCOUNTS] for held in watcher.history if held]
        assert {sum(state) for state in states} == {4_000}
        weights = [sum(place * balance for place, balance in enumerate(state)) for state in states]
        assert weights == sorted(weights)


@pytest.mark.parametrize("options", [(), SMALL_INDEX], ids=["whole index", "small index"])
def test_a_watch_outlasts_its_sidecar_and_misses_no_deletion(
    start: Start, redis_of: Callable[..., Redis], connect: Callable[..., aft.Client], options: tuple[str]
) -> None:
    writing, watching = two_nodes(start, redis_of(), *options)
    writer, values = connect(writing), dict.fromkeys(ACCOUNTS, b"1")
    write(writer, {**values})
    watchers = mirrors(connect(watching), ACCOUNTS, "account/")
    all_reach(watchers, values)
    watching.kill()
    write(writer, {ACCOUNTS[0]: None, ACCOUNTS[1]: b"2"})
    start(*watching.arguments, name="b")
    del values[ACCOUNTS[0]]
    all_reach(watchers, values | {ACCOUNTS[1]: b"2"})
    assert all(len(one.history[-2]) == len(ACCOUNTS) for one in watchers)
    write(writer, dict.fromkeys(ACCOUNTS))
    all_reach(watchers, {})


def test_a_watch_follows_a_failover_that_loses_commits(
    start: Start, redis_of: Callable[..., Redis], connect: Callable[..., aft.Client]
) -> None:
    master = redis_of("--repl-diskless-sync-delay", "0")
    replica = redis_of("--replicaof", "127.0.0.1", str(master.port))
    until(lambda: "master_link_status:up" in replica.cli("INFO", "replication"))
    clients = [connect(node) for node in two_nodes(start, master, "--redis-wait=0")]
    watchers = [one for client in clients for one in mirrors(client, ["a/1", "a/2", "a/3"], "a/")]
    write(clients[0], {"a/1": b"kept", "a/2": b"kept"})
    until(lambda: replica.cli("ZCARD", "aft:{0}:log") == "1")
    replica.cli("REPLICAOF", "NO", "ONE")
    write(clients[0], {"a/2": None, "a/3": b"lost"})
    all_reach(watchers, {"a/1": b"kept", "a/3": b"lost"})
    # The replica takes over the master's address.
    master.kill()
    assert replica.cli("CONFIG", "SET", "port", str(master.port)) == "OK"
    all_reach(watchers, {"a/1": b"kept", "a/2": b"kept"})
    write(clients[1], {"a/1": None})
    all_reach(watchers, {"a/2": b"kept"})


def test_an_expiry_wakes_watchers_on_both_nodes(
    start: Start, redis_of: Callable[..., Redis], connect: Callable[..., aft.Client]
) -> None:
    clients = [connect(node) for node in two_nodes(start, redis_of(), *SMALL_INDEX)]
    watchers = [one for client in clients for one in mirrors(client, ["a/1", "a/2"], "a/")]
    all_reach(watchers, {})
    with clients[0].transaction() as txn:
        txn.put("a/1", b"stays")
        txn.put("a/2", b"goes", ttl=2)
    write(clients[0], dict.fromkeys(ACCOUNTS, b"evicts"))
    all_reach(watchers, {"a/1": b"stays"})
    assert clients[1].get("a/2") is None


def test_an_idle_watch_of_evicted_keys_makes_no_call_to_the_store(
    start: Start, door_of: Callable[[Daemon], Door]
) -> None:
    daemon = start(*SMALL_INDEX)
    door = door_of(daemon)
    door.do(*(put(key) for key in ACCOUNTS))
    until(lambda: daemon.counter("aft_index_keys") < len(ACCOUNTS))
    steps: list[dict[str, Any]] = [{"keys": ACCOUNTS}, {"prefix": "account/"}]
    for step in steps:
        (first,) = door.do({"watch": step}).results
        assert (len(first.entries), first.is_complete) == (len(ACCOUNTS), True)
        step.update(cursor=first.cursor, wait_ms=20)
    calls = reads_of_store(daemon)
    assert calls > 0
    for step in steps * 20:
        (idle,) = door.do({"watch": step}).results
        assert (len(idle.entries), idle.is_complete) == (0, False)
    assert reads_of_store(daemon) == calls
    door.do(put(ACCOUNTS[3], b"new"))
    for step in steps:
        (news,) = door.do({"watch": step}).results
        assert {entry.key: entry.value for entry in news.entries}[ACCOUNTS[3]] == b"new"


def test_a_watcher_that_does_not_read_costs_bounded_memory(
    start: Start, door_of: Callable[[Daemon], Door]
) -> None:
    daemon = start("--http=127.0.0.1:0", "--cache-bytes-max=0")
    door, value = door_of(daemon), b"x" * 200_000
    responses = [watch(daemon, "prefix=a/&encoding=text") for _ in range(10)]
    for number in range(150):
        door.do(put("a/large", b"%03d" % number + value))

    door.do(put("a/large", b"last"))
    # A sidecar that kept the states for its watchers would send all of them.
    stream, count = events(responses[0]), 0
    while texts(next(stream)) != {"a/large": "last"}:
        count += 1
    assert count < 75


def test_rights_that_are_withdrawn_end_a_watch_before_the_next_change(
    start: Start, place: Path, door_of: Callable[[Daemon], Door]
) -> None:
    entry, file = f"[[token]]\nname = 'page'\ntoken = '{TOKEN}'\nprefixes = ", place / "tokens.toml"
    file.write_text(f"{entry}['a/', 'b/']")
    daemon = start("--storage=memory", "--http=127.0.0.1:0", f"--tokens={file}")
    assert watch(daemon, f"prefix=&access_token={TOKEN}").status == 403
    withdrawn, kept = (
        events(watch(daemon, f"prefix={prefix}&encoding=text&access_token={TOKEN}"))
        for prefix in ("a/", "b/")
    )
    assert texts(next(withdrawn)) == texts(next(kept)) == {}
    file.write_text(f"{entry}['b/']")
    assert [last["code"] for last in withdrawn] == ["FORBIDDEN"]
    door_of(daemon).do(put("a/1", b"secret"), put("b/1", b"open"))
    assert texts(next(kept)) == {"b/1": "open"}
    until(lambda: daemon.counter("aft_watches") == 1)


def test_watches_have_a_limit_and_a_metric(start: Start, connect: Callable[..., aft.Client]) -> None:
    daemon = start("--storage=memory", "--watches-max=2", "--http=127.0.0.1:0")
    client = connect(daemon)
    local = client.watch(["a"])
    assert next(local) == {"a": None}
    host, _, port = port_of(daemon).partition(":")
    with socket.create_connection((host, int(port))) as page:
        page.sendall(b"GET /v1/watch?prefix=a HTTP/1.1\r\nHost: localhost\r\n\r\n")
        until(lambda: daemon.counter("aft_watches") == 2)
        with pytest.raises(aft.AftError, match="--watches-max"):
            next(client.watch(["b"]))
        client.put("a", b"1")
        assert next(local) == {"a": b"1"}
    # Watchers that leave free their places at once.
    local.close()
    until(lambda: daemon.counter("aft_watches") == 0)
    assert next(client.watch(["b"])) == {"b": None}
