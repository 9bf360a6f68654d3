"""A copy of Anna has the directly written values that can be found, and restores them as such."""

from __future__ import annotations

import json
import subprocess

import aft
import pytest
from aft._wire.anna_pb2 import ORDERED_SET, SET, SetValue

from anna import Reader, Server, ours, storage
from daemon import BINARY
from ports import free_offset
from test_anna_lattices import put
from wire import Raw

pytestmark = ours

FUNCTIONS, DAGS = "funcs/index-allfuncs", "aft-cloudburst/dags"
FUTURE = "01234567-89ab-8af7-8000-0123456789ab"
TAKEN = {"functions": 1, "dags": 1, "sets": 2, "values": 1}


def command(*arguments, given=b"", status=0):
    ended = subprocess.run(
        [BINARY, *map(str, arguments)], input=given, capture_output=True, timeout=300, check=False
    )
    assert ended.returncode == status, ended.stderr
    return ended


def members(*values):
    return SetValue(values=values).SerializeToString()


def restore(export, server, *more, status=0):
    options = storage(server, "--port-offset", free_offset())
    return command("import", *options, *more, given=export, status=status)


@pytest.fixture
def new():
    server = Server()
    yield server
    server.kill()


@pytest.fixture
def application(serve, store):
    """Fill the store with each kind of value."""
    for key in ("funcs/pay", "checkout", "model", "unused", "replaced", "deleted", FUTURE):
        store.put_lww(key, 7, key.encode())
    store.put(FUNCTIONS, SET, members(b"funcs/pay"))
    store.put(DAGS, SET, members(b"checkout", b"uploaded", b"deleted set"))
    store.put("uploaded", SET, members(b"a", b"b"))
    store.put("deleted set", SET, members(b"a"))
    daemon = serve()
    with Raw(daemon.ipc) as raw:
        for key in ("model", "replaced", "deleted", FUTURE):
            raw.get(key)
        put(raw, [("ordered", ORDERED_SET, members(b"1", b"2"))])
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.put("replaced", b"committed")
        client.delete("deleted")
        client.delete("deleted set")
    # The sidecar writes its list of used keys when it stops, so the tests need not wait for that.
    assert daemon.terminate(60) == 0


def assert_restored(server):
    with Reader(server.routing) as store:
        for key in ("funcs/pay", "checkout", "model"):
            assert (store.lww(key).timestamp, store.lww(key).value) == (7, key.encode())
        assert store.elements(FUNCTIONS) == {b"funcs/pay"}
        assert (store.get("uploaded").lattice_type, store.elements("uploaded")) == (SET, {b"a", b"b"})
        assert store.get("ordered").lattice_type == ORDERED_SET
        assert store.elements("ordered") == {b"1", b"2"}
        assert store.published("replaced") == b"committed"
        assert all(store.get(key).error for key in ("unused", "deleted", "deleted set", FUTURE))


@pytest.mark.parametrize("consent", ["--known-keys-only", "--commits-only"])
def test_a_backup_restores_direct_writes_that_later_ones_replace(
    application, server, new, start, place, consent
):
    copied = command("backup", consent, *storage(server), place / "copy")
    assert b"1 functions, 1 DAGs, 2 sets and 1 other values" in copied.stdout
    assert b"Anna cannot list its keys" in copied.stderr
    assert json.loads(command("check", "--json", "--store", place / "copy").stdout)["direct"] == TAKEN

    export = command("export", "--store", place / "copy").stdout
    assert export.startswith(b"aft export 1\n")
    imported = json.loads(restore(export, new, "--json").stdout)
    assert (imported["keys"], imported["direct"]) == (1, TAKEN)
    assert_restored(new)
    # No call has used the restored values, and the next backup finds them nevertheless.
    again = command("export", consent, "--json", *storage(new))
    assert json.loads(again.stderr.splitlines()[-1])["direct"] == TAKEN

    with Reader(new.routing) as store:
        store.put_object("funcs/pay", b"new code")
    daemon = start(*storage(new, "--port-offset", free_offset()), name="new")
    with aft.Client(daemon.ipc, deadline=60) as client:
        assert client.get("funcs/pay") == b"new code"


def test_a_copy_takes_the_keys_of_a_file_and_names_those_without_a_value(server, store, new, place):
    store.put_object("unused", b"v")
    store.put(FUNCTIONS, SET, members(b"funcs/lost"))
    (place / "keys").write_bytes(b'"unused" \r\nmisspelled\r\naft~nodes\r\n')
    copied = command("export", "--known-keys-only", "--keys", place / "keys", *storage(server))
    assert b"3 keys have no value" in copied.stderr
    assert b'["funcs/lost", "misspelled", "aft~nodes"]' in copied.stderr
    restore(copied.stdout, new)
    with Reader(new.routing) as restored:
        assert restored.lww("unused").value == b"v"


def test_a_file_of_keys_must_exist_and_needs_anna(server, place):
    keys = ("--keys", place / "keys")
    assert b"cannot read --keys" in command("export", *keys, *storage(server), status=64).stderr
    (place / "keys").write_text("key\n")
    refused = command("export", *keys, "--store", place / "store", status=1)
    assert b"only to --storage anna" in refused.stderr


def test_another_store_keeps_the_direct_writes_for_anna(application, server, new, start, place):
    export = command("export", "--known-keys-only", *storage(server)).stdout
    kept = command("import", "--data-dir", place / "between", given=export)
    assert b"clients cannot read them here" in kept.stderr
    daemon = start(name="between", data=place / "between")
    with aft.Client(daemon.ipc, deadline=60) as client:
        assert dict(client.items()) == {"replaced": b"committed"}
    restore(command("export", "--store", place / "between").stdout, new)
    assert_restored(new)


def test_an_import_resumes_only_on_its_own_store(application, server, new, start):
    export = command("export", "--known-keys-only", *storage(server)).stdout
    restore(export[:-1], new, status=1)
    restore(export, new, "--resume")
    restore(export, new, "--resume")
    assert_restored(new)

    other = Server()
    try:
        daemon = start(*storage(other, "--port-offset", free_offset()), name="other")
        with aft.Client(daemon.ipc, deadline=60) as client:
            client.put("own", b"v")
        assert daemon.terminate(60) == 0
        assert b"no unfinished import" in restore(export, other, "--resume", status=1).stderr
        with Reader(other.routing) as store:
            assert store.lww("funcs/pay") is None
    finally:
        other.kill()


def test_commits_only_warns_of_the_keys_for_which_anna_does_not_respond(application, server, place):
    # Anna now knows all keys that a backup reads, except for the one in the file.
    command("export", "--known-keys-only", *storage(server))
    server.misbehave(lost_factors=1.0)
    (place / "keys").write_text("never read\n")
    copied = command(
        "backup", "--commits-only", "--json", "--keys", place / "keys", *storage(server), place / "copy"
    )
    report = json.loads(copied.stdout)
    assert (report["direct"], report["unread"]) == (TAKEN, ["never read"])
    assert b"got no response from Anna" in copied.stderr


def test_a_resumed_backup_has_each_direct_write_once(application, server, store, new, place):
    backup = ("backup", "--known-keys-only", *storage(server), place / "copy")
    command(*backup)
    (place / "copy/unfinished").write_text("backup \n")
    store.put("uploaded", SET, members(b"c"))
    command(*backup)
    export = command("export", "--store", place / "copy").stdout
    assert json.loads(restore(export, new, "--json").stdout)["direct"] == TAKEN
    with Reader(new.routing) as restored:
        assert restored.elements("uploaded") == {b"a", b"b", b"c"}
