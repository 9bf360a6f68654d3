"""The collector follows the log, and deletes the garbage that no node knows. No sweep runs here."""

from __future__ import annotations

import json
import time

import aft
import pytest

from daemon import run, until
from ports import free_offset
from test_deleted_keys import store

__all__ = ["store"]

COLLECTS_SOON = (
    *("--txn-timeout", "1s", "--txn-lifetime", "1s", "--clock-bound", "1s"),
    *("--retry-window", "10s", "--collect-each", "20ms", "--index-keys-max", "0"),
)


def usage(daemon):
    time.sleep(0.2)  # Each count reads the whole store.
    return json.loads(run("inspect", "--node", daemon.admin_address, "--json").stdout)["usage"]


def calls(daemon, kind):
    return daemon.counter(rf'aft_store_call_seconds_count\{{call="{kind}"\}}')


@pytest.fixture
def swept(start, store):
    """The options of a store that has just been swept, so that its next sweep is a day away."""
    daemon = start(*store, *COLLECTS_SOON, "--sweep-each", "0.1s")
    until(lambda: calls(daemon, "sweep") > 6)
    steps = calls(daemon, "follow_log")
    until(lambda: calls(daemon, "follow_log") > steps + 1)
    assert daemon.terminate() == 0
    return store


def test_what_is_replaced_or_has_ended_leaves_after_a_kill(start, swept):
    writer = start(*swept, "--collect-garbage", "false")
    with aft.Client(writer.ipc) as client:
        for number in range(5):
            client.put_many({f"item/{item}": b"%d" % number for item in range(700)})
        client.put("upload", b"private", ttl=6)
        client.delete_many([f"item/{item}" for item in range(2, 700)])
        client.put("item/0", b"last")
    writer.kill()
    if swept:
        assert run("retention", "--set", *swept, *COLLECTS_SOON).returncode == 0

    nodes = [start(*swept, *COLLECTS_SOON)]
    if swept:
        nodes.append(start(*swept, *COLLECTS_SOON, "--port-offset", free_offset(), name="other"))
    until(lambda: usage(nodes[0])["versions"] == 2, 50)
    until(lambda: usage(nodes[0])["log_entries"] == 2)
    for node in nodes:
        with aft.Client(node.ipc) as client:
            assert list(client.items("")) == [("item/0", b"last"), ("item/1", b"4")]
        assert calls(node, "sweep") == 0


def test_old_outcomes_leave(start, swept):
    daemon = start(*swept, *COLLECTS_SOON)
    with aft.Client(daemon.ipc) as client:
        for number in range(50):
            client.put("counter", b"%d" % number)
        until(lambda: usage(daemon)["outcomes"] < 10, 90)
        assert client.get("counter") == b"49"
    assert calls(daemon, "sweep") == 0
