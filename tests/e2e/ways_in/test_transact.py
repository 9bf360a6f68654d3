"""The batched request over the network: in JSON, in protobuf over HTTP, and over gRPC."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import grpc
import pytest
from aft._wire import v1_pb2 as v1

from daemon import Daemon
from grpc_client import Grpc
from http_api import Answer, Http, in_base64

PROTOBUF = {"Content-Type": "application/x-protobuf"}


@pytest.fixture
def daemon(start: Callable[..., Daemon]) -> Daemon:
    return start("--storage=memory", "--http=127.0.0.1:0", "--grpc=127.0.0.1:0")


@pytest.fixture
def transact(daemon: Daemon) -> Callable[..., Answer]:
    call = Http(daemon)
    return lambda *steps, **more: call("POST", "/v1/transact", {"steps": steps, **more})


def put(key: str, **value: Any) -> dict[str, Any]:
    return {"put": {"changes": [{"key": key, **value}]}}


def get(*keys: str) -> dict[str, Any]:
    return {"get": {"keys": keys}}


def values(answer: Answer) -> list[dict[str, Any]]:
    """The entries of the last step, with only the member that holds the value."""
    entries = answer.json["results"][-1]["entries"]
    return [{name: one[name] for name in ("value", "text", "json") if name in one} for one in entries]


def test_values_are_text_json_or_base64(transact: Callable[..., Answer]) -> None:
    binary = {"value": in_base64(b"\xff\x00")}
    steps = (
        put("t", text='é"\n'),
        put("j", json={"n": 2**70}),
        put("null", json=None),
        put("b", **binary),
    )
    assert transact(*steps).json["state"] == "committed"
    keys = get("t", "j", "null", "b", "none")
    as_text = [{"text": 'é"\n'}, {"text": f'{{"n": {2**70}}}'}, {"text": "null"}]
    assert values(transact(keys, encoding="text")) == [*as_text, binary, {"value": None}]
    as_json = [{"value": in_base64('é"\n'.encode())}, {"json": {"n": 2**70}}, {"json": None}]
    assert values(transact(keys, encoding="json")) == [*as_json, binary, {"value": None}]
    assert values(transact(put("t", deletes=True), get("t", "b"))) == [{"value": None}, binary]


def test_a_transaction_has_several_requests(transact: Callable[..., Answer]) -> None:
    version = transact(put("stock", text="5", ttl_ms=600_000)).json["timestamp_ns"]
    begun = transact(get("stock"), begin={}, wants_limits=True).json
    (entry,) = begun["results"][0]["entries"]
    assert (begun["state"], entry["timestamp_ns"]) == ("running", version)
    assert entry["expires_ms"] > time.time() * 1000
    assert begun["limits"]["isolation"] == "serializable"
    check = {"check": {"key": "stock", "one_of": {"versions": [version]}}}
    add = {"add": {"key": "stock", "amount": -2, "keep_ttl": True}}
    done = transact(check, add, attempt=begun["attempt"], commit={}).json
    assert (done["state"], done["results"]) == ("committed", [{}, {"total": "3"}])
    (after,) = transact(get("stock"), after=[done["token"]]).json["results"][0]["entries"]
    assert (after["value"], after["expires_ms"]) == (in_base64(b"3"), entry["expires_ms"])

    refused = transact(put("other", text="lost"), check)
    assert (refused.status, refused.code) == (412, "PRECONDITION_FAILED")
    assert (refused.json["reason"], refused.json["error"]["key"]) == ("other_version", "stock")
    assert values(transact(get("other"))) == [{"value": None}]


def test_a_replay_has_the_first_result(daemon: Daemon, transact: Callable[..., Answer]) -> None:
    once = {"id": "event-1", "scope": "mail", "operation": "send"}
    first = transact(put("a", text="1"), begin={}, once=once, commit={"result": {"json": [1]}})
    again = transact(begin={}, once=once)
    assert "idempotent-replayed" not in first.headers
    assert (again.headers["idempotent-replayed"], again.json["replayed"]) == ("true", True)
    assert again.json["result"] == {"format": "json", "json": [1]}
    assert again.json["token"] == first.json["token"]
    assert transact(begin={}, once=once | {"operation": "bill"}).code == "ID_REUSED"

    add = {"steps": [{"add": {"key": "n", "amount": "7"}}]}
    for _ in range(2):
        added = Http(daemon)("POST", "/v1/transact", add, {"Idempotency-Key": "add-1"})
        assert added.json["results"] == [{"total": "7"}]


def test_messages_pass_through_the_outbox(transact: Callable[..., Answer]) -> None:
    group = {"topic": "orders", "group": "mail"}
    assert transact({"declare": group}).status == 200
    sent = transact({"emit": {"topic": "orders", "json": {"order": 7}}}).json["results"][0]
    received = transact({"receive": group | {"limit": 5, "wait_ms": 20_000}}, encoding="json")
    (message,) = received.json["results"][0]["entries"]
    assert (message["key"], message["json"]) == (sent["message_id"], {"order": 7})


def test_an_unclear_request_changes_nothing(transact: Callable[..., Answer]) -> None:
    for step, more in [
        (put("b"), {}),
        (put("b", value=None), {}),
        (put("b", text="1", json=1), {}),
        (put("b", text="1", deletes=True), {}),
        (put("b", text="1", ttl=5), {}),
        ({"add": {"key": "b", "amount": 1.5}}, {}),
        ({"check": {"key": "b", "one_of": {"versions": [-1]}}}, {}),
        (put("b", text="1") | get("b"), {}),
        (get("b"), {"begin": {}, "commit": {}, "abort": {}}),
        (get("b"), {"after": ["?"]}),
    ]:
        assert transact(put("a", text="1"), step, **more).code == "INVALID", (step, more)
    assert transact({"scan": {}}).json["results"] == [{}]


def test_protobuf_has_the_same_messages_on_both_ports(daemon: Daemon) -> None:
    def over_http(request: Any) -> tuple[Any, int]:
        answer = Http(daemon)("POST", "/v1/transact", request.SerializeToString(), PROTOBUF)
        assert answer.headers["content-type"] == PROTOBUF["Content-Type"]
        return v1.TransactResponse.FromString(answer.body), answer.status

    absent = {"check": {"key": "a", "none_of": {"any": True}}}
    steps = [absent, put("a", value=b"1")]
    assert over_http(v1.TransactRequest(steps=steps))[0].state == v1.STATE_COMMITTED
    refused, status = over_http(v1.TransactRequest(steps=steps))
    assert (status, refused.error.code) == (412, "PRECONDITION_FAILED")
    with Grpc(daemon.url("grpc").removeprefix("grpc://")) as client:
        assert (
            client.call("aft.v1.Aft", "Transact", steps=[get("a")]).results[0].entries[0].value == b"1"
        )
        with pytest.raises(grpc.RpcError) as failed:
            client.call("aft.v1.Aft", "Transact", steps=steps)
    assert failed.value.code() == grpc.StatusCode.FAILED_PRECONDITION
    whole = v1.TransactResponse.FromString(dict(failed.value.trailing_metadata())["aft-response-bin"])
    assert whole.error == refused.error
    garbled = Http(daemon)("POST", "/v1/transact", b"\xff", PROTOBUF)
    assert (garbled.status, v1.TransactResponse.FromString(garbled.body).error.code) == (400, "INVALID")
