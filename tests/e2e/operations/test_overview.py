"""What operators see of a running daemon: its events, its metrics, and the commands that ask it."""

from __future__ import annotations

import collections
import contextlib
import fcntl
import http.client
import json
import os
import re
import select
import socket
import struct
import subprocess
import termios
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import aft
import pytest

from cluster import Cluster
from daemon import BINARY, Daemon, Served, run, until
from redis_server import Redis
from wire import Raw

VIEWERS_MAX = 32


@pytest.fixture
def client(daemon: Daemon) -> Iterator[aft.Client]:
    with aft.Client(daemon.ipc, deadline=60) as client:
        yield client


@contextlib.contextmanager
def request(daemon: Served, path: str, method: str = "GET", **headers: str) -> Iterator[Any]:
    with contextlib.closing(http.client.HTTPConnection(daemon.admin_address, timeout=60)) as connection:
        connection.request(method, path, headers=headers)
        with connection.getresponse() as response:
            yield response


def events(response: Any) -> Iterator[tuple[str, Any]]:
    while True:
        name, data, _ = (response.readline().decode() for _ in range(3))
        yield name.removeprefix("event: ").strip(), json.loads(data.removeprefix("data: "))


def overview(daemon: Served) -> Any:
    return json.loads(daemon.admin("/overview"))


def ask(daemon: Served, *command: str) -> Any:
    ended = run(*command, "--json", "--timeout=25", "--admin", daemon.admin_address)
    assert ended.returncode == 0, ended.stderr
    return json.loads(ended.stdout)


def conflict(client: aft.Client, key: str, rival: aft.Client | None = None) -> None:
    with pytest.raises(aft.Conflict), client.transaction(isolation="update-atomic") as txn:  # noqa: PT012
        txn.get(key)
        other = threading.Thread(target=(rival or client).put, args=(key, b"first"))
        other.start()
        other.join()
        txn.put(key, b"second")


def test_the_history_counts_each_transaction_once(daemon: Daemon, client: aft.Client) -> None:
    for _ in range(7):
        client.run(lambda txn: txn.put("k", b"v"))
    for _ in range(3):
        client.run(lambda txn: txn.get_many(["k", "nothing"]))
    conflict(client, "k")
    requests = daemon.counter("aft_request_seconds_count")

    def totals() -> collections.Counter[str]:
        with request(daemon, "/events") as response:
            name, history = next(events(response))
        assert name == "history"
        found: collections.Counter[str] = collections.Counter()
        for sample in history["samples"]:
            found.update(sample["aborts"] | sample["reads"], requests=sum(sample["requests"]))
            found.update(commits=sample["commits"], read_only=sample["read_only"])
        return +found

    until(lambda: totals()["requests"] >= requests, 60)
    expected = {"commits": 8, "read_only": 3, "conflict": 1, "cache": 4, "missing": 3}
    assert totals() == {**expected, "requests": requests}


def test_hot_keys_and_errors_with_their_advice(daemon: Daemon, client: aft.Client) -> None:
    def hottest() -> Any:
        conflict(client, "contested")
        client.get_many([f"cold/{os.urandom(8).hex()}" for _ in range(3)])
        return overview(daemon)["hot_keys"][:1]

    (hot,) = until(lambda: [hot for hot in hottest() if hot["conflicts"]], 60)
    assert hot["key"] == "contested"
    with Raw(daemon.ipc) as raw:
        for _ in range(50):
            raw.push["get"].send(b"\xff\xff")
        # The log has only one of these lines for each second.
        until(
            lambda: (
                ("INVALID", 50) in [(one["code"], one["count"]) for one in overview(daemon)["errors"]]
            ),
            60,
        )
    errors = {error["code"]: error for error in overview(daemon)["errors"]}
    assert "contested" in errors["CONFLICT"]["detail"]
    assert "run the transaction again" in errors["CONFLICT"]["advice"]
    assert errors["INVALID"]["name"] == "request.invalid"


