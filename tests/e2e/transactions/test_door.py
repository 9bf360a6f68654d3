"""The batched request: steps, limits, checks, counters, lifetimes and content types."""

from __future__ import annotations

import time

import pytest
from aft._wire import v1_pb2 as v1

from daemon import until
from door import add, delete, get, has_version, is_missing, put

MIB = 1 << 20
BOTH = {"begin": {}, "commit": {}}


def look_ups(daemon):
    lines = daemon.admin("/metrics").splitlines()
    counts = [line for line in lines if line.startswith('aft_store_call_seconds_count{call="outcome"}')]
    return sum(int(line.split()[-1]) for line in counts)


def test_an_empty_request_tells_the_limits(door):
    reply = door.do(wants_limits=True)
    assert reply.state == v1.STATE_NONE
    assert reply.limits.value_bytes_max == 64 * MIB
    assert reply.limits.idle_ms == 60_000
    assert reply.limits.version


def test_steps_see_the_writes_before_them(door):
    door.do(put("a/1"), put("a/2"))
    reply = door.do(delete("a/1"), put("a/3", b"new"), get("a/3"), {"scan": {"prefix": "a/"}}, **BOTH)
    assert reply.results[2].entries[0].value == b"new"
    assert [entry.key for entry in reply.results[3].entries] == ["a/2", "a/3"]
    assert door.entry("a/3").timestamp_ns == reply.timestamp_ns


def test_a_value_of_a_known_version_is_not_sent_again(door):
    old = door.do(put("changed"), put("same")).timestamp_ns
    new = door.do(put("changed", b"new")).timestamp_ns
    entries = door.do(get("changed", "same", "missing", known_versions=[old, old, 0])).results[0].entries
    assert [(one.HasField("value"), one.timestamp_ns) for one in entries] == [
        (True, new),
        (False, old),
        (False, 0),
    ]
    assert door.ask(get("changed", "same", known_versions=[old])).error.code == "INVALID"


def test_only_a_handed_out_id_skips_the_look_at_the_store_and_only_once(daemon, door):
    once = {"id": door.do(wants_id=True).next_id, "is_generated": True}
    first = door.do(put("k", b"1"), once=once, **BOTH)
    assert (first.replayed, look_ups(daemon)) == (False, 0)
    door.do(put("k", b"2"))
    again = door.do(put("k", b"1"), once=once, **BOTH)
    assert (again.replayed, again.token, door.value("k")) == (True, first.token, b"2")

    once = {"id": door.do(wants_id=True).next_id}
    attempts = [door.do(begin={}, once=once).attempt for _ in range(2)]
    assert [attempt.endswith(".00000000af7a77e5") for attempt in attempts] == [True, False]
    assert look_ups(daemon) == 1
    assert door.refusal(get("k"), attempt=attempts[0]) == ("ABORTED", "fenced")


def test_an_id_of_an_earlier_incarnation_is_looked_up(start, door_of):
    daemon = start()
    once = {"id": door_of(daemon).do(wants_id=True).next_id, "is_generated": True}
    assert door_of(daemon).do(add("n"), once=once).results[0].total == "1"
    daemon.kill()
    again = door_of(start()).do(add("n"), once=once)
    assert (again.replayed, again.results[0].total) == (True, "1")


@pytest.mark.parametrize(
    ("bad", "refusal"),
    [
        (put(""), ("INVALID", "key")),
        (put("_aft.results/x"), ("INVALID", "reserved_key")),
        (put("large", bytes(2_000)), ("TOO_LARGE", "value_too_large")),
        (put("k", ttl_ms=1, expires_ms=1), ("INVALID", "lifetime")),
        (put("k", expires_ms=1_800_000_000), ("INVALID", "lifetime")),
        (add("text"), ("INVALID", "not_a_number")),
        (is_missing("text"), ("PRECONDITION_FAILED", "excluded_version")),
        (get(*"abcdefghijk"), ("TOO_LARGE", "too_many_keys")),
        ({}, ("INVALID", "step")),
    ],
)
def test_a_refused_request_leaves_nothing(start, door_of, bad, refusal):
    daemon = start("--storage", "memory", "--value-bytes-max", "1000", "--keys-max", "10")
    door = door_of(daemon)
    door.do(put("text"))
    assert door.refusal(put("half"), bad) == refusal
    assert door.refusal(put("half"), bad, begin={}) == refusal
    assert daemon.status()["node"]["transactions"] == 0
    attempt = door.do(put("before"), begin={}).attempt
    assert door.refusal(put("half"), bad, attempt=attempt) == refusal
    door.do(attempt=attempt, commit={})
    assert (door.value("before"), door.value("half")) == (b"v", None)


def test_a_failure_after_a_read_of_the_requests_own_write_ends_the_attempt(door):
    attempt = door.do(begin={}).attempt
    reply = door.ask(put("half"), add("half"), attempt=attempt)
    assert (reply.error.reason, reply.state) == ("not_a_number", v1.STATE_ABORTED)
    assert door.ask(attempt=attempt, commit={}).error.code == "ABORTED"
    assert door.value("half") is None


def test_a_repeated_commit_takes_its_steps_once(door):
    attempt = door.do(begin={}).attempt
    first = door.do(add("n"), attempt=attempt, commit={})
    again = door.do(add("n"), attempt=attempt, commit={"is_repeated": True})
    assert (again.token, again.replayed, door.value("n")) == (first.token, False, b"1")
    assert door.refusal(put("late"), attempt=attempt, commit={})[0] == "ALREADY_COMMITTED"


