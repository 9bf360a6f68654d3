"""A client with the adapter sees each write that a majority of Anna's replicas has."""

from __future__ import annotations

import contextlib
import subprocess

import pytest

from anna import ReaderAt, Server, ours
from cloudburst_cluster import FILES, Cloudburst, Installation, dump
from cluster import on_this_machine
from daemon import until

pytestmark = ours


@contextlib.contextmanager
def client_at(ip, place):
    installation = Installation()
    command = installation.command("client", str(FILES / "programs/put_and_get.py"), ip)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=installation.environment(place), text=True, **pipes) as process:

        def ask(line):
            print(line, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        try:
            yield ask
        finally:
            process.kill()


@pytest.fixture
def three(tmp_path):
    """Three servers that send each other nothing, and a client."""
    ips = [ip for ip, *_ in on_this_machine(3)]
    more = ("--members", ",".join(ips), "--replication", "3", "--gossip", "3600")
    with contextlib.ExitStack() as cleanup:
        servers = []
        for ip in ips:
            servers.append(Server(ip=ip, offset="0", more=more))
            cleanup.callback(servers[-1].kill)
        # A server sends its keys to another one when it learns of that one.
        until(lambda: all(server.count("joins") >= 2 for server in servers))
        yield servers, cleanup.enter_context(client_at(ips[0], tmp_path))


def write(servers, key, timestamp, value):
    for server in servers:
        with ReaderAt(server) as store:
            store.put_lww(key, timestamp, dump(value).SerializeToString() if value else b"")


def test_a_client_sees_writes_and_deletions_that_one_replica_has_missed(three):
    servers, ask = three
    expected = {}
    for number in range(24):
        key, new = f"key{number}", "new" if number % 2 else None
        write(servers, key, 1, "old")
        write([server for server in servers if server is not servers[number % 3]], key, 2, new)
        expected[key] = str(new)
    assert {key: ask(f"get {key}") for key in expected} == expected
    servers[2].kill()
    assert {key: ask(f"get {key}") for key in expected} == expected


def test_a_client_refuses_the_value_of_a_minority(three):
    servers, ask = three
    write(servers, "key", 1, "old")
    write(servers[1:], "key", 2, "new")
    for server in servers[1:]:
        server.kill()
    assert "only 1 of its 3 replicas" in ask("get key")


def test_a_client_gets_what_it_has_put_although_the_sidecar_writes_to_one_replica(prefix, tmp_path):
    with contextlib.ExitStack() as cleanup:
        cloudburst = Cloudburst(Installation(), cleanup, "--anna-durability", "any", replicas=2)
        cloudburst.start()
        ask = cleanup.enter_context(client_at(cloudburst.ip, tmp_path))
        for number in range(20):
            assert ask(f"put {prefix} {number}") == "True"
            assert ask(f"get {prefix}") == str(number)
