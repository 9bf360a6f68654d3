"""With `--serve-anna`, a scheduler answers Anna's protocol from Redis or PostgreSQL."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import time
from pathlib import Path

import pytest
import zmq
from aft._wire import anna_pb2 as anna

import cloudburst_stores
from anna import Reader, storage
from cloudburst_cluster import (
    PATIENCE_S,
    Cloudburst,
    Installation,
    Reference,
    checkout,
    dump,
    gate,
    load,
    running,
    runs,
)
from daemon import until
from wire import lww

pytestmark = cloudburst_stores.in_one_run
ROUNDS = 100


@pytest.fixture(scope="module", params=cloudburst_stores.OTHERS)
def cloudburst(request):
    with running(Installation(), store=request.param, schedulers=2) as started:
        yield started


@pytest.fixture
def own_cloudburst():
    with running(Installation(), store="redis") as started:
        yield started


def encoded(value):
    return dump(value).SerializeToString()


def members(*values):
    return anna.SetValue(values=values).SerializeToString()


def send_put(client, key, payload, kind=anna.LWW, name="unanswered"):
    written = anna.KeyTuple(key=key, lattice_type=kind, payload=payload)
    request = anna.KeyRequest(
        type=anna.PUT, tuples=[written], response_address=client.address, request_id=name
    )
    client.send(client.thread_of(key), request.SerializeToString())


def error_of_put(client, key, kind, payload):
    written = anna.KeyTuple(key=key, lattice_type=kind, payload=payload)
    return client.ask(anna.KeyRequest(type=anna.PUT, tuples=[written])).error


def test_each_call_sees_the_put_before_it_and_each_get_the_call_before_it(cloudburst, prefix):
    dag = cloudburst.dag("a")
    for number in range(ROUNDS):
        # The timestamps fall, and lie far below those of the commits in between.
        cloudburst.store.put_lww(prefix, ROUNDS - number, encoded(number))
        call = dag.call({"a": [["get", prefix], ["put", prefix, -number]]})
        call.response_address = cloudburst.response_address
        cloudburst.submit(call, scheduler=number % 2)
        assert cloudburst.response()["read"] == {prefix: number}
        assert load(cloudburst.store.lww(prefix).value) == -number


def test_a_future_of_one_scheduler_is_read_through_the_other(cloudburst):
    dag = cloudburst.dag("a")
    for number in range(20):
        future = cloudburst.submit(dag.call({"a": [["return", number]]}), scheduler=1)
        assert cloudburst.result(future) == number


@pytest.mark.parametrize("names_key", [False, True], ids=["generated", "output_key"])
def test_a_client_that_polls_a_future_waits_for_the_scheduler(cloudburst, tmp_path, prefix, names_key):
    call = cloudburst.dag("a").call({"a": [*gate(tmp_path), ["return", 7]]})
    call.output_key = prefix * names_key
    future = cloudburst.submit(call)
    until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
    polls, end = 0, time.monotonic() + 3
    while time.monotonic() < end:
        assert cloudburst.store.lww(future) is None
        polls += 1
    (tmp_path / "open").touch()
    assert cloudburst.result(future) == 7
    # A get that is not held takes a few milliseconds. On a busy machine, a client can seem to pause.
    assert polls < 60


def test_a_client_that_polls_a_key_without_a_call_gets_its_value(cloudburst, prefix):
    for _ in range(10):
        assert cloudburst.store.lww(prefix) is None
    cloudburst.nodes[0].client.put(prefix, encoded("late"))
    assert load(cloudburst.store.lww(prefix).value) == "late"


def test_clients_and_functions_add_to_one_set(cloudburst, prefix):
    cloudburst.store.put(prefix, anna.SET, members(encoded("client")))
    result = cloudburst.run(
        cloudburst.dag("a").call({"a": [["get", prefix], ["put", prefix, {"call"}]]})
    )
    assert result["read"] == {prefix: ["client"]}
    cloudburst.store.put(prefix, anna.SET, members(encoded("again")))
    assert set(map(load, cloudburst.store.elements(prefix))) == {"client", "call", "again"}


def test_an_ordered_set_keeps_its_kind(cloudburst, prefix):
    for member in (b"b", b"a"):
        cloudburst.store.put(prefix, anna.ORDERED_SET, members(member))
    found = cloudburst.store.get(prefix)
    assert (found.lattice_type, found.payload) == (anna.ORDERED_SET, members(b"a", b"b"))


def test_the_timestamp_0_replaces_no_value(cloudburst, prefix):
    for value in (b"first", b"second"):
        cloudburst.store.put_lww(prefix, 0, value)
    assert cloudburst.store.lww(prefix).value == b"first"


def test_the_puts_of_one_client_land_in_their_order(cloudburst, prefix):
    with Reader(cloudburst.ip) as client:
        for number in range(ROUNDS):
            send_put(client, prefix, lww(b"%d" % number, 1))
        client.put_lww(prefix + "last", 1, b"")
    assert cloudburst.store.lww(prefix).value == b"%d" % (ROUNDS - 1)


@pytest.mark.parametrize(
    ("key", "kind", "payload", "says"),
    [
        ("_aft.own", anna.LWW, lww(b"x", 1), "reserved"),
        ("causal", anna.MULTI_CAUSAL, b"", "only values and sets"),
        ("garbled", anna.LWW, b"\xff", "garbled"),
        ("garbled set", anna.SET, b"\xff", "garbled set"),
    ],
)
def test_what_cannot_be_stored_gets_an_error_and_a_log_line(cloudburst, key, kind, payload, says):
    assert error_of_put(cloudburst.store, key, kind, payload) == anna.LATTICE
    assert says in cloudburst.logs("scheduler")
    assert cloudburst.store.get(key).error


def test_a_set_cannot_hide_behind_a_value(cloudburst, prefix):
    cloudburst.store.put_lww(prefix, 1, b"value")
    assert error_of_put(cloudburst.store, prefix, anna.SET, members(b"a")) == anna.LATTICE
    assert cloudburst.store.lww(prefix).value == b"value"


def test_garbage_and_replies_to_files_are_ignored(cloudburst, prefix, tmp_path):
    client = cloudburst.store
    with client.context.socket(zmq.PULL) as file:
        file.bind(f"ipc://{tmp_path}/socket")
        request = anna.KeyRequest(type=anna.GET, response_address=f"ipc://{tmp_path}/socket")
        for endpoint in (client.routing, client.thread_of(prefix)):
            client.send(endpoint, b"\xff\xff")
        client.send(client.thread_of(prefix), request.SerializeToString())
        client.put_lww(prefix, 1, b"served")
        assert not file.poll(0)
    assert "does not begin with tcp://" in cloudburst.logs("scheduler")


def test_the_report_of_a_cache_lists_the_references_of_its_node(cloudburst, prefix):
    cloudburst.store.put_object(prefix, encoded("model"))
    ip = cloudburst.result(cloudburst.single([], Reference(prefix)))["ip"]

    def reported(ip):
        return anna.SetValue.FromString(
            cloudburst.store.lww(f"ANNA_METADATA|cache_ip|{ip}").value
        ).values

    until(lambda: prefix.encode() in reported(ip), PATIENCE_S)
    [other] = (node.name for node in cloudburst.nodes if node.name != ip)
    assert prefix.encode() not in reported(other)


@pytest.mark.own_network
def test_locality_places_calls_where_their_references_have_been_read(prefix):
    with running(checkout(), store="redis") as cloudburst:
        cloudburst.store.put_object(prefix, encoded("model"))
        name = cloudburst.function()

        def place():
            return cloudburst.result(cloudburst.single([], Reference(prefix), name=name))["ip"]

        first = place()
        report = f"ANNA_METADATA|cache_ip|{first}"
        until(lambda: prefix.encode() in cloudburst.store.lww(report).value, PATIENCE_S)
        # The policy reads the reports every five seconds.
        time.sleep(12)
        assert place() == first


@pytest.mark.parametrize("victim", ["store", "sidecar"])
def test_requests_wait_while_the_store_or_the_sidecar_is_dead(own_cloudburst, prefix, victim):
    cloudburst = own_cloudburst
    cloudburst.store.put_lww(prefix, 1, b"before")
    redis, node = cloudburst.other_store.server, cloudburst.front_node
    with Reader(cloudburst.ip) as writer:
        writer.thread_of(prefix)
        redis.kill() if victim == "store" else node.daemon.kill()
        send_put(writer, prefix + "new", lww(b"during", 1))
        until(lambda: "wait for the store" in cloudburst.logs("scheduler"), PATIENCE_S)
        assert not writer.inbox.poll(0)
        redis.start() if victim == "store" else node.restart()
        response = anna.KeyResponse.FromString(writer.receive(time.monotonic() + PATIENCE_S))
    assert response.tuples[0].error == anna.NO_ERROR
    assert [cloudburst.store.lww(key).value for key in (prefix, prefix + "new")] == [
        b"before",
        b"during",
    ]


def test_a_restarted_client_gets_no_response_to_its_predecessor(own_cloudburst, prefix):
    cloudburst = own_cloudburst
    with Reader(cloudburst.ip) as client:
        client.thread_of(prefix)
        cloudburst.front_node.daemon.kill()
        for key, name in (("old", "127.0.0.1:3"), ("new", "127.0.0.1:1")):
            send_put(client, prefix + key, lww(b"", 1), name=name)
        until(lambda: "wait for the store" in cloudburst.logs("scheduler"), PATIENCE_S)
        cloudburst.front_node.restart()
        # The puts of one address run in order.
        response = anna.KeyResponse.FromString(client.receive(time.monotonic() + PATIENCE_S))
    assert response.tuples[0].key == prefix + "new"


def test_put_object_with_the_adapter_needs_no_executor_and_names_a_refusal(own_cloudburst):
    for executor in own_cloudburst.executors():
        own_cloudburst.kill_executor(executor.pid)
    ended = own_cloudburst.python("""
        print(connection.put_object("k", 1), connection.get_object("k"))
        connection.put_object("_aft.k", 1)
    """)
    assert ended.stdout == "{'k': True} 1\n"
    assert "RuntimeError: cannot write '_aft.k': the key is reserved" in ended.stderr


def front_of(scheduler):
    [child] = Path(f"/proc/{scheduler.pid}/task/{scheduler.pid}/children").read_text().split()
    return int(child)


def test_the_scheduler_exits_with_its_front(own_cloudburst):
    scheduler = own_cloudburst.scheduler()
    os.kill(front_of(scheduler), signal.SIGKILL)
    assert scheduler.wait(PATIENCE_S) == 3
    assert "serves Anna's protocol has died" in own_cloudburst.logs("scheduler")


def test_an_idle_client_does_not_notice_a_restart(own_cloudburst, prefix):
    own_cloudburst.store.put_lww(prefix, 1, b"kept")
    first = Path(f"/proc/{front_of(own_cloudburst.scheduler())}/cwd")
    with own_cloudburst.without_executor(own_cloudburst.scheduler().pid):
        until(lambda: not first.exists(), PATIENCE_S)
    assert own_cloudburst.stored(prefix).value == b"kept"


def test_sockets_to_clients_that_have_gone_do_not_pile_up(own_cloudburst, prefix):
    files = Path(f"/proc/{front_of(own_cloudburst.scheduler())}/fd")
    before = len(list(files.iterdir()))
    for _ in range(30):
        with Reader(own_cloudburst.ip) as client:
            assert client.lww(prefix) is None
    until(lambda: len(list(files.iterdir())) <= before + 10, PATIENCE_S)


def refusal(place, *options):
    installation, ip = Installation(), "127.0.0.9"
    conf = {"ip": ip, "mgmt_ip": None, "scheduler": {"routing_address": ip, "policy": "locality"}}
    (place / "conf.yml").write_text(json.dumps(conf))
    command = installation.command("scheduler", "conf.yml", "--serve-anna", "--bind", ip, *options)
    ended = subprocess.run(
        command,
        cwd=place,
        env=installation.environment(place),
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )
    assert ended.returncode == 1
    return ended.stderr


def test_the_option_is_refused_without_a_sidecar(place):
    assert "it needs a sidecar" in refusal(place, "--ipc-dir", str(place), "--deadline", "0.2")


def test_the_option_is_refused_on_anna(place, server, start, offset):
    sidecar = start(*storage(server, "--port-offset", offset, "--anna-isolation"))
    assert "on Anna, leave the option out" in refusal(place, "--ipc-dir", str(sidecar.ipc))


@pytest.mark.own_network
def test_the_option_names_the_ports_that_it_cannot_bind(place, daemon):
    with zmq.Context() as context, context.socket(zmq.PULL) as taken:
        taken.bind("tcp://127.0.0.9:6200")
        assert "6450 to 6453 and 6200" in refusal(place, "--ipc-dir", str(daemon.ipc))


@pytest.mark.parametrize("kind", cloudburst_stores.OTHERS)
def test_all_that_was_answered_survives_the_death_of_every_process(kind, prefix):
    with contextlib.ExitStack() as cleanup:
        cloudburst = Cloudburst(Installation(), cleanup, store=kind, is_durable=True)
        cloudburst.start()
        dag = cloudburst.dag("ab")
        futures = [
            cloudburst.submit(
                dag.call({"a": [["count", prefix]], "b": [["put", prefix + "set", {number}]]})
            )
            for number in range(ROUNDS)
        ]
        answered = {number: cloudburst.result(futures[number]) for number in range(ROUNDS // 2)}
        cloudburst.store.put_object(prefix + "put", encoded("uploaded"))

        cloudburst.restart_everything()

        assert cloudburst.result(prefix + "put") == "uploaded"
        assert {number: cloudburst.result(futures[number]) for number in answered} == answered
        committed = {number for number, key in enumerate(futures) if cloudburst.store.lww(key)}
        assert set(map(load, cloudburst.store.elements(prefix + "set"))) == committed
        assert cloudburst.result(prefix) == len(committed)
        until(lambda: cloudburst.register_again(dag), PATIENCE_S)
        cloudburst.run(dag.call({"a": [["count", prefix]]}))
        assert cloudburst.result(prefix) == len(committed) + 1
