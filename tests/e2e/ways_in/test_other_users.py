"""On loopback, a daemon serves only the users of its machine who may also use its sockets."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import pwd
import socket
from collections.abc import Callable
from pathlib import Path

import aft
import pytest

from cluster import at, on_this_machine
from daemon import Daemon, Served, run, until

SECRET = "session/7f3a"
TOKEN = "a-token-for-this-test-only"
#: A user without an account, and so without a group.
STRANGER = 54_321
PATHS = ["/overview", "/events", "/status", "/inspect", "/transactions", "/log-level"]
PATHS += [f"/explain?key={SECRET}", "/outcome?id=order", "/messages?topic=mail&group=senders"]
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as other users")


def ask(user: int, address: str, path: str, method: str = "GET", **headers: str) -> tuple[int, str]:
    """Send a request on a socket that belongs to this user."""
    host, _, port = address.removeprefix("http://").rpartition(":")
    with contextlib.closing(http.client.HTTPConnection(host, int(port))) as connection:
        connection.sock = socket.socket()
        os.fchown(connection.sock.fileno(), user, -1)
        connection.sock.settimeout(60)
        connection.sock.connect((host, int(port)))
        connection.request(method, path, headers=headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


@pytest.fixture
def daemon(start: Callable[..., Daemon]) -> Daemon:
    started = start("--storage=memory", "--http=127.0.0.1:0")
    with aft.Client(started.ipc, deadline=60) as client:
        client.put(SECRET, b"ann")
    return started


@needs_root
def test_a_stranger_gets_only_the_probes_and_the_metrics(daemon: Daemon) -> None:
    for path in PATHS:
        status, text = ask(STRANGER, daemon.admin_address, path)
        assert (status, json.loads(text)["reason"]) == (403, "not_admin"), path
    for path in ("/", "/livez", "/readyz", "/metrics"):
        status, text = ask(STRANGER, daemon.admin_address, path)
        assert (status, SECRET in text) == (200, False), path
    status, text = ask(STRANGER, daemon.url("http"), "/v1/keys")
    assert (status, json.loads(text)["reason"]) == (403, "other_user")


@needs_root
def test_the_group_of_the_sockets_is_served(daemon: Daemon, place: Path) -> None:
    member = pwd.getpwuid(65_534)
    asked = [(daemon.admin_address, "/status"), (daemon.url("http"), "/v1/keys")]
    assert [ask(member.pw_uid, *one)[0] for one in asked] == [403, 403]
    place.chmod(0o755)
    for path in (daemon.ipc, daemon.ipc / "call"):
        os.chown(path, -1, member.pw_gid)
    assert [ask(member.pw_uid, *one)[0] for one in asked] == [200, 200]


@needs_root
def test_a_token_or_an_option_admits_a_stranger(start: Callable[..., Daemon], place: Path) -> None:
    (place / "tokens").write_text(f'[[token]]\nname = "operator"\ntoken = "{TOKEN}"\nadmin = true\n')
    options = ("--storage=memory", "--http=127.0.0.1:0")
    guarded = start(*options, f"--tokens={place / 'tokens'}", name="guarded")
    opened = start(*options, "--insecure-listen", name="opened")
    assert ask(STRANGER, guarded.admin_address, "/status")[0] == 401
    for one, headers in ((guarded, {"authorization": f"Bearer {TOKEN}"}), (opened, {})):
        assert ask(STRANGER, one.admin_address, "/status", **headers)[0] == 200
        assert ask(STRANGER, one.url("http"), "/v1/keys", **headers)[0] == 200


@needs_root
@pytest.mark.parametrize("command", [["manager"], ["lb", "--peer=127.255.0.1"]], ids=["manager", "lb"])
def test_a_daemon_without_sockets_serves_no_stranger(command: list[str], place: Path) -> None:
    ((name, _),) = on_this_machine(1)
    served = Served(place / "log", [*command, *at(name)])
    try:
        address = served.wait_until_ready().admin_address
        assert [ask(user, address, "/status")[0] for user in (0, STRANGER)] == [200, 403]
    finally:
        served.kill()


@needs_root
def test_a_stranger_lists_the_nodes_but_drains_none(place: Path) -> None:
    ((name, _),) = on_this_machine(1)
    balancer = Served(place / "log", ["lb", *at(name), "--peer=127.255.0.1", "--http=127.0.0.1:0"])
    try:
        address = balancer.wait_until_ready().url("http")
        assert ask(STRANGER, address, "/v1/nodes")[0] == 200
        unknown = "/v1/nodes/127.255.0.2/drain"
        for method in ("PUT", "DELETE"):
            assert [ask(user, address, unknown, method)[0] for user in (0, STRANGER)] == [404, 403]
    finally:
        balancer.kill()


def test_a_probe_tells_only_operators_why_a_check_fails(place: Path) -> None:
    ((name, _),) = on_this_machine(1)
    balancer = Served(place / "log", ["lb", *at(name), "--peer=127.255.0.1"])
    try:
        address = balancer.wait_until_ready().admin_address
        why = until(lambda: balancer.readiness()["reason"])
        status, text = ask(os.geteuid(), address, "/readyz", host="site.example")
        assert (status, json.loads(text)["checks"]["nodes"]) == (503, "the check nodes fails")
        assert why not in text
        assert why in run("health", "--admin", address).stdout
    finally:
        balancer.kill()
