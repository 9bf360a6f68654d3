"""The daemon on DynamoDB and on S3. Needs an aft with both features, as scripts/test builds it."""

from __future__ import annotations

import json
import os
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import aft
import pytest

import cloud
from children import relay
from daemon import Daemon, run, until
from ministack import CREDENTIALS, S3, DynamoDb, Ministack
from ports import free_offset
from tls import TlsFront, certificate
from wire import Raw


@pytest.fixture(autouse=True)
def _credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    # A server that the environment names has its credentials there, too.
    for name in CREDENTIALS.keys() - os.environ.keys():
        monkeypatch.setenv(name, CREDENTIALS[name])


@pytest.fixture(params=[DynamoDb, S3])
def store(request: pytest.FixtureRequest, place: Path) -> Iterator[Ministack]:
    server: Ministack = request.param(place / "server")
    yield server
    server.kill()


@pytest.fixture
def ours(store: Ministack) -> Ministack:
    """A server that the test can stop."""
    if not store.is_ours:
        pytest.skip("needs a server that can be stopped")
    return store


def test_transactions_through_the_client_survive_a_kill(
    store: Ministack, start: Callable[..., Daemon]
) -> None:
    daemon = start(*store.options)
    assert store.name in daemon.ready
    large = bytes(range(256)) * (12 << 10)
    with aft.Client(daemon.ipc) as client:
        with client.transaction() as txn:
            txn.put("a", b"1")
            txn.put("large", large)
        with client.transaction() as txn:
            assert (txn.get("a"), txn.get("large")) == (b"1", large)
            txn.put("a", b"2")
    assert daemon.status()["store"][store.used] > 0
    daemon.kill()
    again = start(*store.options_without_create)
    assert again.ready.rstrip().endswith("commits=2")
    with aft.Client(again.ipc) as client, client.transaction() as txn:
        assert (txn.get("a"), txn.get("large"), txn.get("none")) == (b"2", large, None)


@pytest.mark.parametrize("gossip", [True, False])
def test_two_sidecars_on_one_store(store: Ministack, start: Callable[..., Daemon], gossip: bool) -> None:
    offsets = {"one": free_offset(), "two": free_offset()}
    daemons = {}
    for name, other in [("one", "two"), ("two", "one")]:
        peers = ["--peer", f"127.0.0.1:{offsets[other]}"] if gossip else []
        options = [*store.options, "--port-offset", offsets[name], *peers]
        daemons[name] = start(*options, name=name)
    keys = [f"k{number}" for number in range(5)]
    with Raw(daemons["one"].ipc) as one, Raw(daemons["two"].ipc) as two:
        for number, (writer, reader) in enumerate([(one, two), (two, one)] * 3):
            wanted: dict[str, bytes | None] = dict.fromkeys(keys, b"%d" % number)
            writer.write(dict.fromkeys(keys, b"%d" % number))
            until(lambda reader=reader, wanted=wanted: reader.get(keys) == wanted)  # type: ignore[misc]


def test_slow_replies_do_not_make_a_right_clock_seem_ahead(
    ours: Ministack, start: Callable[..., Daemon]
) -> None:
    is_slow, delayed = threading.Event(), []

    def hold_back(reply: bytes) -> None:
        if is_slow.is_set() and reply.startswith(b"HTTP/"):
            # A date has whole seconds, so it is then more than a second old when it arrives.
            time.sleep(1.1)
            delayed.append(reply)

    with relay(ours.url, before_reply=hold_back) as slow:
        options = [option.replace(ours.url, slow) for option in ours.options]
        daemon = start(*options, "--clock-bound", "0.001")
        is_slow.set()

        def has_seen_enough() -> bool:
            assert daemon.status()["node"]["clock_off"] is None
            return len(delayed) >= 12

        until(has_seen_enough, 120)