def test_the_overview_has_the_users_keys_replays_and_memory(daemon: Daemon, client: aft.Client) -> None:
    def replayed() -> Any:
        name = aft.new_id()
        for _ in range(2):
            client.run(lambda txn: txn.put("mine", b"v") or "result", id=name)
        found = overview(daemon)
        return found["sample"]["replays"] and found

    found = until(replayed, 60)
    assert [hot["key"] for hot in found["hot_keys"]] == ["mine"]
    assert found["sample"]["memory_bytes"] > found["sample"]["cached_bytes"] > 0
    screen = run("top", "--admin", daemon.admin_address).stdout
    assert all(text in screen for text in ("replays/s", "memory", "cache"))


def test_metrics_say_where_reads_come_from_and_where_commits_wait(start: Callable[..., Daemon]) -> None:
    first = start()
    with Raw(first.ipc) as raw:
        raw.write({"k": b"v"})
    assert first.terminate() == 0
    daemon = start()
    with Raw(daemon.ipc) as raw:
        tid = raw.start().id
        raw.put({"own": b"v"}, tid)
        for keys in (["k", "own", "a", "b", "c"], ["k"], ["k"]):
            raw.get(keys, tid)
        raw.end(tid)
    text = daemon.admin("/metrics")
    reads = dict(re.findall(r'aft_read_keys_total\{source="(\w+)"\} (\d+)', text))
    assert reads == {"store": "1", "cache": "2", "own_write": "1", "missing": "3"}
    phases = dict(re.findall(r'aft_commit_phase_seconds_count\{phase="(\w+)"\} (\d+)', text))
    assert phases == {"queue": "1", "prepare": "1", "store": "1"}
    assert 'aft_store_call_seconds_count{call="versions"} 1' in text


def test_gossip_is_measured_for_each_member(cluster: Cluster) -> None:
    watcher, live, dead = cluster

    def states() -> dict[str, str]:
        return {row["node"]: row["state"] for row in overview(watcher.daemon)["nodes"]}

    # An overview is up to a second old, and a member is also silent before its first message.
    until(lambda: states() == {live.name: "live", dead.name: "live"}, 60)
    assert watcher.daemon.admin("/metrics").count("aft_gossip_lag_seconds{") == 2
    dead.daemon.kill()
    until(lambda: states() == {live.name: "live", dead.name: "silent"}, 60)
    silence = rf'aft_gossip_silence_seconds\{{peer="{dead.name}"\}} (\S+)'
    assert float(re.findall(silence, watcher.daemon.admin("/metrics"))[0]) >= 4


def test_the_lag_is_the_time_that_a_commit_waits_for_gossip(cluster_of: Callable[..., Cluster]) -> None:
    watcher, writer = cluster_of(2, "--gossip-interval=1s")

    def lag() -> float:
        writer.raw.write({os.urandom(8).hex(): b"v"})
        return watcher.daemon.counter("aft_gossip_lag_seconds")

    assert until(lambda: (seconds := lag()) > 0.5 and seconds, 60) < 60


def test_a_conflict_is_no_failure_of_the_store(place: Path, start: Callable[..., Daemon]) -> None:
    redis = Redis(place).start()
    try:
        daemon = start("--storage=redis", "--redis-url", redis.url)
        other = start("--storage=redis", "--redis-url", redis.url, "--port-offset=10", name="other")
        with aft.Client(daemon.ipc, deadline=60) as client, aft.Client(other.ipc, deadline=60) as rival:
            # Only the store finds the conflict, unless the node has just read the log.
            while not daemon.counter("aft_store_call_errors_total"):
                conflict(client, "k", rival)
        assert daemon.terminate() == 0
        assert "CONFLICT" not in daemon.logged()
    finally:
        redis.kill()


