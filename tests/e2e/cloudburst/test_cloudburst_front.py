"""A scheduler answers Anna's protocol on each store."""

from __future__ import annotations

import contextlib
import os
import resource
import socket
import subprocess
import time
from pathlib import Path

import pytest
import zmq
from aft._wire import anna_pb2 as anna

import cloudburst_stores
from anna import Reader
from cloudburst_cluster import (
    PATIENCE_S,
    Cloudburst,
    Installation,
    Reference,
    dump,
    gate,
    load,
    messages,
    running,
    runs,
)
from daemon import BINARY, until
from ports import free_port
from wire import lww

pytestmark = cloudburst_stores.in_one_run
ROUNDS = 100
#: The error of a request that the scheduler refuses. Anna itself does not have it.
INVALID = 17
ALONE_IP = "127.0.0.9"


@pytest.fixture(scope="module", params=[cloudburst_stores.ANNA, *cloudburst_stores.OTHERS])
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


def restart_sidecars(cloudburst):
    for node in cloudburst.nodes:
        node.restart()


def test_each_call_sees_the_put_before_it_and_each_get_the_call_before_it(cloudburst, prefix):
    dag = cloudburst.dag("a")
    for number in range(ROUNDS):
        # The timestamps fall, and lie far below those of the commits in between.
        cloudburst.store.put_lww(prefix, ROUNDS - number, encoded(number))
        call = dag.call({"a": [["get", prefix], ["put", prefix, -number]]})
        cloudburst.submit_directly(call, scheduler=number % 2)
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


def test_the_timestamp_0_replaces_a_value(cloudburst, prefix):
    for value in (b"first", b"second"):
        cloudburst.store.put_lww(prefix, 0, value)
    assert cloudburst.store.lww(prefix).value == b"second"


def test_the_puts_of_one_client_land_in_their_order(cloudburst, prefix):
    with Reader(cloudburst.ip) as client:
        for number in range(ROUNDS):
            send_put(client, prefix, lww(b"%d" % number, 1))
        client.put_lww(prefix + "last", 1, b"")
    assert cloudburst.store.lww(prefix).value == b"%d" % (ROUNDS - 1)


@pytest.mark.parametrize(
    ("key", "kind", "payload", "error", "says"),
    [
        ("_aft.own", anna.LWW, lww(b"x", 1), INVALID, "reserved"),
        ("causal", anna.MULTI_CAUSAL, b"", anna.LATTICE, "values and sets can be stored"),
        ("garbled", anna.LWW, b"\xff", INVALID, "garbled"),
        ("garbled set", anna.SET, b"\xff", INVALID, "garbled set"),
    ],
)
def test_what_cannot_be_stored_gets_an_error_and_a_log_line(cloudburst, key, kind, payload, error, says):
    def is_logged():
        assert error_of_put(cloudburst.store, key, kind, payload) == error
        return says in cloudburst.logs("scheduler")

    # The log has only one line of a kind in a second.
    until(is_logged, PATIENCE_S)
    assert cloudburst.store.get(key).error


def test_a_set_cannot_hide_behind_a_value(cloudburst, prefix):
    cloudburst.store.put_lww(prefix, 1, b"value")
    assert error_of_put(cloudburst.store, prefix, anna.SET, members(b"a")) == INVALID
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
    until(lambda: "is not of the form tcp://" in cloudburst.logs("scheduler"), PATIENCE_S)


def test_an_empty_key_and_a_huge_value_get_an_error(own_cloudburst, prefix):
    assert own_cloudburst.store.get("").error == INVALID
    with Reader(own_cloudburst.ip) as client:
        send_put(client, prefix, lww(bytes(260 << 20), 1))
        response = anna.KeyResponse.FromString(client.receive(time.monotonic() + PATIENCE_S))
    assert response.tuples[0].error == INVALID
    until(lambda: prefix in own_cloudburst.logs("scheduler"), PATIENCE_S)


