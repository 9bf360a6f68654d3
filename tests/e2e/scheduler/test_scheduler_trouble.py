"""Slow, crashing and paused functions, and input that cannot be decoded, stop no other call."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import struct
import subprocess

import pytest
import zmq

from cloudburst_cluster import PATIENCE_S, error_of, runs
from cluster import on_this_machine
from scheduler_rig.client import CLIENT_MARKS
from scheduler_rig.cluster import (
    TRANSPORTS,
    executor_command,
    executor_settings,
    executor_variables,
    running,
)
from scheduler_rig.prelude import Path, add, crash, note, time, trap

pytestmark = CLIENT_MARKS
REQUEST_PORTS = range(5000, 5007)
ANNA_PORTS = 6200, 6450
LINK_PORT = 5014
#: Neither protobuf nor UTF-8, so none of these names an address to which a reply could go.
JUNK = b"\xff", b"\xff" * 70_000, b"\x0a\xff\xff\xff\xff\x0f"


@pytest.fixture(scope="module", params=TRANSPORTS)
def transport(request):
    return request.param


@pytest.fixture(scope="module")
def cluster(transport):
    with running(transport=transport) as started:
        yield started


@pytest.fixture(scope="module")
def client(cluster):
    return cluster.client()


def count(cloudburst, key):
    number = add(cloudburst, key)
    trap(key)
    return number


def test_a_slow_function_delays_no_other_call(cluster, client, prefix):
    dag = client.deploy(count)
    with cluster.trap(prefix) as slow:
        future = client.submit(dag, {count: [prefix]})
        slow.wait()
        others = [client.submit(dag, {count: [f"{prefix}{number}"]}) for number in range(20)]
        assert [client.get(other) for other in others] == [1] * 20
        assert client.run(dag, {count: [prefix + "direct"]}, is_direct=True) == 1
    assert client.get(future) == 1


def test_a_slow_call_on_a_hot_key_commits_in_spite_of_fast_ones(cluster, client, prefix, tmp_path):
    def count_slowly(cloudburst, key, notes):
        note(notes)
        total = cloudburst.get(key) + 1000_000
        trap(key)
        time.sleep(0.3)
        cloudburst.put(key, total)
        return total

    notes = tmp_path / "notes"
    fast = client.deploy(add)
    slow = client.deploy(count_slowly)
    client.put_object(prefix, 0)
    with cluster.trap(prefix) as first_attempt:
        future = client.submit(slow, {count_slowly: [prefix, str(notes)]})
        first_attempt.wait()
        totals = [client.run(fast, {add: [prefix]})]

    def has_fast_call_seen_slow_one():
        totals.append(client.run(fast, {add: [prefix]}, is_direct=True))
        return totals[-1] > 1000_000

    cluster.wait_for(has_fast_call_seen_slow_one, "the commit of the slow call")
    assert client.get(future) == totals[-1] - 1
    assert [total % 1000_000 for total in totals] == list(range(1, len(totals) + 1))
    # On a busy machine, a retry may take so long that it loses its place in the line.
    assert 2 <= runs(notes) <= 4


def test_a_function_that_kills_its_executor_fails_after_three_crashes(client, prefix, tmp_path):
    def kill(cloudburst, notes, _):
        note(notes)
        crash()

    notes = tmp_path / "notes"
    dag = client.deploy(add, kill, connections=[(add, kill)])
    error = error_of(client.run(dag, {add: [prefix], kill: [str(notes)]}))
    assert "gave up after" in error
    assert "has died" in error
    assert "may have taken effect" not in error
    assert runs(notes) == 3
    assert client.run(client.deploy(add), {add: [prefix]}) == 1


def test_a_call_survives_when_its_executors_die_together(client, prefix, tmp_path):
    def die_at_first(cloudburst, mark, total):
        if not Path(mark).exists():
            Path(mark).touch()
        if time.time() < Path(mark).stat().st_mtime + 2:
            crash()
        return total

    dag = client.deploy(add, die_at_first, connections=[(add, die_at_first)])
    assert client.run(dag, {add: [prefix], die_at_first: [str(tmp_path / "mark")]}) == 1


@pytest.mark.parametrize("transport", ["call"], indirect=True)
def test_a_paused_executor_loses_its_call_to_another_one(cluster, client, prefix):
    dag = client.deploy(count)
    with cluster.trap(prefix) as first_run:
        future = client.submit(dag, {count: [prefix]})
        paused = first_run.wait().pid
        os.kill(paused, signal.SIGSTOP)
    try:
        assert client.get(future) == 1
    finally:
        os.kill(paused, signal.SIGCONT)
    # The first run ends meanwhile, and its put must not count.
    futures = [client.submit(dag, {count: [prefix]}) for _ in range(8)]
    assert sorted(client.get(one) for one in futures) == list(range(2, 10))


def send_bytes(family, address):
    for junk in JUNK:
        with socket.socket(family) as stream:
            stream.settimeout(PATIENCE_S)
            stream.connect(address)
            # The receiver may close the connection after the first bytes.
            with contextlib.suppress(ConnectionError):
                stream.sendall(junk)


def send_messages(kind, endpoint, messages=JUNK):
    """Return when the messages have left. A request must get a reply, for which a client would wait."""
    with zmq.Context() as context, context.socket(kind) as sender:
        sender.linger = sender.rcvtimeo = 1000 * PATIENCE_S
        sender.connect(endpoint)
        for message in messages:
            sender.send(message)
            if kind == zmq.REQ:
                sender.recv()


def check_that_all_works(cluster, prefix):
    """A new client uses each of the scheduler's ports."""
    client = cluster.client()
    client.put_object(prefix, 0)
    dag = client.deploy(add)
    futures = [client.submit(dag, {add: [prefix]}) for _ in range(8)]
    assert sorted(client.get(future) for future in futures) == list(range(1, 9))
    client.register(add, prefix)
    assert client.get(client.call_function(prefix, prefix)) == 9
    assert client.delete_dag(dag) == (True, 0)