def test_txns_lists_the_oldest_first_with_what_they_wait_for(
    place: Path, start: Callable[..., Daemon]
) -> None:
    redis = Redis(place).start()
    try:
        daemon = start("--storage=redis", "--redis-url", redis.url)
        assert run("txns", "--admin", daemon.admin_address).stdout == "no transaction runs\n"
        with Raw(daemon.ipc) as raw:
            older, younger = raw.start("older").id, raw.start().id
            raw.get(["a", "b"], older)
            raw.put({"k": b"value"}, younger)
            listed = [(row["attempt"], row["reads"], row["writes"]) for row in ask(daemon, "txns")]
            assert listed == [(older, 2, 0), (younger, 0, 1)]
            assert len(ask(daemon, "txns", "--limit=1")) == 1
            redis.cli("CLIENT", "PAUSE", "600000", "WRITE")
            raw.send("commit", raw.commit_request(younger))
            waits = ["the client", "the store's decision"]
            until(lambda: [row["waits_for"] for row in ask(daemon, "txns")] == waits, 60)
            assert re.search(
                rf"^{older} .* the client$",
                run("txns", "--admin", daemon.admin_address).stdout,
                re.MULTILINE,
            )
    finally:
        redis.kill()


def test_explain_names_the_writer_and_the_nodes_that_have_the_value(cluster: Cluster) -> None:
    writer, reader, other = cluster
    key = "a key/with?odd&signs\x1b[2J"
    attempt = writer.raw.write({key: b"secret", "sibling": b"2"}, "order-17")
    until(lambda: reader.raw.get(key)[key] == b"secret", 60)
    report = ask(writer.daemon, "explain", key, "--node", reader.daemon.admin_address)
    (version,) = report["versions"]
    assert (version["attempt"], version["written_by"]) == (attempt, writer.name)
    assert (version["written_with"], version["deleted"]) == (["sibling"], False)
    assert version["timestamp_ns"] == writer.raw.payloads([key])[key].timestamp
    assert version["cached_on"] == [writer.name, reader.name]
    assert report["not_asked"] == [other.name]
    (version,) = until(lambda: ask(other.daemon, "explain", key)["versions"], 60)
    assert version["cached_on"] == []

    writer.client.delete(key)
    text = run("explain", key, "--admin", writer.daemon.admin_address, "--node=127.0.0.1:9").stdout
    assert re.search(r"^newest +deleted 2\d+-", text, re.MULTILINE)
    assert "no daemon answers at 127.0.0.1:9" in text
    assert "secret" not in text + json.dumps(report)
    assert "\x1b" not in text
    assert ask(writer.daemon, "explain", "never written")["versions"] == []
    assert run("explain", "\x01" * 15_000, "--admin", writer.daemon.admin_address).returncode == 0


def test_questions_to_a_store_that_hangs_leave_room_for_probes(
    place: Path, start: Callable[..., Daemon]
) -> None:
    redis = Redis(place).start()
    try:
        daemon = start("--storage=redis", "--redis-url", redis.url)
        redis.cli("CLIENT", "PAUSE", "600000")
        ended = run("explain", "k", "--timeout=25", "--admin", daemon.admin_address)
        assert (ended.returncode, "not known" in ended.stdout) == (1, True)

        def status(_: int) -> int:
            with request(daemon, "/explain?key=k") as response:
                return int(response.status)

        with ThreadPoolExecutor(20) as threads:
            assert set(threads.map(status, range(20))) == {200, 503}
    finally:
        redis.kill()


def test_the_log_level_changes_while_the_daemon_runs(start: Callable[..., Daemon]) -> None:
    daemon = start("--storage=memory", "--log-format=json")
    with aft.Client(daemon.ipc, deadline=60) as client:
        conflict(client, "unlogged")
        assert ask(daemon, "log-level") == {"log": "warn"}
        assert ask(daemon, "log-level", "aft=debug") == {"log": "aft=debug"}
        refused = run("log-level", "loud", "--admin", daemon.admin_address)
        assert (refused.returncode, "use error, warn" in refused.stderr) == (1, True)
        conflict(client, "logged")
        ask(daemon, "log-level", "warn")
        conflict(client, "unlogged")
    assert daemon.terminate() == 0
    lines = [json.loads(line)["fields"] for line in daemon.logged().splitlines()]
    (refusal,) = (line for line in lines if line.get("event") == "request.refused")
    assert (refusal["code"], refusal["reason"]) == ("CONFLICT", "conflict")
    assert "of logged" in refusal["message"]


