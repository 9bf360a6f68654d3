"""Each client of TLS follows a renewal of its files without a restart."""

from __future__ import annotations

import contextlib
import shutil
import ssl
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import aft
import pytest

from collector import Collector
from daemon import BINARY, Daemon, until
from ministack import CREDENTIALS, S3, DynamoDb
from redis_server import Redis
from tls import TlsFront, authority, certify


def renew(place: Path) -> None:
    """Replace the authority, and the certificates of the server and of the client."""
    fresh = place / "fresh"
    fresh.mkdir(exist_ok=True)
    authority(fresh, "authority")
    for name in ("server", "client"):
        certify(fresh, name, "authority")
    for file in [*fresh.glob("*.pem"), *fresh.glob("*.key")]:
        shutil.copy(file, place / file.name)


def succeeds(call: Callable[[], object]) -> bool:
    with contextlib.suppress(aft.AftError):
        call()
        return True
    return False


@pytest.fixture(params=["redis", "dynamodb", "s3"])
def behind_tls(
    request: pytest.FixtureRequest, certificates: Path
) -> Iterator[tuple[TlsFront, list[str]]]:
    """A store behind a proxy with TLS, and the options of a sidecar on this store."""
    server: Redis | DynamoDb | S3
    if request.param == "redis":
        server = Redis(certificates).start()
        options = ["--storage", "redis", "--redis-url", server.url]
    else:
        server = (DynamoDb if request.param == "dynamodb" else S3)(certificates / "store")
        if not server.is_ours:
            pytest.skip("needs a server that can be stopped")
        options = server.options
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(server.kill)
        front = cleanup.enter_context(
            TlsFront(server.port, certificates / "server.pem", certificates / "server.key")
        )
        url = front.url.replace("https", "rediss") if request.param == "redis" else front.url
        yield front, [url if option == server.url else option for option in options]


def test_a_sidecar_follows_the_new_authority_of_its_store(
    behind_tls: tuple[TlsFront, list[str]], certificates: Path, launch: Callable[..., Daemon]
) -> None:
    front, options = behind_tls
    variables = {"SSL_CERT_FILE": str(certificates / "authority.pem"), **CREDENTIALS}
    daemon = launch(*options, environment=variables).wait_until_ready()
    with aft.Client(daemon.ipc) as client:
        client.put("before", b"v")
        renew(certificates)
        front.show(certificates / "server.pem", certificates / "server.key")
        until(lambda: succeeds(lambda: client.put("after", b"v")), 60)


def test_traces_go_out_with_renewed_files(certificates: Path, launch: Callable[..., Daemon]) -> None:
    exporter = {
        "CERTIFICATE": "authority.pem",
        "CLIENT_CERTIFICATE": "client.pem",
        "CLIENT_KEY": "client.key",
    }
    variables = {f"OTEL_EXPORTER_OTLP_{name}": f"~/{file}" for name, file in exporter.items()}
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.verify_mode = ssl.CERT_REQUIRED
    with contextlib.closing(Collector(tls)) as collector:
        options = ("--storage=memory", f"--otlp-endpoint={collector.url}")
        daemon = launch(
            *options, environment={"HOME": str(certificates), **variables}
        ).wait_until_ready()
        renew(certificates)
        tls.load_cert_chain(certificates / "server.pem", certificates / "server.key")
        tls.load_verify_locations(certificates / "authority.pem")
        # An editor of Windows has saved the new authority.
        (certificates / "authority.pem").write_text(
            (certificates / "authority.pem").read_text(), "utf-16"
        )
        with aft.Client(daemon.ipc, deadline=60) as client:
            client.get("k")
        assert collector.named("aft.get")


@pytest.mark.parametrize("way", ["http", "grpc"])
def test_the_sidecar_and_the_python_client_follow_a_renewal(
    certificates: Path, start: Callable[..., Daemon], way: str
) -> None:
    files = {"tls-cert": "server.pem", "tls-key": "server.key", "tls-client-ca": "authority.pem"}
    options = ["--storage=memory", *(f"--{name}={certificates / file}" for name, file in files.items())]
    first = start(*options, f"--{way}=127.0.0.1:0")
    address = first.url(way).partition("://")[2]
    credentials = aft.Credentials(
        ca=certificates / "authority.pem",
        cert=certificates / "client.pem",
        key=certificates / "client.key",
    )
    with aft.Client(f"{way}s://{address}", credentials=credentials) as client:
        client.put("before", b"v")
        first.kill()
        start(*options, f"--{way}={address}", name="second")
        renew(certificates)
        with aft.Client(f"{way}s://{address}", credentials=credentials) as new:
            until(lambda: succeeds(lambda: new.get("k")), 60)
        until(lambda: succeeds(lambda: client.put("after", b"v")), 60)


def test_a_command_follows_the_new_authority_of_the_sidecar(
    certificates: Path, start: Callable[..., Daemon]
) -> None:
    daemon = start("--storage=memory", "--http=127.0.0.1:0")
    port = int(daemon.url("http").rpartition(":")[2])
    with TlsFront(port, certificates / "server.pem", certificates / "server.key") as front:
        variables = {"SSL_CERT_FILE": str(certificates / "authority.pem")}
        command = [BINARY, "load", "-", "--ipc-dir", front.url]
        with subprocess.Popen(command, stdin=subprocess.PIPE, env=variables) as loading:
            assert loading.stdin
            # The command has connected when it reads its input, which is larger than a pipe.
            loading.stdin.write(b"key,value\n" + b"large," + b"x" * 100_000 + b"\n")
            renew(certificates)
            front.show(certificates / "server.pem", certificates / "server.key")
            loading.stdin.write(b"k,v\n")
    assert loading.returncode == 0
