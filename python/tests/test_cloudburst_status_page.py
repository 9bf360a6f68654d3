"""The scheduler shows its calls only to root and to its own user."""

from __future__ import annotations

import contextlib
import http.client
import os
import socket
import threading
from collections.abc import Iterator
from unittest import mock

import pytest

from aft_cloudburst._scheduler.insight import admin
from aft_cloudburst._scheduler.insight.local_users import sending_user

STRANGER = 54_321


@pytest.fixture
def port() -> Iterator[int]:
    table = mock.Mock(**{"overview.return_value": {"error": "secret"}, "groups.return_value": {}})
    with admin.AdminServer(("127.0.0.1", 0), "127.0.0.1", table) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server.server_address[1]
        server.shutdown()


def ask(port: int, path: str) -> tuple[int, bool]:
    """Give the status, and whether the response has the text of the error."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, b"secret" in response.read()


def test_the_own_user_sees_the_calls(port: int) -> None:
    assert ask(port, "/calls") == (200, True)


@pytest.mark.parametrize("user", [STRANGER, None])
def test_another_user_gets_only_the_metrics(
    port: int, monkeypatch: pytest.MonkeyPatch, user: int | None
) -> None:
    monkeypatch.setattr(admin, "sending_user", lambda *_: user)
    answers = [ask(port, path) for path in ("/", "/calls", "/metrics")]
    assert answers == [(403, False), (403, False), (200, False)]


def test_the_user_of_a_connection_is_known_while_its_socket_is_open() -> None:
    # Only root can give a socket to another user.
    user = os.geteuid() or STRANGER
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as client:
        os.fchown(client.fileno(), user, -1)
        client.connect(server.getsockname())
        accepted, sender = server.accept()
        with accepted:
            assert sending_user(sender, accepted.getsockname()) == user
            mapped = [(f"::ffff:{ip}", number) for ip, number in (sender, accepted.getsockname())]
            assert sending_user(*mapped) == user
            client.close()
            assert sending_user(sender, accepted.getsockname()) is None
