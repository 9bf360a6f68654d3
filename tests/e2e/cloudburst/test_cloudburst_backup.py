"""A backup brings the tutorial's application back on a new Anna, or on another store."""

from __future__ import annotations

import contextlib

import pytest

import cloudburst_stores
from anna import Server, ours
from cloudburst_cluster import Installation, checkout
from cloudburst_machine import Deployment
from cloudburst_tutorial import as_one_program
from daemon import BINARY

pytestmark = [ours, cloudburst_stores.in_one_run]

CONNECT = """
import os
import aft_cloudburst
from cloudburst.client.client import CloudburstConnection
connection = CloudburstConnection(os.environ["CLOUDBURST_SCHEDULER"], "127.0.0.1")
"""
BEFORE = """
def join(cloudburst, name):
    cloudburst.put("customers", {name})
    return "old code"

connection.put_object("colours", {"red"})
for name in ("join", "report"):
    connection.register(join, name)
    connection.register_dag(name + "ing", [name], [])
    assert connection.call_dag(name + "ing", {name: ["ann"]}).get() == "old code"
connection.put_object("lamps", 1)
"""
AFTER = """
def report(cloudburst):
    return sorted(cloudburst.get("customers")) + sorted(cloudburst.get("colours"))

# The tutorial has deployed this DAG.
assert connection.call_dag("sell", {"charge": [30]}).get() == "shipped"
assert (connection.get_object("lamps"), connection.get_object("revenue")) == (0, 390)

# A registered DAG is in the backup, too, and so is the list of the functions.
assert connection.call_dag("joining", {"join": ["bob"]}).get() == "old code"
assert connection.get_function("join")("eve").get() == "old code"
connection.put_object("colours", {"blue"})
assert sorted(connection.get_object("customers")) == ["ann", "bob", "eve"]
assert sorted(connection.get_object("colours")) == ["blue", "red"]
connection.register(report, "report")
assert connection.register_dag("reporting", ["report"], [])[0]
assert connection.call_dag("reporting", {}).get() == ["ann", "bob", "eve", "blue", "red"]
"""


def back_up(old, backup):
    with old.running():
        assert old.client(as_one_program() + CONNECT + BEFORE) == b"version 1\n12 shipped, revenue 360\n"
        old.run([BINARY, "backup", "--known-keys-only", *old.store, backup])


def restore(new, backup):
    export = new.run([BINARY, "export", "--store", backup])
    new.run([BINARY, "import", *new.store, *new.levels], export)
    with new.running():
        new.client(CONNECT + AFTER)


@pytest.mark.own_network
@pytest.mark.parametrize("kind", ["stand-in", "checkout"])
def test_a_restored_application_runs_and_takes_changes(place, kind):
    installation = checkout() if kind == "checkout" else Installation()
    for step, ip in [(back_up, "127.0.0.2"), (restore, "127.0.0.3")]:
        server = Server(ip=ip, offset="0", routing_threads=4)
        try:
            step(Deployment(installation, place / step.__name__, ip), place / "backup")
        finally:
            server.kill()


@pytest.mark.own_network
@pytest.mark.parametrize("kind", ["stand-in", "checkout"])
@pytest.mark.parametrize("store", cloudburst_stores.OTHERS)
def test_an_application_moves_from_anna_to_another_store(place, store, kind):
    installation = checkout() if kind == "checkout" else Installation()
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(Server(ip="127.0.0.2", offset="0", routing_threads=4).kill)
        back_up(Deployment(installation, place / "old", "127.0.0.2"), place / "backup")
    with contextlib.ExitStack() as cleanup:
        options = cloudburst_stores.start(store, place, cleanup).options
        restore(Deployment(installation, place / "new", "127.0.0.3", options), place / "backup")