def test_refusals_have_codes_of_their_own(start, door_of):
    options = ("--txn-max", "2", "--buffer-bytes-max", "1000", "--txn-bytes-max", "1000")
    daemon = start("--storage", "memory", "--value-bytes-max", "1000", *options)
    door = door_of(daemon)
    attempt = door.do(put("k", bytes(900)), begin={}).attempt
    assert door.refusal(put("l", bytes(900))) == ("OVERLOADED", "buffers_full")
    door.do(begin={})
    assert door.refusal(begin={}) == ("OVERLOADED", "too_many_transactions")
    assert door.refusal(get("k"), attempt=attempt + "@10.0.0.9") == ("WRONG_NODE", "wrong_node")
    daemon.process.terminate()
    until(lambda: door.refusal(begin={}) == ("SIDECAR_UNAVAILABLE", "draining"))
    door.do(attempt=attempt, commit={})


def test_empty_changes_are_counted_before_they_take_memory(daemon, door):
    def nested(field, body):
        length, size = b"", len(body)
        while size > 127:
            length, size = length + bytes([size & 127 | 128]), size >> 7
        return bytes([field << 3 | 2]) + length + bytes([size]) + body

    before = daemon.rss_bytes()
    door.submit_bytes(nested(3, nested(3, b"\x0a\x00" * (10 * MIB))))
    assert door.response().error.code == "TOO_LARGE"
    assert daemon.rss_bytes() - before < 200 * MIB
    door.submit_bytes(b"\xff")
    assert door.response().error.reason == "undecodable"


def test_requests_that_wait_are_bounded(door):
    door.do(begin={}, once={"id": "event"})
    large = put("k", bytes(60 * MIB))
    for _ in range(9):
        door.submit(large, begin={"wait_ms": 60_000}, once={"id": "event"}, commit={})
    assert door.response().error.reason == "buffers_full"
    door.do(get("k"))


def test_a_reply_is_bounded_before_it_is_built(door):
    door.do(put("k", bytes(MIB)))
    assert door.refusal(get(*["k"] * 600)) == ("TOO_LARGE", "reply_too_large")
    assert [entry.value for entry in door.do(get("k", "x", "k")).results[0].entries] == [
        bytes(MIB),
        b"",
        bytes(MIB),
    ]


def test_pages_keep_to_their_bytes_and_hide_reserved_keys(door):
    keys = [f"{first}{number}" for first in ("A", "z") for number in range(5)]
    door.do(*(put(key, bytes(100), content_type="a/b") for key in keys))
    seen, after = [], ""
    while True:
        scan = {"start_after": after, "values": True, "limit": 3, "bytes_max": 300}
        page = door.do({"scan": scan}).results[0]
        assert page.ByteSize() <= 300
        seen += [entry.key for entry in page.entries]
        if not (after := page.next):
            break
    assert seen == keys


def test_increments_of_all_nodes_count(strangers):
    for door in strangers * 20:
        door.submit(add("n", 2))
    replies = [door.response() for door in strangers * 20]
    totals = sorted(int(reply.results[0].total) for reply in replies if not reply.error.code)
    assert totals == list(range(2, 2 * len(totals) + 1, 2))
    assert strangers[0].do(add("n", 0)).results[0].total == str(totals[-1])


def test_increments_on_one_node_take_turns(start, door_of):
    daemon = start()
    door = door_of(daemon)
    for _ in range(8):
        door.submit(add("n"))
    assert [door.response().results[0].total for _ in range(8)] == [str(n + 1) for n in range(8)]


def test_an_increment_in_a_transaction_loses_no_update(door):
    attempt = door.do(add("n"), begin={}).attempt
    door.do(add("n", 10))
    assert door.refusal(attempt=attempt, commit={}) == ("CONFLICT", "conflict")


def test_the_store_judges_checks(strangers):
    one, two = strangers
    for number in range(5):
        key = f"k{number}"
        old = two.do(put(key, b"0")).timestamp_ns
        new = one.do(has_version(key, old), put(key, b"1")).timestamp_ns
        assert two.refusal(has_version(key, old))[0] == "PRECONDITION_FAILED"
        newer = two.do(has_version(key, new), put(key, b"2")).timestamp_ns
        one.do(has_version(key, newer), put("other"))


def test_a_read_tells_the_lifetime_and_a_write_can_keep_it(door):
    door.do(put("k", b"1", ttl_ms=600_000), put("stays"))
    expires_ms = door.entry("k").expires_ms
    assert abs(expires_ms / 1000 - time.time() - 600) < 60
    kept = {"keep_ttl": True, "ttl_ms": 3_000_000}
    door.do(put("k", b"2", keep_ttl=True), add("k", **kept), put("stays", **kept), add("new", **kept))
    assert (door.value("k"), door.entry("k").expires_ms) == (b"3", expires_ms)
    assert door.entry("stays").expires_ms == 0
    assert door.entry("new").expires_ms > expires_ms
    door.do(put("k"))
    assert door.entry("k").expires_ms == 0


def test_a_content_type_ends_with_its_value_on_every_path(door):
    def in_one_transaction(key):
        attempt = door.do(put(key, content_type="c/d"), begin={}).attempt
        door.do(put(key), attempt=attempt, commit={})

    for overwrite in (
        lambda key: door.do(put(key)),
        lambda key: door.do(delete(key)),
        lambda key: door.do(put(key, content_type="c/d"), put(key)),
        lambda key: door.put({key: b"v"}),
        in_one_transaction,
    ):
        door.do(put("k", content_type="a/b"))
        assert door.entry("k").content_type == "a/b"
        overwrite("k")
        assert (door.entry("k").content_type, door.reserved_keys()) == ("", [])
