"""What a scheduler tells a try about the members that other tries have merged."""

import functools
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

from aft_cloudburst._executor import scheduler_link as _link
from aft_cloudburst._protocol.branch_status import BranchStatus
from aft_cloudburst._protocol.call_context import CallContext
from aft_cloudburst._scheduler.dispatcher import Dispatcher
from aft_cloudburst._scheduler.tries import Tries, Try


def test_a_successor_learns_of_a_member_that_an_abandoned_try_adds_late():
    tries, merge = Tries(), BranchStatus(merged=[("voters", 7)]).encode()
    for name, call in ("old", "vote"), ("new", "vote"), ("other", "count"):
        tries.running[name] = Try(
            SimpleNamespace(call_id=call), CallContext(try_name=name), {"": "node:0"}, ""
        )
    tries.abandon(tries.running["old"])
    tries.note_branch_status("old", merge)
    assert (tries.branch_status("new").orphaned, tries.branch_status("other").orphaned) == (
        {("voters", 7)},
        set(),
    )
    assert tries.branch_status("old").has_failed
    tries.note_branch_status("new", merge)
    assert tries.branch_status("new").orphaned == set()


def test_the_scheduler_knows_a_member_before_the_store_gets_it(monkeypatch):
    monkeypatch.setattr(Dispatcher, "_run", lambda _: None)
    dispatcher = Dispatcher("tcp://127.0.0.1:*", 60, None, None)
    port = int(dispatcher._socket.last_endpoint.rpartition(b":")[2])
    monkeypatch.setattr(_link, "connect", functools.partial(_link.connect, port=port))
    monkeypatch.setattr(_link, "_ANSWER_S", 60)
    placed = Try(SimpleNamespace(call_id="vote"), CallContext(try_name="first"), {"": "node:0"}, "")
    dispatcher.add(placed)
    link = _link.Link(["127.0.0.1"], "node:0")

    def known_at_merge():
        link.tell_merge("first", [("voters", 7)])
        return set(placed.status.merged)

    with dispatcher._socket, link._sockets["127.0.0.1"], ThreadPoolExecutor() as threads:
        known = threads.submit(known_at_merge)
        assert dispatcher._socket.poll(60_000)
        dispatcher._handle_arrived()
        assert known.result() == {("voters", 7)}
