"""A wrong URL or wrong credentials are refused when the client is made, with the reason."""

from __future__ import annotations

import pickle
import subprocess
import sys

import pytest

import aft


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
