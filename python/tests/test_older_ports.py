"""The adapter speaks to a gRPC port or an HTTP port that lacks the batched request."""

import pytest

import aft
from aft._transport.grpc_service import GrpcService
from aft._transport.http_service import HttpService
from tests.test_outbox import emit, payloads


@pytest.mark.parametrize("world", ["grpc", "http"], indirect=True)
def test_single_steps_take_the_place_of_the_batched_request(world, monkeypatch):
    for service in (GrpcService, HttpService):
        monkeypatch.setattr(service, "transact", lambda *_: None)
    client = world.client
    client.put_many({"a": b"1", "b": b"2"}, ttl=600)
    client.delete("b")
    assert client.resolve("event") is aft.Outcome.ABORTED
    results = [client.run(lambda txn: txn.increment("a"), id="event") for _ in range(2)]
    assert [(one.value, one.replayed) for one in results] == [(2, False), (2, True)]
    assert client.resolve("event") is aft.Outcome.COMMITTED
    with client.step() as first:
        first.put("c", b"3")
    with client.join(first.token) as last:
        assert dict(last.items()) == {"a": b"2", "c": b"3"}
    emit(client, b"1")
    assert (payloads(client), payloads(client)) == ([b"1"], [])
    assert client.info().scans
