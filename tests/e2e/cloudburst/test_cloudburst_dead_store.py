"""Cloudburst's scheduler and its clients do not wait for a dead storage node."""

from __future__ import annotations

import contextlib
import signal
import subprocess
from pathlib import Path

import pytest
from aft._wire.anna_pb2 import SET

from anna import ReaderAt, Server, ours
from cloudburst_cluster import FILES, PATIENCE_S, Cloudburst, Installation, dump, gate, messages, runs
from cloudburst_stores import only_anna
from cluster import on_this_machine
from daemon import until

pytestmark = ours


def test_calls_start_while_anna_answers_the_scheduler_nothing(prefix: str) -> None:
    with contextlib.ExitStack() as cleanup:
        cloudburst = Cloudburst(Installation(), cleanup)
        cloudburst.environment["STANDIN_REPORTS_S"] = "0"
        cloudburst.start()
        dag = cloudburst.dag("a")
        assert cloudburst.run_directly(dag.call({}))["name"] == "a"
        cloudburst.server.misbehave(silent=True)
        # The scheduler reads the reports after each call.
        for _ in range(3):
            assert cloudburst.run_directly(dag.call({}))["name"] == "a"
        assert not cloudburst.register(messages().Function(name=prefix, body=b"code"))
        cloudburst.server.misbehave()
        assert cloudburst.register(messages().Function(name=prefix, body=b"code"))


@pytest.mark.parametrize("fate", ["pauses", "dies"])
def test_a_counter_stays_exact_while_one_of_two_replicas_is_away(prefix, tmp_path, fate):
    with contextlib.ExitStack() as cleanup:
        cloudburst = Cloudburst(Installation(), cleanup, "--anna-isolation", replicas=2)
        cloudburst.start("--deadline", str(PATIENCE_S))
        dags, replica = [cloudburst.dag("a"), cloudburst.dag("a")], cloudburst.replicas[1]
        cloudburst.put_object(prefix, 0)
        steps = [["get", prefix], *gate(tmp_path), ["count", prefix], ["return next", prefix]]
        for number in range(8):
            cloudburst.submit_directly(dags[number % 2].call({"a": steps}))
        until(lambda: runs(tmp_path / "arrived") == 2, PATIENCE_S)
        if fate == "dies":
            replica.kill()
        else:
            replica.process.send_signal(signal.SIGSTOP)
        (tmp_path / "open").touch()
        # A further run shows that a commit has ended without the replica, in one way or another.
        until(lambda: runs(tmp_path / "arrived") > 2, PATIENCE_S)
        if fate == "dies":
            replica.start()
        else:
            replica.process.send_signal(signal.SIGCONT)
        assert {cloudburst.response() for _ in range(8)} == set(range(1, 9))
        for dag in dags:
            assert cloudburst.run_directly(dag.call({"a": [["get", prefix]]}))["read"] == {prefix: 8}


@only_anna
def test_a_client_asks_the_other_replica_if_one_is_empty_or_dead(tmp_path: Path) -> None:
    installation = Installation()
    ips = [ip for ip, *_ in on_this_machine(2)]
    more = ("--members", ",".join(ips), "--replication", "2", "--gossip", "3600")
    keys = [f"key{number}" for number in range(20)]
    command = installation.command(
        "client", str(FILES / "programs/read_objects.py"), ips[0], *keys, "set"
    )

    def read() -> list[str]:
        environment = installation.environment(tmp_path)
        return subprocess.check_output(command, env=environment, text=True, timeout=PATIENCE_S).split()

    with contextlib.ExitStack() as cleanup:
        full, empty = servers = [Server(ip=ip, offset="0", more=more) for ip in ips]
        for server in servers:
            cleanup.callback(server.kill)
        # A server sends its keys to the other one when it learns of that one.
        until(lambda: full.count("joins") and empty.count("joins"))
        with ReaderAt(full) as store:
            for key in keys:
                store.put_object(key, dump(key).SerializeToString())
        for server, member in [(full, "old"), (empty, "new")]:
            members = messages().SetValue(values=[dump(member).SerializeToString()])
            with ReaderAt(server) as store:
                store.put("set", SET, members.SerializeToString())
        assert read() == [*keys, "new", "old"]
        upload = installation.command(
            "client", str(FILES / "programs/put_set.py"), ips[0], "uploaded", "1"
        )
        subprocess.run(upload, env=installation.environment(tmp_path), timeout=PATIENCE_S, check=True)
        for server in servers:
            with ReaderAt(server) as store:
                assert store.elements("uploaded")
        empty.kill()
        assert read() == [*keys, "old"]


def test_a_dropped_connection_is_in_no_cycle(tmp_path: Path) -> None:
    """In a cycle, pyzmq 17 ends the context first, and waits for ever for its sockets to close."""
    installation = Installation()
    command = installation.command("client", str(FILES / "programs/dropped_connection.py"))
    environment = installation.environment(tmp_path)
    assert subprocess.check_output(command, env=environment, text=True, timeout=PATIENCE_S) == "freed\n"
