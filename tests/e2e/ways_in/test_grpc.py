"""gRPC with clients of another library: reflection, health, the original's service, TLS and tokens."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest

from daemon import Daemon, until
from grpc_client import Grpc
from tls import certify

OURS, ORIGINAL, HEALTH = "aft.v1.Aft", "Aft", "grpc.health.v1.Health"
SERVING, NOT_SERVING = 1, 2
COMMITTED = 1


def port(daemon: Daemon) -> str:
    return daemon.ready.split("grpc=")[1].split()[0]


def test_tools_learn_the_services_by_reflection(start: Callable[..., Daemon]) -> None:
    with Grpc(port(start("--storage", "memory", "--grpc", "127.0.0.1:0"))) as client:
        assert {OURS, ORIGINAL, HEALTH} <= set(client.services())
        client.call(OURS, "Put", changes=[{"key": "greeting", "value": b"hello"}])
        (entry,) = client.call(OURS, "Get", keys=["greeting"]).entries
        assert entry.value == b"hello"
        assert not client.call(OURS, "Get", keys=["none"]).entries[0].HasField("value")


def test_a_client_of_the_original_runs_a_transaction(start: Callable[..., Daemon]) -> None:
    with Grpc(port(start("--storage", "memory", "--grpc", "127.0.0.1:0"))) as client:
        transaction = client.call(ORIGINAL, "StartTransaction")
        pairs = [{"key": str(number), "value": bytes(4096)} for number in range(3)]
        client.call(ORIGINAL, "Write", tid=transaction.id, pairs=pairs)
        tag = {"id": transaction.id, "status": transaction.status, "address": transaction.address}
        assert client.call(ORIGINAL, "CommitTransaction", **tag).status == COMMITTED
        reading = client.call(ORIGINAL, "StartTransaction").id
        read = client.call(ORIGINAL, "Read", tid=reading, pairs=[{"key": "2"}, {"key": "0"}])
        assert [(pair.key, len(pair.value)) for pair in read.pairs] == [("2", 4096), ("0", 4096)]


def test_health_says_that_the_sidecar_ends_while_transactions_go_on(
    start: Callable[..., Daemon],
) -> None:
    daemon = start("--storage", "memory", "--grpc", "127.0.0.1:0")
    with Grpc(port(daemon)) as client:
        assert client.call(HEALTH, "Check", service=OURS).status == SERVING
        attempt = client.call(OURS, "Start").attempt
        watch = client.stream(HEALTH, "Watch")
        assert next(watch).status == SERVING
        daemon.process.terminate()
        assert next(watch).status == NOT_SERVING
        client.call(OURS, "Put", attempt=attempt, changes=[{"key": "a", "value": b"b"}])
        assert client.call(OURS, "Commit", attempt=attempt).token
        assert daemon.process.wait(10) == 0


def credentials(place: Path, client: str = "", authority: str = "authority") -> Any:
    def read(name: str) -> bytes:
        return (place / name).read_bytes()

    own = (read(f"{client}.key"), read(f"{client}.pem")) if client else (None, None)
    return grpc.ssl_channel_credentials(read(f"{authority}.pem"), *own)


def refused(client: Grpc) -> grpc.StatusCode:
    with client, pytest.raises(grpc.RpcError) as error:
        client.call(HEALTH, "Check")
    return error.value.code()


@pytest.mark.own_network
def test_only_clients_with_a_certificate_and_a_token_come_in(
    certificates: Path, start: Callable[..., Daemon]
) -> None:
    place = certificates
    (place / "tokens").write_text('[[token]]\nname = "all"\ntoken = "0123456789abcdef"\n')
    files = {"tls-cert": "server.pem", "tls-key": "server.key", "tls-client-ca": "authority.pem"}
    options = [f"--{name}={place / file}" for name, file in files.items()]
    daemon = start("--storage", "memory", "--grpc=0.0.0.0:0", f"--tokens={place / 'tokens'}", *options)
    address = "localhost:" + port(daemon).split(":")[1]

    with Grpc(address, credentials(place, "client"), authorization="Bearer 0123456789abcdef") as client:
        client.call(OURS, "Put", changes=[{"key": "a", "value": b"b"}])
    with Grpc(address, credentials(place, "client")) as client, pytest.raises(grpc.RpcError) as error:
        client.call(OURS, "Get", keys=["a"])
    assert error.value.code() == grpc.StatusCode.UNAUTHENTICATED
    assert refused(Grpc(address, credentials(place))) == grpc.StatusCode.UNAVAILABLE
    assert refused(Grpc(address, credentials(place, "other"))) == grpc.StatusCode.UNAVAILABLE
    assert refused(Grpc(address)) == grpc.StatusCode.UNAVAILABLE

    # A new certificate is in use without a restart.
    certify(place, "server", "stranger")

    def is_renewed() -> bool:
        with Grpc(address, credentials(place, "client", "stranger")) as client:
            try:
                return bool(client.call(HEALTH, "Check").status == SERVING)
            except grpc.RpcError:
                return False

    until(is_renewed)


@pytest.mark.own_network
def test_a_port_for_other_machines_needs_a_proof(launch: Callable[..., Daemon]) -> None:
    daemon = launch("--storage", "memory", "--grpc=0.0.0.0:0")
    assert daemon.process.wait(10) == 64
    daemon.wait_for_log("--insecure-listen")
