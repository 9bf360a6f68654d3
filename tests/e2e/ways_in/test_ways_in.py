"""Ranges, watches and the queue over HTTP, gRPC and the command line."""

from __future__ import annotations

import contextlib
import http.client
import json
import socket
import subprocess
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from daemon import BINARY, Daemon, run, until
from door import Door
from grpc_client import Grpc
from http_api import Http, in_base64, path_of, port_of

PORTS = ("--storage=memory", "--http=127.0.0.1:0", "--grpc=127.0.0.1:0")
TOKEN = "0123456789abcdef"


@pytest.fixture
def daemon(start: Callable[..., Daemon]) -> Daemon:
    return start(*PORTS)


def write(daemon: Daemon, values: dict[str, bytes | None]) -> None:
    changes = [{"key": key, "value": value and in_base64(value)} for key, value in values.items()]
    assert Http(daemon)("POST", "/v1/write", {"changes": changes}).status == 204


def watch(daemon: Daemon, query: str, **headers: str) -> http.client.HTTPResponse:
    connection = http.client.HTTPConnection(port_of(daemon), timeout=30)
    # With this header, closing the response closes the connection.
    connection.request("GET", f"/v1/watch?{query}", headers={"Connection": "close", **headers})
    return connection.getresponse()


def events(response: http.client.HTTPResponse) -> Iterator[dict[str, Any]]:
    assert (response.status, response.headers["content-type"]) == (200, "text/event-stream")
    return events_in(response)


def events_in(lines: Iterable[bytes]) -> Iterator[dict[str, Any]]:
    """The members of each event's data, with its other fields."""
    fields: dict[str, str] = {}
    for line in (part for whole in lines for part in whole.splitlines()):
        if line:
            name, _, text = line.decode().partition(": ")
            fields[name] = text
        else:
            if "data" in fields:
                yield json.loads(fields.pop("data")) | fields
            fields = {}


def texts(event: dict[str, Any]) -> dict[str, str | None]:
    return {entry["key"]: entry.get("text") for entry in event["entries"]}


def test_a_reverse_listing_keeps_its_bounds(daemon: Daemon) -> None:
    write(daemon, dict.fromkeys("abcde", b"1"))
    page = Http(daemon)("GET", "/v1/keys?reverse=true&start_after=a&end_before=e&limit=2").json
    assert page == {"keys": [{"key": "d"}, {"key": "c"}], "next": "c"}
    options = ("--reverse", "--after=a", "--before=e", f"--ipc-dir={daemon.ipc}")
    assert run("scan", *options).stdout == "d\nc\nb\n"


def test_a_watch_sends_each_state_as_one_event_until_the_drain(daemon: Daemon) -> None:
    large = {f"a/{number}": b"x" * 600_000 for number in range(3)}
    write(daemon, {**large})
    stream = events(watch(daemon, "prefix=a/&encoding=text"))
    first = next(stream)
    assert (first["reset"], texts(first).keys()) == (True, large.keys())
    write(daemon, {"a/0": None, "a/1": b"new", "b": b"other"})
    second = next(stream)
    assert (second["reset"], texts(second)) == (False, {"a/0": None, "a/1": "new"})
    assert daemon.terminate() == 0
    assert [(last["event"], last["reason"]) for last in stream] == [("problem", "draining")]


def test_a_watch_that_resumes_misses_no_deletion(daemon: Daemon) -> None:
    write(daemon, {"a": b"1", "b": b"1"})
    with watch(daemon, "prefix=&encoding=text") as response:
        first = next(events(response))
    write(daemon, {"a": None})
    second = next(events(watch(daemon, "prefix=&encoding=text", **{"Last-Event-ID": first["id"]})))
    held = texts(second) if second["reset"] else texts(first) | texts(second)
    assert {key for key, text in held.items() if text} == {"b"}


def test_curl_prints_a_change_and_resumes_after_a_restart(start: Callable[..., Daemon]) -> None:
    @contextlib.contextmanager
    def curl(daemon: Daemon, *options: str) -> Iterator[Iterator[dict[str, Any]]]:
        url = f"{daemon.url('http')}/v1/watch?prefix=&encoding=text"
        command = ["curl", "-sN", "--noproxy", "*", "--max-time", "60", *options, url]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            assert process.stdout
            try:
                yield events_in(process.stdout)
            finally:
                process.kill()

    daemon = start("--http=127.0.0.1:0")
    with curl(daemon) as stream:
        assert texts(next(stream)) == {}
        write(daemon, {"a": b"1", "b": b"1"})
        last = next(stream)
        assert texts(last) == {"a": "1", "b": "1"}
    daemon.kill()
    daemon = start("--http=127.0.0.1:0")
    write(daemon, {"a": None})
    with curl(daemon, "--header", f"Last-Event-ID: {last['id']}") as stream:
        resumed = next(stream)
    assert (resumed["reset"], texts(resumed)) == (True, {"b": "1"})


