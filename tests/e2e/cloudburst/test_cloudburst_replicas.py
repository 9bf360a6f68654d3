"""With `--clients-use-anna`, a client with the adapter sees each write that most replicas have."""

from __future__ import annotations

import contextlib
import subprocess

import pytest
from aft._wire.anna_pb2 import SET

from anna import ReaderAt, Server, ours
from cloudburst_cluster import FILES, PATIENCE_S, Cloudburst, Installation, dump, messages
from cluster import on_this_machine
from daemon import BINARY, until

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


@contextlib.contextmanager
def replicas(count, place):
    """Servers that send each other nothing, and the address of a scheduler that sends clients there."""
    scheduler, *ips = [ip for ip, *_ in on_this_machine(1 + count)]
    more = ("--members", ",".join(ips), "--replication", str(count), "--gossip", "3600")
    key = place / "cluster.pem"
    subprocess.run([BINARY, "keys", "new", key], check=True, capture_output=True)
    command = [BINARY, "scheduler", "--ip", scheduler, "--cluster-key", key]
    with contextlib.ExitStack() as cleanup:
        process = subprocess.Popen([*command, "--clients-use-anna", "--routing-address", ips[0]])
        cleanup.enter_context(process)
        cleanup.callback(process.kill)
        servers = []
        for ip in ips:
            servers.append(Server(ip=ip, offset="0", more=more))
            cleanup.callback(servers[-1].kill)
        # A server sends its keys to another one when it learns of that one.
        until(lambda: all(server.count("joins") >= count - 1 for server in servers))
        yield servers, scheduler


@pytest.fixture
def three(tmp_path):
    with replicas(3, tmp_path) as (servers, scheduler), client_at(scheduler, tmp_path) as ask:
        yield servers, ask


def output_of(place, program, *arguments):
    installation = Installation()
    command = installation.command("client", str(FILES / "programs" / program), *arguments)
    environment = installation.environment(place)
    return subprocess.check_output(command, env=environment, text=True, timeout=PATIENCE_S).split()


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


def test_a_client_asks_the_other_replica_if_one_is_empty_or_dead(tmp_path):
    keys = [f"key{number}" for number in range(20)]
    with replicas(2, tmp_path) as ((full, empty), scheduler):
        with ReaderAt(full) as store:
            for key in keys:
                store.put_object(key, dump(key).SerializeToString())
        for server, member in [(full, "old"), (empty, "new")]:
            members = messages().SetValue(values=[dump(member).SerializeToString()])
            with ReaderAt(server) as store:
                store.put("set", SET, members.SerializeToString())
        assert output_of(tmp_path, "read_objects.py", scheduler, *keys, "set") == [*keys, "new", "old"]
        empty.kill()
        assert output_of(tmp_path, "read_objects.py", scheduler, *keys, "set") == [*keys, "old"]


def test_a_dropped_connection_is_in_no_cycle(tmp_path):
    """In a cycle, pyzmq 17 ends the context first, and waits for ever for its sockets to close."""
    with replicas(1, tmp_path) as (_, scheduler):
        assert output_of(tmp_path, "dropped_connection.py", scheduler) == ["freed"]


@pytest.mark.parametrize("clients_use_anna", [True, False], ids=["at Anna", "at the scheduler"])
def test_a_client_gets_what_it_has_put_although_the_sidecar_writes_to_one_replica(
    prefix, tmp_path, clients_use_anna
):
    with contextlib.ExitStack() as cleanup:
        cloudburst = Cloudburst(
            Installation(),
            cleanup,
            "--anna-durability",
            "any",
            replicas=2,
            clients_use_anna=clients_use_anna,
        )
        cloudburst.start()
        ask = cleanup.enter_context(client_at(cloudburst.ip, tmp_path))
        for number in range(20):
            assert ask(f"put {prefix} {number}") == "True"
            assert ask(f"get {prefix}") == str(number)
