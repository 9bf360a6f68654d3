"""The store knows what it has forgotten, and keeps the longest times that any sidecar has asked for."""

import contextlib
import json
import select
import socket
import threading
import time

import aft
import pytest

from children import SHARED, STORES, options_of, relay
from daemon import run, until
from ports import free_offset
from test_export import exported, imported

BRIEF = ("--txn-lifetime", "0.5", "--clock-bound", "1", "--collect-each", "0.05")
SCRIPT = (*BRIEF, "--retry-window", "5")
NOT_COLLECTING = "--collect-garbage=false"


def store_options(kind, stores):
    url = stores.url(kind)
    return ("--data-dir", url) if kind == "embedded" else options_of(url)


def command(*arguments):
    done = run(*arguments, "--json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def stored_keys(store):
    return command("inspect", *store)["usage"]["keys"]


def wait_until_gone(client, store, keys):
    """An ephemeral sidecar collects only while it gets requests."""
    until(lambda: client.get("idle") is None and stored_keys(store) == keys, 60)


def answers(client):
    """A sidecar refuses the requests that may have waited during its pause."""
    with contextlib.suppress(aft.StoreUnavailable):
        return client.get("idle") is None
    return False


def fresh_answer(client, key):
    """A list with the value, or an empty one after such a refusal."""
    with contextlib.suppress(aft.StoreUnavailable):
        return [client.get(key, fresh=True)]
    return []


@pytest.mark.parametrize("kind", STORES)
def test_the_longest_window_holds_until_an_operator_lowers_it(kind, stores, start):
    store = store_options(kind, stores)
    served = () if kind == "embedded" else (*store, "--port-offset", free_offset())
    service = start(*served, *BRIEF, "--retry-window", "7d", "--id-lifetime", "0")
    with aft.Client(service.ipc) as client:
        for payment in ("first", "second"):
            client.run(lambda txn: txn.increment("paid", 100) and None, id=payment)
    assert service.terminate() == 0
    script = start(*served, *SCRIPT, "--log", "info")
    script.wait_for_log("the store keeps")
    assert script.terminate() == 0
    assert command("retention", *store)["retry_window_s"] == 7 * 86_400

    at_once = ("--txn-lifetime", "0.001", "--clock-bound", "1", "--retry-window", "4")

    def sweep():
        command("gc", "--once", *store, *at_once)
        return command("inspect", *store)["usage"]

    assert until(lambda: (usage := sweep())["superseded"] == 0 and usage, 60)["outcomes"] == 2
    assert command("retention", "--set", *store, *at_once)["retry_window_s"] == 4
    until(lambda: sweep()["outcomes"] == 1, 60)


def times_of(*store):
    return {name: time for name, time in command("retention", *store).items() if name.endswith("_s")}


@pytest.mark.parametrize("kind", STORES)
def test_the_times_travel_with_backups_and_exports(kind, stores, start, place):
    store = store_options(kind, stores)
    served = () if kind == "embedded" else (*store, "--port-offset", free_offset())
    service = start(*served, "--txn-lifetime", "1h", "--retry-window", "7d")
    with aft.Client(service.ipc) as client:
        client.put("paid", b"30")
    command("backup", *store, str(place / "running"))
    assert service.terminate() == 0
    command("backup", *store, str(place / "stopped"))
    times = times_of(*store)
    assert times["retry_window_s"] == 7 * 86_400
    for backup in ("running", "stopped"):
        assert times_of("--data-dir", str(place / backup)) == times

    restored = ("--data-dir", str(place / "new")) if kind == "embedded" else store_options(kind, stores)
    imported(exported("--data-dir", str(place / "running")), *restored)
    assert times_of(*restored) == times


@pytest.mark.parametrize(("source", "copy"), [("embedded", "postgres"), ("redis", "embedded")])
def test_a_copy_does_not_reopen_an_id_that_its_source_has_forgotten(source, copy, stores, start):
    def sidecar(kind, store, *options):
        served = () if kind == "embedded" else (*store, "--port-offset", free_offset())
        return start(*served, *options, **({} if kind == "embedded" else {"name": kind}))

    store, new = store_options(source, stores), store_options(copy, stores)
    brief = ("--txn-lifetime", "0.1", "--clock-bound", "0.25", "--retry-window", "1")
    service = sidecar(source, store, *brief)
    with aft.Client(service.ipc) as client:
        paid = client.run(lambda txn: txn.put("paid", b"30")).id
        client.put("paid", b"0")
    assert service.terminate() == 0

    def is_forgotten():
        command("gc", "--once", *store, *brief)
        return command("inspect", *store)["usage"]["outcomes"] == 1

    until(is_forgotten, 60)
    imported(exported(*store), *new)
    with aft.Client(sidecar(copy, new, "--retry-window", "7d").ipc) as client:
        with pytest.raises(aft.InvalidRequest, match="may be forgotten"):
            client.run(lambda txn: txn.put("paid", b"30"), id=paid)
        assert client.get("paid") == b"0"


@pytest.mark.parametrize("kind", STORES)
def test_a_command_stores_its_default_times_only_in_a_store_without_any(kind, stores):
    store = ("--store", stores.url(kind))
    assert run("put", *store, "a", "1").returncode == 0

    def window():
        # The child of the embedded store ends shortly after its command.
        done = until(lambda: (done := run("retention", *store, "--json")).returncode == 0 and done)
        return json.loads(done.stdout)["retry_window_s"]

    assert window() == 7200
    command("retention", "--set", *store, *BRIEF, "--retry-window", "60")
    assert run("put", *store, "a", "2").returncode == 0
    assert window() == 60


@pytest.mark.parametrize(
    ("kind", "how", "pauses_in"),
    [
        *((kind, how, "") for kind in SHARED for how in ("", "--ephemeral", NOT_COLLECTING)),
        *(("redis", how, step) for how in ("", NOT_COLLECTING) for step in ("first scan", "clock")),
    ],
)
def test_a_sidecar_that_the_horizon_has_passed_serves_no_deleted_key(
    kind, how, pauses_in, stores, start
):
    """The pause is short by the sidecar's own clocks and options."""
    url, asks_for_time = stores.url(kind), threading.Event()
    store = options_of(url)

    def hold_back(request):
        if b"\r\nTIME\r\n" in request:
            asks_for_time.set()
        time.sleep(0.05 if pauses_in else 0)

    with contextlib.ExitStack() as stack:
        slow = stack.enter_context(relay(url, hold_back))
        paused = start(*options_of(slow), "--port-offset", free_offset(), *how.split(), name="paused")
        reader = stack.enter_context(aft.Client(paused.ipc))
        reader.put("session", b"admin")
        states = reader.watch(["session"])
        assert next(states) == {"session": b"admin"}
        if pauses_in == "clock":
            asks_for_time.clear()
            assert asks_for_time.wait(60)
        paused.pause()
        command("retention", "--set", *store, *SCRIPT)
        with aft.Client(start(*store, "--ephemeral", *SCRIPT).ipc) as other:
            other.delete("session")
            wait_until_gone(other, store, 0)
        paused.resume()
        assert until(lambda: fresh_answer(reader, "session")) == [None]
        assert next(states) == {"session": None}


@contextlib.contextmanager
def recording(port):
    """A relay to a server. Yields its port, and what each connection has sent."""
    sent = []

    def carry(near, record):
        with contextlib.suppress(OSError), near, socket.create_connection(("127.0.0.1", port)) as far:
            while data := (source := select.select([near, far], [], [])[0][0]).recv(1 << 16):
                record += data if source is near else b""
                (far if source is near else near).sendall(data)

    def accept(listener):
        with contextlib.suppress(OSError):
            while True:
                near, _ = listener.accept()
                sent.append(bytearray())
                threading.Thread(target=carry, args=(near, sent[-1]), daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, args=(listener,), daemon=True).start()
        yield listener.getsockname()[1], sent


@pytest.mark.parametrize("size", [10, 1 << 20])
def test_a_delayed_copy_of_a_commit_brings_no_key_back_on_redis(size, stores, start):
    store = store_options("redis", stores)
    with recording(stores.redis.port) as (port, sent):
        writer = start(*options_of(f"redis://127.0.0.1:{port}"), "--ephemeral", *SCRIPT, name="writer")
        with aft.Client(writer.ipc) as client:
            client.get("idle")
            before = len(sent[0])
            client.put_many({"token": b"t" * size, "user": b"ada"})
        writer.kill()
    with aft.Client(start(*store, "--ephemeral", *SCRIPT, name="other").ipc) as other:
        other.delete("token")
        until(lambda: other.get("idle") is None and not stores.redis.cli("KEYS", "*data/token/*"), 60)

    stores.redis.cli("SCRIPT", "FLUSH")
    with socket.create_connection(("127.0.0.1", stores.redis.port)) as late:
        late.sendall(sent[0][before:] + b"ECHO delivered\r\n")
        assert any(b"delivered" in line for line in late.makefile("rb"))
    with aft.Client(start(*store, "--port-offset", free_offset(), *SCRIPT).ipc) as client:
        assert client.get_many(["token", "user"], fresh=True) == {"token": None, "user": b"ada"}


@pytest.mark.parametrize("kind", SHARED)
def test_an_import_fills_a_store_that_a_sidecar_has_used(kind, stores, start):
    source = start(name="source")
    with aft.Client(source.ipc) as client:
        client.put("k", b"old")
    written_ns = time.time_ns()
    assert source.terminate() == 0
    export = exported("--data-dir", str(source.data))

    store = store_options(kind, stores)
    sidecar = start(*store, "--port-offset", free_offset(), *SCRIPT)
    until(lambda: command("retention", *store)["commits_before_ns"] > written_ns, 60)
    imported(export, *store)
    with aft.Client(sidecar.ipc) as client:
        assert client.get("k", fresh=True) == b"old"


@pytest.mark.parametrize("kind", SHARED)
def test_garbage_leaves_although_each_sidecar_is_frozen_after_its_call(kind, stores, start):
    store = store_options(kind, stores)
    sidecars = [start(*store, "--ephemeral", *SCRIPT, name=f"function-{number}") for number in range(3)]
    clients = [aft.Client(sidecar.ipc) for sidecar in sidecars]
    for number in range(20):
        clients[0].put(f"session/{number}", b"open", ttl=0.5)
    for sidecar in sidecars:
        sidecar.pause()

    def call_each_once():
        for sidecar, client in zip(sidecars, clients, strict=True):
            time.sleep(0.5)  # Each pause then outlasts a check-in.
            sidecar.resume()
            client.get("idle")
            sidecar.pause()
        return stored_keys(store) == 0

    try:
        until(call_each_once, 90)
    finally:
        for sidecar in sidecars:
            sidecar.resume()


@pytest.mark.parametrize("kind", SHARED)
def test_a_consumer_that_was_away_acknowledges_no_message_that_has_left(kind, stores, start):
    store = store_options(kind, stores)
    away = start(*store, "--port-offset", free_offset(), *BRIEF, name="away")
    late, other = aft.Client(away.ipc), aft.Client(start(*store, "--ephemeral", *BRIEF).ipc)
    other.declare_group("orders", "billing")
    other.run(lambda txn: txn.emit("orders", b"17"))

    def bill(client, message, name):
        client.run(lambda txn: [txn.ack(message), txn.put(f"invoice/{name}", b"billed")])

    loop = late.consume("orders", "billing", lease=1, wait=30)
    message = next(loop)
    away.pause()
    taking_over = other.consume("orders", "billing", wait=30)
    bill(other, next(taking_over), "second")
    taking_over.close()
    handled_ns = time.time_ns() + 3 * 10**9
    until(lambda: answers(other) and command("retention", *store)["keys_before_ns"] > handled_ns, 60)
    away.resume()
    until(lambda: answers(late))
    with pytest.raises(aft.UnexpectedValue):
        bill(late, message, "first")
    loop.close()
    assert list(other.scan("invoice/")) == ["invoice/second"]
