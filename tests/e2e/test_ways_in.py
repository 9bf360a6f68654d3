"""Ranges, watches and the queue over HTTP, gRPC and the command line."""

from __future__ import annotations

import http.client
import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from daemon import Daemon, run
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
    connection.request("GET", f"/v1/watch?{query}", headers=headers)
    return connection.getresponse()


def events(response: http.client.HTTPResponse) -> Iterator[dict[str, Any]]:
    """The members of each event's data, with its other fields."""
    assert (response.status, response.headers["content-type"]) == (200, "text/event-stream")
    fields: dict[str, str] = {}
    for line in (part for whole in response for part in whole.splitlines()):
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


def test_grpc_and_the_command_line_watch_keys(daemon: Daemon) -> None:
    with Grpc(daemon.url("grpc").partition("://")[2]) as client:
        stream = client.stream("aft.v1.Aft", "Watch", keys=["a", "b"])
        assert [entry.HasField("value") for entry in next(stream).entries] == [False, False]
        write(daemon, {"a": b"1", "b": b"2\n"})
        assert [entry.value for entry in next(stream).entries] == [b"1", b"2\n"]
    printed = run("watch", "a", "b", "c", "--limit=1", f"--ipc-dir={daemon.ipc}").stdout
    assert printed == "a\t1\nb\t2\\n\nc\n\n"


def test_a_message_stays_with_its_consumer_across_connections(daemon: Daemon) -> None:
    def post(path: str, **body: Any) -> Any:
        answer = Http(daemon)("POST", f"/v1/{path}", body, {"Connection": "close"})
        assert answer.status == 200, answer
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