def is_reset(connection: socket.socket) -> bool:
    try:
        connection.send(b"\n")
    except ConnectionError:
        return True
    return False


def test_a_reader_that_stalls_loses_its_stream_and_delays_no_other(daemon: Daemon) -> None:
    for number in range(16):
        assert Http(daemon)("PUT", path_of(f"large/{number}"), b"x" * (1 << 20)).status == 204
    host, port = port_of(daemon).split(":")
    with socket.socket() as stalled:
        stalled.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        stalled.connect((host, int(port)))
        stalled.sendall(b"GET /v1/watch?prefix=large/ HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        assert stalled.recv(12) == b"HTTP/1.1 200"
        other = events(watch(daemon, "key=a&encoding=text"))
        next(other)
        write(daemon, {"a": b"1"})
        assert texts(next(other)) == {"a": "1"}
        # The sidecar resets a closed connection that gets further bytes.
        until(lambda: is_reset(stalled), 60)
        write(daemon, {"a": b"2"})
        assert texts(next(other)) == {"a": "2"}


def test_streams_leave_connections_for_other_clients(
    place: Path, request: pytest.FixtureRequest
) -> None:
    daemon = Daemon(place, PORTS, {}, on=("sh", "-c", 'ulimit -n 1024; exec "$0" "$@"'))
    request.addfinalizer(daemon.kill)
    daemon.wait_until_ready()
    streams = []
    while (response := watch(daemon, "key=a")).status == 200:
        streams.append(response)
    assert len(streams) > 1
    assert json.load(response)["reason"] == "too_many_watches"
    # An EventSource would give up after the status of an error.
    (problem,) = events(watch(daemon, "key=a", Accept="text/event-stream"))
    assert (problem["event"], problem["reason"]) == ("problem", "too_many_watches")
    write(daemon, {"a": b"1"})
    streams.pop().close()
    until(lambda: watch(daemon, "key=a").status == 200)


def test_line_breaks_in_keys_and_values_stay_inside_of_their_event(daemon: Daemon) -> None:
    key = "a\n\nevent: problem"
    write(daemon, {key: b"[1,\r\n\n2]"})
    event = next(events(watch(daemon, "prefix=a&encoding=json")))
    assert [(entry["key"], entry["json"]) for entry in event["entries"]] == [(key, [1, 2])]


def test_a_wrong_watch_is_refused_before_its_stream(daemon: Daemon) -> None:
    for query in ("", "key=a&prefix=a", "prefix=a&prefix=b", "key=a&encoding=hex", "keys=a"):
        assert Http(daemon)("GET", f"/v1/watch?{query}").code == "INVALID", query


@pytest.mark.parametrize(("then", "code"), [("# none", "UNAUTHENTICATED"), ("{}['b']", "FORBIDDEN")])
def test_a_watch_ends_with_its_rights(
    start: Callable[..., Daemon], place: Path, then: str, code: str
) -> None:
    entry, file = f"[[token]]\nname = 'page'\ntoken = '{TOKEN}'\nprefixes = ", place / "tokens.toml"
    file.write_text(f"{entry}['a']")
    daemon = start(*PORTS, f"--tokens={file}")
    assert Http(daemon)("GET", f"{path_of('a')}?access_token={TOKEN}").status == 401
    response = watch(daemon, f"key=a&access_token={TOKEN}")
    assert response.headers["access-control-allow-origin"] == "*"
    stream = events(response)
    assert texts(next(stream)) == {"a": None}
    file.write_text(then.format(entry))
    assert [last["code"] for last in stream] == [code]


def grpc_of(daemon: Daemon) -> Grpc:
    return Grpc(daemon.url("grpc").partition("://")[2])


def test_grpc_scans_in_reverse(daemon: Daemon) -> None:
    write(daemon, {f"{number:04}": b"1" for number in range(2_500)})
    with grpc_of(daemon) as client:
        pages = client.stream("aft.v1.Aft", "Scan", start_after="0009", end_before="2400", reverse=True)
        keys = [int(entry.key) for page in pages for entry in page.entries]
    assert keys == list(range(2_399, 9, -1))


def test_grpc_watches_keys_until_the_drain(daemon: Daemon) -> None:
    with grpc_of(daemon) as client:
        stream = client.stream("aft.v1.Aft", "Watch", keys=["a", "b"])
        assert [entry.HasField("value") for entry in next(stream).entries] == [False, False]
        write(daemon, {"a": b"1", "b": b"2\n"})
        assert [entry.value for entry in next(stream).entries] == [b"1", b"2\n"]
        assert daemon.terminate() == 0
        with pytest.raises(grpc.RpcError):
            next(stream)
        assert stream.code() == grpc.StatusCode.UNAVAILABLE


def test_aft_watch_outlasts_a_restart(start: Callable[..., Daemon]) -> None:
    daemon = start("--http=127.0.0.1:0")
    write(daemon, {"a": b"1", "b": b"2\n"})
    printed = run("watch", "a", "b", "c", "--limit=1", f"--ipc-dir={daemon.ipc}").stdout
    assert printed == "a\t1\nb\t2\\n\nc\n\n"
    command = [BINARY, "watch", "--prefix=", "--limit=2", "--json", f"--ipc-dir={daemon.ipc}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout
            assert len(json.loads(process.stdout.readline())["entries"]) == 2
            daemon.kill()
            write(start("--http=127.0.0.1:0"), {"a": None})
            assert json.loads(process.stdout.readline()) == {"entries": [{"key": "a", "value": None}]}
            assert process.wait(60) == 0
        finally:
            process.kill()


def test_a_message_stays_with_its_consumer_across_connections(daemon: Daemon) -> None:
    def post(path: str, **body: Any) -> Any:
        answer = Http(daemon)("POST", f"/v1/{path}", body, {"Connection": "close"})
        assert answer.status == 200, answer
        assert answer.headers["aft-session-token"] or path not in ("queue/emit", "queue/cancel")
        return answer.json

    group = {"topic": "orders", "group": "mail"}
    post("queue/declare", **group, shared=True)
    post("queue/emit", topic="orders", json={"order": 7}, key="ada")
    later = post("queue/emit", topic="orders", text="remind", delay_ms=3_600_000)
    post("queue/cancel", topic="orders", **later)
    (message,) = post("queue/consume?encoding=json", **group, consumer="one", limit=5)["messages"]
    assert (message["json"], message["key"], message["deliveries"]) == ({"order": 7}, "ada", 1)
    assert post("queue/consume", **group, consumer="other", limit=5) == {}
    assert post("queue/groups")["groups"][0]["held"] == 1
    post("transact", steps=[{"ack": group | {"receipt": message["receipt"]}}])
    assert post("queue/peek", **group) == {}


@pytest.mark.parametrize("way", ["call", "grpc", "http"])
def test_a_message_comes_again_when_its_consumers_connection_closes(daemon: Daemon, way: str) -> None:
    consume = {"topic": "orders", "group": "mail", "limit": 1, "lease_ms": 3_600_000}
    step = {"consume": consume | {"consumer": "dead", "ends_with_connection": True}}
    with Door(daemon.ipc) as heir:
        heir.do({"emit": {"topic": "orders", "payload": b"7"}})
        with contextlib.ExitStack() as first:
            if way == "call":
                first.enter_context(Door(daemon.ipc)).do(step)
            elif way == "grpc":
                first.enter_context(grpc_of(daemon)).call("aft.v1.Aft", "Transact", steps=[step])
            else:
                client = Http(daemon)
                first.callback(client.connection.close)
                assert client("POST", "/v1/transact", {"steps": [step]}).status == 200
            assert not heir.do({"consume": consume | {"consumer": "heir"}}).results[0].messages
        waiting = consume | {"consumer": "heir", "wait_ms": 60_000}
        (message,) = heir.do({"consume": waiting}).results[0].messages
    assert (message.payload, message.deliveries) == (b"7", 2)


def test_a_revoked_consumer_stops_waiting_and_takes_no_message(
    start: Callable[..., Daemon], place: Path
) -> None:
    file = place / "tokens.toml"
    file.write_text(f"[[token]]\nname = 'mailer'\ntoken = '{TOKEN}'")
    daemon = start(*PORTS, f"--tokens={file}")
    consume = {"topic": "orders", "group": "mail", "limit": 1, "lease_ms": 3_600_000, "wait_ms": 60_000}
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    revoked = Http(daemon).connection
    revoked.request("POST", "/v1/queue/consume", json.dumps(consume | {"consumer": "old"}), headers)
    with Door(daemon.ipc) as heir:
        until(lambda: heir.do({"groups": {}}).results[0].groups)
        file.write_text("# none")
        assert revoked.getresponse().status == 401
        heir.do({"emit": {"topic": "orders", "payload": b"7"}})
        (message,) = heir.do({"consume": consume | {"consumer": "heir"}}).results[0].messages
    assert message.deliveries == 1