@pytest.mark.parametrize("command", [("top",), ("txns",), ("explain", "k"), ("log-level",)])
def test_a_wrong_address_gets_a_clear_text(start: Callable[..., Daemon], command: tuple[str]) -> None:
    daemon = start("--storage=memory", "--http=127.0.0.1:0")
    for address, why in [("127.0.0.1:9", "no daemon answers"), (daemon.url("http")[7:], "not an admin")]:
        ended = run(*command, "--admin", address)
        assert (ended.returncode, ended.stdout, why in ended.stderr) == (1, "", True), ended.stderr


def test_a_web_site_cannot_read_or_change_a_daemon_on_loopback(daemon: Daemon) -> None:
    paths = ["/overview", "/events", "/status", "/transactions", "/explain?key=k", "/log-level"]
    paths.append("/outcome?id=a")
    for method, path in [*(("GET", path) for path in paths), ("PUT", "/log-level?log=off")]:
        with request(daemon, path, method, Host="evil.example") as response:
            assert response.status == 403, path
        with request(daemon, path, method, Host="localhost") as response:
            assert response.status == 200, path


def test_two_hundred_viewers_leave_room_for_probes_and_requests(
    daemon: Daemon, client: aft.Client
) -> None:
    with contextlib.ExitStack() as stack:
        viewers = [stack.enter_context(request(daemon, "/events")) for _ in range(200)]
        assert [viewer.status for viewer in viewers] == [200] * VIEWERS_MAX + [503] * (200 - VIEWERS_MAX)
        assert "32 viewers watch this daemon" in run("top", "--admin", daemon.admin_address).stderr
        assert daemon.readiness()["ready"]
        client.put("k", b"v")
        # No stream has made way for the later connections.
        for viewer in viewers[:VIEWERS_MAX]:
            next(one for name, one in events(viewer) if name == "overview" and one["hot_keys"])
    until(lambda: run("top", "--admin", daemon.admin_address).returncode == 0, 60)


def test_a_viewer_that_reads_nothing_delays_no_other(daemon: Daemon) -> None:
    host, port = daemon.admin_address.split(":")
    with socket.socket() as slow:
        slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1)
        slow.connect((host, int(port)))
        slow.sendall(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
        with request(daemon, "/events") as response:
            stream = (one["sample"]["at_ms"] for name, one in events(response) if name == "overview")
            times = [next(stream) for _ in range(4)]
    assert times == sorted(set(times))


def test_top_prints_one_screen_without_a_terminal(daemon: Daemon, raw: Raw) -> None:
    tid = raw.start("order-17").id

    def screen() -> str:
        raw.put({"hot\x1b[2J": b"v"}, tid)
        return run("top", "--admin", daemon.admin_address).stdout

    shown = until(lambda: "hot\\u{1b}" in (text := screen()) and tid in text and text, 60)
    assert shown.startswith("aft sidecar 127.0.0.1")
    assert "\x1b" not in shown
    assert ask(daemon, "top")["transactions"][0]["attempt"] == tid


@pytest.mark.parametrize("end", ["key", "signal"])
def test_top_follows_a_daemon_and_leaves_the_terminal_as_it_was(
    daemon: Daemon, raw: Raw, end: str
) -> None:
    window, terminal = os.openpty()
    # Echo, line editing and signals.
    before = termios.tcgetattr(terminal)[3]

    def wait_for(text: bytes) -> None:
        shown = b""
        while text not in shown:
            assert select.select([window], [], [], 60)[0], shown
            shown += os.read(window, 1 << 16)

    def resize(rows: int, columns: int) -> None:
        fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    resize(40, 120)
    command = [BINARY, "top", "--admin", daemon.admin_address]
    top = subprocess.Popen(
        command, stdin=terminal, stdout=terminal, stderr=terminal, start_new_session=True
    )
    try:
        wait_for(b"ready")
        raw.start("order-17")
        wait_for(b"order-17")
        for size in ((2, 3), (24, 80)):
            resize(*size)
            wait_for(b"\x1b[2J")
        daemon.kill()
        wait_for(b"answers")
        if end == "key":
            os.write(window, b"q")
        else:
            top.terminate()
        wait_for(b"\x1b[?1049l")
        assert top.wait(60) == 0
        assert termios.tcgetattr(terminal)[3] == before
    finally:
        top.kill()
        top.wait()
        os.close(window)
        os.close(terminal)