def test_undecodable_bytes_on_the_schedulers_ports_stop_nothing(cluster, prefix):
    [ip] = cluster.scheduler_ips
    for port in (*REQUEST_PORTS, *ANNA_PORTS, LINK_PORT):
        send_bytes(socket.AF_INET, (ip, port))
    for port in (*REQUEST_PORTS, *ANNA_PORTS):
        send_messages(zmq.REQ if port in REQUEST_PORTS else zmq.PUSH, f"tcp://{ip}:{port}")
    check_that_all_works(cluster, prefix)


def test_undecodable_bytes_on_the_socket_next_stop_nothing(cluster, prefix):
    for node in ("node0", "node1"):
        path = cluster.ipc_dir(node) / "next"
        reply_address = f"ipc://{path.with_name('junk-replies')}".encode()
        header = struct.pack(">IB", 1, len(reply_address)) + reply_address
        send_bytes(socket.AF_UNIX, str(path))
        with zmq.Context() as context, context.socket(zmq.PULL) as replies:
            replies.bind(reply_address.decode())
            send_messages(zmq.PUSH, f"ipc://{path}", [b"", *JUNK, *(header + junk for junk in JUNK)])
            check_that_all_works(cluster, prefix + node)


def test_an_executor_names_the_cluster_key_that_its_sidecar_lacks(daemon, place, transport):
    [(ip, _)] = on_this_machine(1)
    (place / "conf.yml").write_text(json.dumps(executor_settings(ip, 0, [ip])))
    ended = subprocess.run(
        executor_command(daemon.ipc, transport),
        cwd=place,
        env=executor_variables(),
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )
    assert ended.returncode > 0
    assert "--cluster-key" in ended.stderr
    assert daemon.is_alive()
