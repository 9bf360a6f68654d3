"""What a scheduler tells a try about the members that other tries have merged."""

import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

from aft_cloudburst._executor import scheduler_link
from aft_cloudburst._protocol import control
from aft_cloudburst._protocol.branch_status import BranchStatus
from aft_cloudburst._protocol.call_context import CallContext, CallId
from aft_cloudburst._scheduler.admission.admission import Limits
from aft_cloudburst._scheduler.dispatcher import Dispatcher
from aft_cloudburst._scheduler.rules import Rules
from aft_cloudburst._scheduler.tries import Tries, Try


def try_of(call, name):
    return Try(SimpleNamespace(call_id=call), CallContext(CallId(try_name=name)), {"": "node:0"}, "")


def test_a_successor_learns_of_a_member_that_an_abandoned_try_adds_late():
    tries, merge = Tries(), BranchStatus(merged=[("voters", 7)]).encode()
    for name, call in ("old", "vote"), ("new", "vote"), ("other", "count"):
        tries.running[name] = try_of(call, name)
    tries.abandon(tries.running["old"])
    tries.note_branch_status("old", merge)
    assert tries.branch_status("new").orphaned == {("voters", 7)}
    assert tries.branch_status("other").orphaned == set()
    assert tries.branch_status("old").has_failed
    tries.note_branch_status("new", merge)
    assert tries.branch_status("new").orphaned == set()


def test_the_scheduler_knows_a_member_before_the_store_gets_it(monkeypatch):
    rules = Rules(60, Limits(), time.monotonic, time.time, 0.5)
    dispatcher = Dispatcher("tcp://127.0.0.1:*", "127.0.0.1", rules, 60, None, None)
    monkeypatch.setattr(control, "PORT", int(dispatcher._socket.last_endpoint.rpartition(b":")[2]))
    monkeypatch.setattr(scheduler_link, "_ANSWER_S", 60)
    placed = rules.tries.running["first"] = try_of("vote", "first")
    link = scheduler_link.Link(["127.0.0.1"], "node:0", None)

    def known_at_merge():
        link.tell_merge("first", [("voters", 7)])
        return set(placed.status.merged)

    with dispatcher._socket, link._sockets.by_scheduler["127.0.0.1"], ThreadPoolExecutor() as threads:
        known = threads.submit(known_at_merge)
        assert dispatcher._socket.poll(60_000)
        dispatcher.handle_arrived()
        assert known.result() == {("voters", 7)}
