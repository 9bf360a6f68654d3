"""The Python client over gRPC and HTTP: TLS, failures of the connection, and forks."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import aft
import aft.aio
import pytest

from daemon import Daemon, until
from ports import free_port
from tls import certify_in_the_past

pytestmark = pytest.mark.parametrize("way", ["grpc", "http"])


def test_both_sides_prove_who_they_are(
    way: str, certificates: Path, start: Callable[..., Daemon]
) -> None:
    place = certificates
    certify_in_the_past(place, "expired", "authority")
    (place / "tokens").write_text('[[token]]\nname = "all"\ntoken = "0123456789abcdef"\n')
    files = {"tls-cert": "server.pem", "tls-key": "server.key", "tls-client-ca": "authority.pem"}
    options = [f"--{name}={place / file}" for name, file in {**files, "tokens": "tokens"}.items()]
    plain = start("--storage=memory", f"--{way}=127.0.0.1:0", *options).url(way)

    def client(
        own: str = "client", trusts: str = "authority", token: str = "0123456789abcdef"
    ) -> aft.Client:
        ca, cert, key = (place / name for name in (f"{trusts}.pem", f"{own}.pem", f"{own}.key"))
        credentials = aft.Credentials(token=token, ca=ca, cert=cert, key=key)
        return aft.Client(plain.replace("://", "s://"), credentials=credentials, deadline=60)

    with client() as known:
        known.run(lambda txn: txn.put("a", bytes(3 << 20)))
        assert known.get("a") == bytes(3 << 20)
    with client(token="a wrong token") as wrong, pytest.raises(aft.AccessDenied):
        wrong.get("a")
    for refused in (client("expired"), client("other"), client(trusts="stranger"), aft.Client(plain)):
        with refused, pytest.raises(aft.SidecarUnavailable, match="check the URL"):
            refused.get("a")


def test_a_restart_in_the_middle_is_a_retry(way: str, start: Callable[..., Daemon]) -> None:
    port = f"--{way}=127.0.0.1:{free_port()}"
    daemons = [start(port)]

    def restarted_once(txn: aft.Transaction) -> None:
        txn.put(f"try/{len(daemons)}", b"")
        if len(daemons) == 1:
            daemons[0].kill()
            daemons.append(start(port))
        txn.put("count", b"%d" % (int(txn.get("count") or 0) + 1))

    with aft.Client(daemons[0].url(way)) as client:
        assert client.run(restarted_once, id="order-17", retries=1000, deadline=200).attempts > 1
        assert client.run(restarted_once, id="order-17").replayed
        assert list(client.scan("", values=True)) == [("count", b"1"), ("try/2", b"")]


def test_a_commit_without_an_answer_is_not_reported_as_aborted(
    way: str, start: Callable[..., Daemon]
) -> None:
    daemon = start("--storage=memory", f"--{way}=127.0.0.1:0")
    with aft.Client(daemon.url(way), commit_deadline=1) as client:
        with client.transaction() as txn:
            txn.put("a", b"1")
            # The read sends the write, so the question can repeat the commit.
            assert txn.get("a") == b"1"
            daemon.pause()
            with pytest.raises(aft.OutcomeUnknown) as unknown:
                txn.commit()
        daemon.resume()
        assert client.resolve(unknown.value, deadline=120) is aft.Outcome.COMMITTED
        assert client.get("a") == b"1"


def test_a_late_transaction_in_one_request_agrees_with_its_outcome(
    way: str, start: Callable[..., Daemon]
) -> None:
    daemon = start("--storage=memory", f"--{way}=127.0.0.1:0")
    with aft.Client(daemon.url(way), commit_deadline=1, deadline=120) as client:
        client.info()
        daemon.pause()
        with pytest.raises(aft.OutcomeUnknown) as unknown, client.transaction() as txn:
            txn.put("a", b"1")
        daemon.resume()
        # The question may overtake the request.
        outcome = client.resolve(unknown.value, deadline=120)
        assert client.get("a") == (b"1" if outcome is aft.Outcome.COMMITTED else None)
        assert client.resolve(unknown.value, deadline=120) is outcome


def test_a_request_above_a_limit_is_invalid(way: str, start: Callable[..., Daemon]) -> None:
    limits = ("--value-bytes-max=1000", "--message-bytes-max=100000")
    with aft.Client(start("--storage=memory", f"--{way}=127.0.0.1:0", *limits).url(way)) as client:
        for writes in ({"a": bytes(1001)}, {"a": bytes(2 << 20)}, {"k" * 40_000: b""}):
            with pytest.raises(aft.InvalidRequest):
                client.put_many(writes)
        with pytest.raises(aft.InvalidRequest, match="message-bytes-max"):
            client.put_many({str(number): bytes(1000) for number in range(110)})
        keys = ["\0", ".", "../a", "a b+c%2F?é#", "ü" * 16_000]
        client.put_many(dict.fromkeys(keys, b"1"))
        assert list(client.scan("")) == keys
        assert list(client.scan("a b+", start_after="a b+c%")) == [keys[3]]


def test_another_kind_of_server_is_no_sidecar(way: str, daemon: Daemon) -> None:
    with aft.Client(f"{way}://{daemon.admin_address}") as client, pytest.raises(aft.SidecarUnavailable):
        client.put("a", b"1")


def test_a_cancelled_start_leaves_no_transaction(way: str, start: Callable[..., Daemon]) -> None:
    daemon = start("--storage=memory", f"--{way}=127.0.0.1:0", "--txn-timeout=10m")

    async def main() -> None:
        async with aft.aio.AsyncClient(daemon.url(way), deadline=120) as client:
            daemon.pause()
            starting = asyncio.create_task(client.transaction().__aenter__())
            await asyncio.sleep(0)
            until(lambda: any(one.name.startswith("aft-network") for one in threading.enumerate()), 60)
            # The loop is free, although the sidecar does not answer.
            await asyncio.wait([starting], timeout=0.2)
            starting.cancel()
            await asyncio.wait([starting])
            daemon.resume()
            await client.put("a", b"1")
            until(lambda: daemon.status()["node"]["transactions"] == 0, 60)

    asyncio.run(main())


FORKS = """
import os, aft
client = aft.Client(deadline=60)
client.put("parent", b"1")
if os.fork() == 0:
    client.put("child", client.get("parent"))
    os._exit(0)
assert os.wait()[1] == 0
assert client.get("child") == b"1"
"""


def test_a_forked_process_has_connections_of_its_own(way: str, start: Callable[..., Daemon]) -> None:
    url = start("--storage=memory", f"--{way}=127.0.0.1:0").url(way)
    environment = {**os.environ, "AFT_IPC_DIR": url}
    subprocess.run([sys.executable, "-c", FORKS], env=environment, check=True, timeout=200)
