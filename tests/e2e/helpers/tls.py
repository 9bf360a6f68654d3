"""Certificates, and a TLS proxy for servers without TLS."""

from __future__ import annotations

import asyncio
import ssl
import subprocess
import threading
from pathlib import Path
from typing import TYPE_CHECKING

from ports import free_port

if TYPE_CHECKING:
    from typing_extensions import Self

_EXTENSIONS = "subjectAltName=DNS:localhost,IP:127.0.0.1\nauthorityKeyIdentifier=keyid"


def certificate(place: Path) -> tuple[Path, Path]:
    """A certificate for this machine, and its key. Only clients that know this certificate trust it."""
    certificate, key = place / "cert.pem", place / "key.pem"
    command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "1"]
    command += ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"]
    command += ["-addext", "basicConstraints=critical,CA:FALSE"]
    command += ["-keyout", str(key), "-out", str(certificate)]
    subprocess.run(command, check=True, capture_output=True)
    return certificate, key


def openssl(place: Path, *arguments: str) -> None:
    subprocess.run(["openssl", *arguments], cwd=place, check=True, capture_output=True)


def _new_key(name: str) -> tuple[str, ...]:
    curve = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")
    return (*curve, "-keyout", f"{name}.key", "-subj", f"/CN={name}")


def authority(place: Path, name: str) -> None:
    """Make the key and the certificate of an authority."""
    usage = ("-addext", "keyUsage=critical,keyCertSign")
    openssl(place, "req", "-x509", "-days", "1", *_new_key(name), *usage, "-out", f"{name}.pem")


def certify(place: Path, name: str, signer: str) -> None:
    """Make a key and a certificate that an authority has signed."""
    openssl(place, "req", *_new_key(name), "-out", f"{name}.csr")
    (place / "names").write_text(_EXTENSIONS)
    signed = ("-CA", f"{signer}.pem", "-CAkey", f"{signer}.key", "-CAcreateserial")
    openssl(place, "x509", "-req", "-days", "1", "-in", f"{name}.csr", *signed,
            "-extfile", "names", "-out", f"{name}.pem")  # fmt: skip


def certify_in_the_past(place: Path, name: str, signer: str) -> None:
    """Make a key and a certificate that has expired. Only the command `ca` takes any dates."""
    openssl(place, "req", *_new_key(name), "-out", f"{name}.csr")
    (place / "names").write_text(_EXTENSIONS)
    (place / "index").write_text("")
    (place / "ca.conf").write_text("[own]\ndatabase=index\nserial=serial\n[any]\ncommonName=supplied")
    signed = ("-cert", f"{signer}.pem", "-keyfile", f"{signer}.key", "-md", "sha256", "-create_serial")
    openssl(place, "ca", "-batch", "-config", "ca.conf", "-name", "own", "-policy", "any", *signed,
            "-startdate", "20200101000000Z", "-enddate", "20200102000000Z", "-outdir", ".", "-notext",
            "-extfile", "names", "-in", f"{name}.csr", "-out", f"{name}.pem")  # fmt: skip


class TlsFront:
    """Accepts TLS connections on a port of its own, and passes their data on to a local server."""

    def __init__(self, server_port: int, certificate: Path, key: Path) -> None:
        self._server_port = server_port
        self.url = ""
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(certificate, key)
        # A resumed session would skip the check of the certificate.
        self._context.num_tickets = 0
        self._writers: list[asyncio.StreamWriter] = []
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)

    def show(self, certificate: Path, key: Path) -> None:
        """Use another certificate, and end the open connections."""
        self._context.load_cert_chain(certificate, key)
        for writer in list(self._writers):
            self._loop.call_soon_threadsafe(writer.transport.abort)

    def __enter__(self) -> Self:
        self._thread.start()
        port = free_port()
        serving = asyncio.start_server(self._pass_on, "127.0.0.1", port, ssl=self._context)
        asyncio.run_coroutine_threadsafe(serving, self._loop).result(10)
        self.url = f"https://localhost:{port}"
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        for task in asyncio.all_tasks(self._loop):
            task.cancel()
        self._loop.run_until_complete(asyncio.sleep(0))
        self._loop.close()

    async def _pass_on(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.append(writer)
        to_reader, to_writer = await asyncio.open_connection("127.0.0.1", self._server_port)
        ways = (_copy(reader, to_writer), _copy(to_reader, writer))
        await asyncio.gather(*ways, return_exceptions=True)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
    finally:
        writer.close()