def test_what_is_superseded_goes_and_can_be_counted(
    store: Ministack, start: Callable[..., Daemon]
) -> None:
    # This sidecar does not know the other nodes, so it waits as long as their transactions may run.
    daemon = start(*store.options, "--txn-lifetime", "1", "--clock-bound", "0.001")
    with aft.Client(daemon.ipc) as client:
        # Once the client knows the limits, each block is one request, and no stall uses its lifetime up.
        client.info()
        for number in range(20):
            with client.transaction() as txn:
                txn.put("a", b"%d" % number)
                txn.put("b", b"%d" % number)

        def counted() -> bool:
            found = run("inspect", "--node", daemon.admin_address, "--json")
            usage = json.loads(found.stdout)["usage"]
            return (usage["keys"], usage["versions"], usage["log_entries"]) == (2, 2, 1)

        until(counted, 40)
    assert daemon.terminate() == 0
    at_rest = run("inspect", *store.options_without_create, "--json")
    usage = json.loads(at_rest.stdout)["usage"]
    assert (usage["keys"], usage["superseded"], usage["outcomes"]) == (2, 0, 20)
    collected = run("gc", "--once", *store.options_without_create, "--json")
    assert collected.returncode == 0, collected.stderr
    swept = json.loads(collected.stdout)["swept"]
    assert (swept["versions"], swept["outcomes"]) == (0, 0)
    again = start(*store.options_without_create)
    assert again.ready.rstrip().endswith("commits=1")
    with aft.Client(again.ipc) as client, client.transaction() as txn:
        assert (txn.get("a"), txn.get("b")) == (b"19", b"19")


def test_a_server_that_goes_away_and_comes_back(ours: Ministack, start: Callable[..., Daemon]) -> None:
    daemon = start(*ours.options)
    with aft.Client(daemon.ipc) as client:
        with client.transaction() as txn:
            txn.put("k", b"before")
        ours.stop()
        with pytest.raises(aft.AftError), client.transaction() as txn:
            txn.put("k", b"meanwhile")
        ours.start()

        def writes() -> bool:
            try:
                with client.transaction() as txn:
                    txn.put("k", b"after")
            except aft.AftError:
                return False
            return True

        until(writes, 40)
        with client.transaction() as txn:
            assert txn.get("k") == b"after"


def test_tls(ours: Ministack, launch: Callable[..., Daemon], place: Path) -> None:
    trusted, key = certificate(place)
    with TlsFront(ours.port, trusted, key) as front:
        options = [front.url if option == ours.url else option for option in ours.options]
        trusting = launch(*options, environment={"SSL_CERT_FILE": str(trusted)}, name="trusting")
        with aft.Client(trusting.wait_until_ready().ipc) as client:
            with client.transaction() as txn:
                txn.put("k", b"v")
            with client.transaction() as txn:
                assert txn.get("k") == b"v"
        doubting = launch(*options, name="doubting")
        until(lambda: "certificate" in doubting.logged(), 40)


def test_a_server_that_comes_late(ours: Ministack, launch: Callable[..., Daemon]) -> None:
    ours.stop()
    daemon = launch(*ours.options)
    until(lambda: f"waiting for {ours.title}" in daemon.logged())
    ours.start()
    daemon.wait_until_ready()


def test_what_cannot_work_is_said_at_the_start(store: Ministack, place: Path) -> None:
    where = ["sidecar", "--ipc-dir", str(place / "ipc"), "--admin", "127.0.0.1:0"]
    missing = run(*where, *store.options_without_create)
    assert missing.returncode == 1
    assert store.name in missing.stderr
    assert "--create" in missing.stderr
    chosen = ("sidecar", "--check-config", "--storage", store.option.split("-")[0])
    wrong = run(*chosen, f"--{store.option}", "a b")
    assert wrong.returncode != 0
    assert store.option in wrong.stderr
    endpoint = store.option.split("-")[0] + "-endpoint"
    wrong = run(*chosen, f"--{endpoint}", "localhost:9000")
    assert wrong.returncode != 0
    assert "http://" in wrong.stderr