def test_a_repeated_ticket_does_not_put_again(cloudburst, prefix):
    write = {"changes": [{"key": prefix, "value": encoded("first")}]}
    request = messages().Registration(command={"ticket": os.urandom(16), "write": write})
    cloudburst.ask(5001, request)
    assert cloudburst.result(prefix) == "first"
    cloudburst.put_object(prefix, "second")
    cloudburst.ask(5001, request)
    assert cloudburst.result(prefix) == "second"


def test_the_client_of_the_last_release_is_told_to_upgrade(cloudburst):
    response = cloudburst.ask(5001, messages().Function(name="_aft.deploy"))
    assert (response.success, "install aft_cloudburst" in response.response_id) == (False, True)


def test_a_client_may_have_a_host_name(cloudburst, prefix):
    with Reader(cloudburst.ip) as client:
        # Unlike `localhost`, this spelling goes to the resolver, which finds it in /etc/hosts.
        client.address = f"tcp://LocalHost:{client.inbox.bind_to_random_port('tcp://127.0.0.1')}"
        client.put_lww(prefix, 1, b"value")
        assert client.lww(prefix).value == b"value"
        call = cloudburst.dag("a").call({"a": [["return", 7]]}, response_address=client.address)
        cloudburst.submit(call)
        assert load(client.receive(time.monotonic() + PATIENCE_S)) == 7


def test_a_direct_response_waits_for_its_client(own_cloudburst):
    address = f"tcp://127.0.0.1:{free_port()}"
    own_cloudburst.submit(own_cloudburst.dag("a").call({"a": [["return", 7]]}, response_address=address))
    # Other responses are dropped after five seconds.
    time.sleep(6)
    with own_cloudburst.store.context.socket(zmq.PULL) as responses:
        responses.bind(address)
        assert responses.poll(PATIENCE_S * 1000)
        assert load(responses.recv()) == 7


def test_locality_places_calls_where_their_references_have_been_read(cloudburst, prefix):
    cloudburst.put_object(prefix, "model")
    name = cloudburst.function()
    results = [cloudburst.result(cloudburst.single([], Reference(prefix), name=name)) for _ in range(10)]
    places = [result["ip"] for result in results]
    # On a busy machine, an executor can count as slow for a moment.
    assert sum(map(str.__ne__, places, places[1:])) <= 2


def test_a_backup_does_not_take_the_scheduler_for_anna(tmp_path):
    with running(Installation(), executors=1) as cloudburst:
        cloudburst.put_object("lamps", 12)
        store = ["--storage", "anna", "--anna-routing", cloudburst.ip, "--ip", "127.0.0.1"]
        command = [BINARY, "backup", "--known-keys-only", *store, tmp_path / "backup"]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert ended.returncode != 0
    assert "belongs to a scheduler" in ended.stderr


@pytest.mark.parametrize("victim", ["store", "sidecar"])
def test_requests_wait_while_the_store_or_the_sidecar_is_dead(own_cloudburst, prefix, victim):
    cloudburst = own_cloudburst
    cloudburst.store.put_lww(prefix, 1, b"before")
    redis = cloudburst.other_store.server
    with Reader(cloudburst.ip) as writer:
        writer.thread_of(prefix)
        for process in [redis] if victim == "store" else [node.daemon for node in cloudburst.nodes]:
            process.kill()
        send_put(writer, prefix + "new", lww(b"during", 1))
        assert not writer.inbox.poll(1000)
        redis.start() if victim == "store" else restart_sidecars(cloudburst)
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
        for node in cloudburst.nodes:
            node.daemon.kill()
        for key, name in (("old", "127.0.0.1:3"), ("new", "127.0.0.1:1")):
            send_put(client, prefix + key, lww(b"", 1), name=name)
        restart_sidecars(cloudburst)
        response = anna.KeyResponse.FromString(client.receive(time.monotonic() + PATIENCE_S))
        cloudburst.stored(prefix + "old")
        assert not client.inbox.poll(200)
    assert response.tuples[0].key == prefix + "new"


