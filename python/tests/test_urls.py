"""A wrong URL or wrong credentials are refused when the client is made, with the reason."""

from __future__ import annotations

import contextlib
import os
import pickle
import select
import subprocess
import sys

import pytest

import aft
from aft._transport import directory as _directory
from aft._transport.directory import development_dir
from aft._transport.targets import pem_of, target_of
from tests.responder import Responder
from tests.sidecar import BINARY, Sidecar


@pytest.mark.parametrize(
    ("url", "credentials", "why"),
    [
        ("redis://host", None, "grpc://HOST:PORT"),
        ("redis://host:6379", None, "grpc://HOST:PORT"),
        ("grpc://", None, "grpc://HOST:PORT"),
        ("grpc://host:port", None, "grpc://HOST:PORT"),
        ("http://host:99999", None, "grpc://HOST:PORT"),
        ("http://a..b", None, "grpc://HOST:PORT"),
        ("http://a b", None, "grpc://HOST:PORT"),
        ("http://host/v1", None, "grpc://HOST:PORT"),
        ("unix://relative", None, "unix:///DIR"),
        ("https://user:secret@host", None, "user or a password"),
        ("https://host", aft.Credentials(token="secret\n"), "line ends"),
        ("https://host", aft.Credentials(cert=__file__), "both cert and key"),
        ("https://host", aft.Credentials(ca="/missing"), "no readable file"),
        ("https://host", aft.Credentials(ca=__file__), "cannot be used"),
        ("grpc://host", aft.Credentials(ca=__file__), "use grpcs://"),
        ("unix:///tmp", aft.Credentials(token="secret"), "local sockets need none"),
    ],
)
def test_what_cannot_work_is_refused(url: str, credentials: aft.Credentials | None, why: str) -> None:
    with pytest.raises(aft.InvalidRequest, match=why) as refused:
        aft.Client(url, credentials=credentials)
    assert "secret" not in f"{refused.value} {credentials}"


def test_only_grpc_needs_grpcio() -> None:
    program = "import sys; sys.modules['grpc'] = None; import aft; aft.Client('http://h'); aft.Client('grpc://h')"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "InvalidRequest: grpc://h:7654 needs the package grpcio" in done.stderr


def test_the_token_of_the_environment_is_not_pickled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("AFT_TOKEN", "secret")
    client = aft.Client("http://host:1")
    assert b"secret" not in pickle.dumps(client)
    assert repr(pickle.loads(pickle.dumps(client))) == repr(client)
    assert "secret" not in repr(client)


@pytest.mark.parametrize(
    ("given", "address"),
    [
        ("HTTP://Host:81/\r", "http://host:81"),
        (" host:81", "http://host:81"),
        (":81", "http://127.0.0.1:81"),
        ("[::1]:81", "http://[::1]:81"),
        ("UNIX:///nonexistent/aft\r\n", "/nonexistent/aft"),
    ],
)
def test_usual_forms_of_an_address(given, address, monkeypatch):
    monkeypatch.setenv("AFT_IPC_DIR", given)
    assert repr(address) in repr(aft.Client(given))
    assert repr(address) in repr(aft.Client())


def test_line_ends_of_other_systems(monkeypatch, tmp_path):
    monkeypatch.setenv("AFT_TOKEN", "secret\r")
    assert target_of("http://host", None).credentials.token == "secret"
    with pytest.raises(aft.InvalidRequest, match="ends with a carriage return"):
        aft.Client("/nonexistent/aft\r")
    key = tmp_path / "key.pem"
    key.write_bytes(b"\xef\xbb\xbf-----BEGIN ENCRYPTED PRIVATE KEY-----\r\n")
    assert pem_of(key) == b"-----BEGIN ENCRYPTED PRIVATE KEY-----\n"
    with pytest.raises(aft.InvalidRequest, match="is encrypted"):
        aft.Client("https://host", credentials=aft.Credentials(cert=key, key=key))


def test_a_client_without_an_address_finds_the_sidecar_for_development(ipc_dir, monkeypatch):
    monkeypatch.setenv("AFT_IPC_DIR", "")
    monkeypatch.setenv("TMPDIR", str(ipc_dir))
    monkeypatch.setattr(_directory, "DEFAULT_DIR", str(ipc_dir / "requests"))
    monkeypatch.setattr(_directory, "find_program", lambda _: None)
    with aft.Client() as client:
        with pytest.raises(aft.SidecarUnavailable, match=r"aft dev.*aft-dev-.*requests.*not installed"):
            client.get("a")
        os.mkdir(development_dir())
        with contextlib.closing(Responder(development_dir())):
            assert client.get("a") is None


@pytest.mark.skipif(BINARY is None, reason="the daemon is not built")
def test_http_works_without_poll_as_under_green_threads(ipc_dir, monkeypatch):
    sidecar = Sidecar.over("http", ipc_dir)
    with monkeypatch.context() as patched, aft.Client(sidecar.url) as client:
        patched.delattr(select, "poll")
        found = [client.get("a") for _ in range(3)]
    sidecar.end()
    assert found == [None] * 3
