"""Reads where a sidecar is: a directory, or a URL with credentials."""

from __future__ import annotations

import contextlib
import os
import re
from dataclasses import dataclass, field, replace
from typing import Any, TypeAlias

from aft._transport.directory import DIR_VARIABLE, IpcDir
from aft.errors import InvalidRequest, quoted
from aft.ids import sha256

File: TypeAlias = str | os.PathLike[str]

TOKEN_VARIABLE = "AFT_TOKEN"

_DEFAULT_PORTS = {"grpc": 7654, "grpcs": 7654, "http": 80, "https": 443}
_URL = re.compile("[A-Za-z][A-Za-z0-9+.-]*://")
_ADDRESS = re.compile(r"([\w.-]*|\[[\w:.%]+\]):[0-9]+/?")
_HOST = re.compile(rb"[\w.:%-]+")
_TOKEN = re.compile("[!-~]([ -~]*[!-~])?")
_FORMS = "grpc://HOST:PORT, grpcs://HOST:PORT, http://HOST:PORT, https://HOST:PORT or unix:///DIR"


@dataclass(frozen=True, kw_only=True)
class Credentials:
    """What a client needs for a sidecar that other machines can reach. The files are in PEM format."""

    token: str | None = field(default=None, repr=False)
    """A token from the sidecar's ``--tokens``. The default is the environment variable ``AFT_TOKEN``."""

    ca: File | None = None
    """The authorities that the client trusts. The default is the public ones."""

    cert: File | None = None
    """The client's certificate, for a sidecar with ``--tls-client-ca``."""

    key: File | None = None
    """The private key of ``cert``."""


@dataclass(frozen=True)
class Remote:
    """A port of a sidecar."""

    scheme: str
    host: str
    port: int
    credentials: Credentials
    given: Credentials
    """The credentials without the token of the environment."""

    @property
    def name(self) -> str:
        """The URL, with a mark of the credentials: only clients with equal ones share transactions."""
        if self.credentials == Credentials():
            return str(self)
        digest = sha256(f"{self.credentials.token} {self.credentials}".encode())
        return f"{self} as {digest[:8].hex()}"

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without the token of the environment: the receiver has its own."""
        return _remote, (str(self), self.given)

    @property
    def has_tls(self) -> bool:
        """Whether the port needs TLS."""
        return self.scheme in {"grpcs", "https"}

    @property
    def address(self) -> str:
        """``HOST:PORT``."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def authorization(self) -> dict[str, str]:
        """The header with the token, if there is a token."""
        token = self.credentials.token
        return {} if token is None else {"authorization": f"Bearer {token}"}

    def files_stamp(self) -> list[tuple[int, int, int]]:
        """Give a value that changes when a file of the certificates is renewed."""
        if not self.has_tls:
            return []
        given = self.credentials
        stamp = []
        for path in (given.ca or os.environ.get("SSL_CERT_FILE"), given.cert, given.key):
            with contextlib.suppress(OSError):
                found = os.stat(path or "")
                stamp.append((found.st_ino, found.st_ctime_ns, found.st_size))
        return stamp

    def __str__(self) -> str:
        return f"{self.scheme}://{self.address}"


def target_of(where: File | None, credentials: Credentials | None) -> IpcDir | Remote:
    """Read a directory or a URL. ``None`` stands for the environment variable, or else the default."""
    text = os.environ.get(DIR_VARIABLE) if where is None else where
    url = text.strip() if isinstance(text, str) else ""
    if url.lower().startswith("unix:///"):
        # Most programs name no URL, and should not wait for this import.
        from urllib.parse import unquote

        where = unquote(url[len("unix://") :])
    elif _URL.match(url):
        return _remote(url, credentials or Credentials())
    elif _ADDRESS.fullmatch(url) and not os.path.isdir(url):
        return _remote(f"http://{'127.0.0.1' * url.startswith(':')}{url}", credentials or Credentials())
    if credentials is not None:
        raise InvalidRequest("credentials are for a URL of gRPC or HTTP: local sockets need none")
    return IpcDir(where)


def _remote(url: str, credentials: Credentials) -> Remote:
    from urllib.parse import urlsplit

    if "@" in url:
        # The message must not repeat a password.
        raise InvalidRequest("a URL cannot hold a user or a password: use aft.Credentials(token=...)")
    try:
        parts = urlsplit(url)
        port = parts.port or _DEFAULT_PORTS[parts.scheme]
        rest = parts.path.strip("/") or parts.query or parts.fragment
        if rest or parts.scheme not in _DEFAULT_PORTS or not parts.hostname:
            raise ValueError
        if not _HOST.fullmatch(parts.hostname.encode("idna")):
            raise ValueError
    except (ValueError, KeyError):
        raise InvalidRequest(f"{quoted(url)} is not one of {_FORMS}") from None
    token = credentials.token or os.environ.get(TOKEN_VARIABLE, "").strip() or None
    remote = Remote(parts.scheme, parts.hostname, port, replace(credentials, token=token), credentials)
    _check(remote)
    return remote


def _check(remote: Remote) -> None:
    given = remote.credentials
    if given.token is not None and not _TOKEN.fullmatch(given.token):
        raise InvalidRequest("a token consists of printable ASCII: remove line ends and outer spaces")
    if (given.cert is None) != (given.key is None):
        raise InvalidRequest("the credentials need both cert and key, or neither")
    for name, path in (("ca", given.ca), ("cert", given.cert), ("key", given.key)):
        if path is not None and not remote.has_tls:
            raise InvalidRequest(f"{remote} has no TLS, so {name} is of no use: use {remote.scheme}s://")
        if path is not None and not (os.path.isfile(path) and os.access(path, os.R_OK)):
            raise InvalidRequest(f"{name} is {quoted(os.fspath(path))}, which is no readable file")
    if given.key is not None and b"ENCRYPTED" in pem_of(given.key):
        raise InvalidRequest(
            f"the key {quoted(os.fspath(given.key))} is encrypted: give one without a password"
        )


def pem_of(path: File) -> bytes:
    """Read a PEM file, also one that an editor of Windows has saved."""
    with open(path, "rb") as file:
        return file.read().removeprefix(b"\xef\xbb\xbf").replace(b"\r\n", b"\n")