def test_put_object_with_the_adapter_needs_no_executor_and_names_a_refusal(own_cloudburst):
    for executor in own_cloudburst.executors():
        own_cloudburst.kill_executor(executor.pid)
    ended = own_cloudburst.python("""
        print(connection.put_object("k", 1), connection.get_object("k"))
        connection.put_object("_aft.k", 1)
    """)
    assert ended.stdout == "{'k': True} 1\n"
    assert "cannot write '_aft.k': the keys that begin with _aft" in ended.stderr


def test_an_idle_client_does_not_notice_a_restart(own_cloudburst, prefix):
    own_cloudburst.store.put_lww(prefix, 1, b"kept")
    own_cloudburst.restart_scheduler()
    assert own_cloudburst.stored(prefix).value == b"kept"


def test_sockets_to_clients_that_have_gone_do_not_pile_up(own_cloudburst, prefix):
    files = Path(f"/proc/{own_cloudburst.scheduler().pid}/fd")
    before = len(list(files.iterdir()))
    for _ in range(30):
        with Reader(own_cloudburst.ip) as client:
            assert client.lww(prefix) is None
    until(lambda: len(list(files.iterdir())) <= before + 10, PATIENCE_S)


@contextlib.contextmanager
def alone(place, *options):
    """Run a scheduler without sidecars. Its first line is on its standard output when it is ready."""
    key = place / "cluster.pem"
    if not key.exists():
        subprocess.run([BINARY, "keys", "new", key], check=True, capture_output=True)
    command = [BINARY, "scheduler", "--ip", ALONE_IP, "--cluster-key", key, *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def is_open(port, ip=ALONE_IP):
    with socket.socket() as connection:
        return connection.connect_ex((ip, port)) == 0


@pytest.mark.own_network
@pytest.mark.parametrize(
    ("options", "ports"),
    [
        ((), [5000, 5001, 5012, 5014, 6200, 6450]),
        (("--anna-only",), [5012, 5014, 6200, 6450]),
        (("--clients-use-anna", "--routing-address", "anna"), [5000, 5001, 5012, 5014]),
    ],
)
def test_a_scheduler_listens_only_on_its_address_and_for_its_protocols(place, options, ports):
    with alone(place, *options) as scheduler:
        assert scheduler.stdout.readline().startswith("ready")
        assert list(filter(is_open, [5000, 5001, 5012, 5014, 6200, 6450])) == ports
        assert not any(is_open(port, "127.0.0.10") for port in ports)


@pytest.mark.own_network
def test_a_scheduler_at_the_address_of_anna_names_the_option_for_that(place):
    with socket.create_server((ALONE_IP, 6200)), alone(place) as scheduler:
        assert scheduler.wait(PATIENCE_S) == 1
        assert "--clients-use-anna" in scheduler.stderr.read()
    with alone(place, "--clients-use-anna") as scheduler:
        assert scheduler.wait(PATIENCE_S)
        assert "--routing-address" in scheduler.stderr.read()


@pytest.mark.own_network
def test_clients_are_sent_to_the_load_balancer_for_their_keys(place):
    with alone(place, "--routing-address", "balancer") as scheduler, Reader(ALONE_IP) as client:
        assert scheduler.stdout.readline().startswith("ready")
        assert client.thread_of("key") == "tcp://balancer:6200"


@pytest.mark.own_network
def test_a_scheduler_keeps_the_connections_of_many_clients(place):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    # Each of Cloudburst's clients has about a dozen. A sidecar's ports would get an eighth of the limit.
    count = min(limits[1] // 2, 6000)
    with contextlib.ExitStack() as cleanup:
        resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
        cleanup.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        scheduler = cleanup.enter_context(alone(place))
        assert scheduler.stdout.readline().startswith("ready")
        for number in range(count):
            connection = socket.create_connection((ALONE_IP, 5000 + number % 7), PATIENCE_S)
            # The greeting of ZeroMQ shows that the scheduler has accepted the connection.
            assert cleanup.enter_context(connection).recv(1)
        with Reader(ALONE_IP) as client:
            assert client.thread_of("key")
        scheduler.terminate()
        assert "too many connections" not in scheduler.stderr.read()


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
        cloudburst.run(dag.call({"a": [["count", prefix]]}))
        assert cloudburst.result(prefix) == len(committed) + 1
