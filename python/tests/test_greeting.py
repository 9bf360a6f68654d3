"""A client refuses a sidecar below 0.10.0 in the greeting, and sends it nothing else."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

import aft
import aft.aio
from aft._protocol.flow import Reply
from aft._transport.grpc_service import GrpcService
from aft._transport.http_service import HttpService
from aft._wire import v1_pb2 as v1
from aft.cloudburst import AftIpcClient
from tests.responder import LIMITS, Responder
from tests.world import World

OLDER = v1.LimitsResponse(version="0.9.0", features=["fresh", "lag", "queue", "steps", "tokens"])
REFUSAL = r"the sidecar has version 0\.9\.0, but this client needs 0\.10\.0 or newer: upgrade the"


def test_an_older_sidecar_is_refused_until_it_is_upgraded(
    client: aft.Client, responder: Responder, ipc_dir: Path
) -> None:
    async def awaited() -> None:
        async with aft.aio.AsyncClient(ipc_dir) as other:
            await other.get("a")

    responder.limits = OLDER
    for call in (
        lambda: client.put("a", b"1"),
        lambda: client.run(lambda txn: txn.put("a", b"1")),
        lambda: next(client.consume("orders", "mail", wait=60)),
        lambda: next(client.watch(["a"])),
        lambda: client.lock("job").__enter__(),
        lambda: AftIpcClient(ipc_dir=ipc_dir).get("a"),
        lambda: asyncio.run(awaited()),
    ):
        with pytest.raises(aft.Unsupported, match=REFUSAL):
            call()
    assert not responder.seen
    responder.limits = LIMITS
    assert client.get("a") is None


@pytest.mark.parametrize("world", ["grpc", "http"], indirect=True)
def test_an_older_sidecar_is_refused_over_the_network(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patched:
        for service in (GrpcService, HttpService):
            patched.setattr(service, "transact", lambda *_: Reply(limits=OLDER))
        with pytest.raises(aft.Unsupported, match=REFUSAL):
            world.client.put("a", b"1")
    assert world.client.get("a") is None