def test_what_the_original_left_must_be_there(place: Path) -> None:
    where = ["sidecar", "--ipc-dir", str(place / "ipc"), "--admin", "127.0.0.1:0"]
    server = DynamoDb(place / "server")
    try:
        nothing_left = run(*where, *server.options, "--dynamodb-original", "AftData")
    finally:
        server.kill()
    assert nothing_left.returncode == 1
    assert "--dynamodb-original" in nothing_left.stderr
    assert '"AftData"' in nothing_left.stderr


def test_a_store_without_isolation_levels_needs_a_choice_but_can_be_exported(ours, start, place):
    first = start(*ours.options)
    with aft.Client(first.ipc, deadline=120) as client:
        client.put("k", b"v")
    assert first.terminate() == 0
    (choice,) = ours.choice
    ours.choice = ()
    where = ["--ipc-dir", str(place / "undecided"), "--admin", "127.0.0.1:0"]
    for check in ([], ["--check-config=connect"]):
        refused = run("sidecar", *check, *where, *ours.options)
        said = refused.stdout + refused.stderr
        assert refused.returncode != 0
        assert choice.partition("=")[0] in said
        assert "aft export" in said
    assert run("backup", *ours.options_without_create, str(place / "copy")).returncode == 0
    assert start(*ours.options, "--default-isolation=read-atomic").terminate() == 0


@pytest.mark.parametrize("store", [DynamoDb], indirect=True)
def test_sidecars_that_start_together_give_a_new_table_the_levels(ours, launch):
    ours.choice = ()
    starting = [launch(*ours.options, "--port-offset", free_offset(), name=name) for name in "abc"]
    for number, sidecar in enumerate(starting, 1):
        with aft.Client(sidecar.wait_until_ready().ipc, deadline=120) as client:
            assert client.increment("counter") == number


@pytest.mark.parametrize("store", [DynamoDb], indirect=True)
def test_a_new_sidecar_does_not_poll_old_logs(ours: Ministack, start: Callable[..., Daemon]) -> None:
    logs = 8
    for number in range(logs):
        daemon = start(*ours.options)
        with Raw(daemon.ipc) as raw:
            raw.write({f"k{number}": b"v"})
        daemon.kill()
    for item in cloud.read_all(ours):
        if item["pk"]["S"] == "n":
            cloud.put(ours, {**item, "w": {"N": str(int(item["w"]["N"]) - 600 * 10**9)}})
    daemon = start(*ours.options)

    def requests() -> float:
        return daemon.counter("aft_store_dynamodb_requests_total")

    before, began = requests(), time.monotonic()
    # The sidecar reads the list of logs once a second. With each log, two rounds would exceed the bound.
    until(lambda: time.monotonic() > began + 2.5)
    assert requests() - before < logs / 2 * (time.monotonic() - began)
    with Raw(daemon.ipc) as raw:
        assert set(raw.get([f"k{number}" for number in range(logs)]).values()) == {b"v"}


@pytest.mark.parametrize("store", [S3], indirect=True)
def test_an_idle_sidecar_with_peers_rests_until_a_request(
    store: Ministack, start: Callable[..., Daemon]
) -> None:
    offsets = free_offset(), free_offset()
    idle, _ = (
        start(*store.options, "--port-offset", own, "--peer", f"127.0.0.1:{other}", name=own)
        for own, other in (offsets, offsets[::-1])
    )
    counted, since = -1.0, 0.0

    def has_rested() -> bool:
        nonlocal counted, since
        requests = sum(idle.counter(f"aft_store_s3_{kind}_total") for kind in ("lists", "gets"))
        if requests != counted:
            counted, since = requests, time.monotonic()
        time.sleep(0.2)
        return time.monotonic() > since + 5

    until(has_rested, 90)
    assert idle.readiness()["ready"]
    with Raw(start(*store.options, name="stranger").ipc) as stranger, Raw(idle.ipc) as reader:
        stranger.write({"k": b"v"})
        until(lambda: reader.get("k") == {"k": b"v"})
