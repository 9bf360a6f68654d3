"""Once means this operation: results, fingerprints, scopes and duplicates, as the sidecar keeps them."""

from __future__ import annotations

import json

import pytest
from aft._wire import v1_pb2 as v1

from daemon import run as run_aft
from daemon import until
from door import add, delete, get, is_missing, json_result, put

OLD_EVENT = "0173f2a4-5b6c-7d8e-9f01-23456789abcd"


def run(door, result=b"7", **once):
    attempt = door.do(begin={}, once={"id": "event", **once}).attempt
    return door.do(put("k"), attempt=attempt, commit=json_result(result))


def replay(door, **once):
    return door.ask(begin={}, once={"id": "event", **once})


def test_a_used_id_answers_with_its_result_on_every_node(strangers):
    first = run(strangers[0], operation="bill")
    again = replay(strangers[1], operation="bill")
    assert (again.replayed, again.state, again.attempt) == (True, v1.STATE_COMMITTED, "")
    assert (again.result.value, again.timestamp_ns) == (b"7", first.timestamp_ns)


def test_other_work_under_a_used_id_is_refused_by_name(door):
    run(door, operation="reserve", fingerprint=b"a")
    error = replay(door, operation="bill").error
    assert (error.code, error.reason) == ("ID_REUSED", "operation")
    assert error.detail == 'the id has taken effect as "reserve", and this is "bill"'
    assert replay(door, operation="reserve", fingerprint=b"b").error.reason == "fingerprint"
    assert door.refusal(add("n"), once={"id": "event"}) == ("ID_REUSED", "operation")
    assert replay(door).result.value == b"7"


@pytest.mark.parametrize("other", [add("m"), add("n", 2), put("n"), delete("n")])
def test_a_whole_request_is_compared_by_its_steps(door, other):
    assert door.do(add("n"), once={"id": "event"}).results[0].total == "1"
    door.do(add("n", 5))
    assert door.refusal(other, once={"id": "event"})[0] == "ID_REUSED"
    assert door.do(add("n"), once={"id": "event"}).results[0].total == "1"
    assert (door.value("n"), door.value("m")) == (b"6", None)


def test_a_write_is_no_replay_of_a_transaction_that_did_not_write_its_key(door):
    door.do(put("older"))
    door.do(put("k"), attempt=door.do(begin={}, once={"id": "event"}).attempt, commit={})
    for key in ("older", "missing"):
        assert door.refusal(put(key), once={"id": "event"}) == ("ID_REUSED", "operation")
    assert door.do(put("k"), once={"id": "event"}).replayed


def test_a_replay_repeats_the_results_of_the_steps(door):
    steps = (add("n"), get("n"), {"emit": {"topic": "t", "payload": b"p"}})
    first, again = (door.do(*steps, once={"id": "event"}) for _ in range(2))
    assert (again.replayed, again.results) == (True, first.results)


def test_a_record_of_an_older_release_matches_any_operation_but_not_any_fingerprint(door):
    attempt = door.do(begin={}, once={"id": "event"}).attempt
    writes = (put("n", b"42"), put("_aft.results/event", b"j\x01a42"))
    door.do(*writes, attempt=attempt, commit={}, reserved=True)
    assert replay(door, operation="any", fingerprint=b"a").result.value == b"42"
    assert door.do(add("n"), once={"id": "event"}).results[0].total == "42"
    assert replay(door, operation="any", fingerprint=b"b").error.code == "ID_REUSED"


def test_an_id_takes_effect_once_in_each_scope_and_has_no_age_there(door):
    error = door.ask(add("n"), once={"id": OLD_EVENT}).error
    assert (error.reason, "scope=" in error.detail) == ("too_old", True)
    for scope in "abab":
        door.do(add("n"), once={"id": OLD_EVENT, "scope": scope})
    assert door.value("n") == b"2"
    asked = [door.do(outcome={"keep_open": True}, once={"id": OLD_EVENT, "scope": one}) for one in "ac"]
    assert [reply.state for reply in asked] == [v1.STATE_COMMITTED, v1.STATE_NONE]


def test_work_goes_on_under_the_successor_of_an_aborted_id(door):
    assert door.do(outcome={}, once={"id": "order-17"}).state == v1.STATE_ABORTED
    first, again = (door.do(add("n"), once={"id": "order-17"}) for _ in range(2))
    assert first.id == again.id == "next-e624ff33f5fc8140276cd55b181bd29d"
    assert door.do(outcome={}, once={"id": "order-17"}).state == v1.STATE_COMMITTED
    assert door.value("n") == b"1"


def test_a_late_request_has_no_effect_after_its_client_was_told_so(door):
    once = {"id": door.do(wants_id=True).next_id, "is_generated": True}
    assert door.do(outcome={}, once=once).state == v1.STATE_ABORTED
    assert door.refusal(put("k"), once=once) == ("ABORTED", "settled_aborted")
    assert door.value("k") is None


def test_an_attempt_that_loses_gets_the_result_of_the_winner(strangers):
    slow = strangers[0].do(begin={}, once={"id": "event"}).attempt
    run(strangers[1], b"1")
    lost = strangers[0].do(put("k", b"lost"), attempt=slow, commit=json_result(b"2"))
    assert (lost.replayed, lost.result.value, strangers[0].value("k")) == (True, b"1", b"v")


def test_a_duplicate_waits_for_the_running_attempt(daemon, door, door_of):
    attempt, duplicate = door.do(begin={}, once={"id": "event"}).attempt, door_of(daemon)
    duplicate.submit(begin={"wait_ms": 60_000}, once={"id": "event"})
    until(lambda: daemon.status()["sockets"]["requests_waiting"] == 1)
    door.do(attempt=attempt, commit=json_result(b"1"))
    assert duplicate.response().result.value == b"1"


def test_a_duplicate_replaces_an_attempt_that_outlasts_its_wait(door):
    dead = door.do(begin={}, once={"id": "event"}).attempt
    assert door.do(begin={"wait_ms": 50}, once={"id": "event"}).state == v1.STATE_RUNNING
    assert door.refusal(get("k"), attempt=dead) == ("ABORTED", "fenced")


def test_an_early_commit_keeps_fingerprint_and_result(door):
    attempt = door.do(begin={}, once={"id": "event", "fingerprint": b"a"}).attempt
    door.do(attempt=attempt, commit={"result": {"format": v1.RESULT_FORMAT_PENDING}})
    assert replay(door).result.format == v1.RESULT_FORMAT_PENDING
    for value in (b"1", b"2"):
        door.do(once={"id": "event"}, late_result=json_result(value)["result"])
    assert replay(door).result.value == b"1"
    assert replay(door, fingerprint=b"b").error.code == "ID_REUSED"


def test_a_replay_tells_a_lost_result_from_none(door):
    run(door)
    door.do(delete("_aft.results/event"), reserved=True)
    assert replay(door).result.format == v1.RESULT_FORMAT_GONE
    door.do(put("k"), attempt=door.do(begin={}, once={"id": "other"}).attempt, commit={})
    assert replay(door, id="other").result.format == v1.RESULT_FORMAT_NONE


@pytest.mark.parametrize("window", ["2s", "5m"])
def test_a_result_that_expires_under_other_settings_is_not_taken_for_none(start, door_of, window):
    times = ("--txn-lifetime=200ms", "--clock-bound=200ms")
    first = start(*times, "--retry-window=2s", "--result-lifetime=1s")
    door = door_of(first)
    # On a busy machine, an attempt may outlast so short a lifetime.
    until(
        lambda: (
            not door.ask(put("k"), begin={}, once={"id": "event"}, commit=json_result(b"7")).error.code
        )
    )
    first.kill()
    second = start(*times, f"--retry-window={window}")
    door = door_of(second)
    replay(door)

    def has_only_the_written_key():
        counts = json.loads(run_aft("inspect", "--json", "--node", second.admin_address).stdout)
        return counts["usage"]["keys"] == 1 and second.counter("aft_index_keys") <= 1

    until(has_only_the_written_key, 60)
    assert replay(door).result.format == v1.RESULT_FORMAT_GONE


def test_a_result_above_a_limit_fails_the_commit_unless_it_is_optional(start, door_of):
    door = door_of(start("--storage", "memory", "--value-bytes-max", "1000"))
    attempt = door.do(begin={}, once={"id": "event"}).attempt
    assert door.refusal(put("k"), attempt=attempt, commit=json_result(b"1" * 2_000))[0] == "TOO_LARGE"
    reply = door.do(put("k"), attempt=attempt, commit=json_result(b"1" * 2_000, is_optional=True))
    assert reply.result.format == replay(door).result.format == v1.RESULT_FORMAT_NOT_STORED
    assert door.value("k") == b"v"


def test_a_failed_check_is_repeated_on_every_node_and_leaves_the_id_open(strangers):
    one, two = strangers
    one.do(put("lock"))
    take = (is_missing("lock"), put("lock", b"mine"))
    assert one.refusal(*take, once={"id": "take"})[0] == "PRECONDITION_FAILED"
    one.do(delete("lock"))
    again = two.ask(*take, once={"id": "take"})
    assert (again.error.code, again.replayed) == ("PRECONDITION_FAILED", True)
    assert one.do(outcome={"keep_open": True}, once={"id": "take"}).state == v1.STATE_NONE


def test_the_name_of_the_work_travels_with_its_transaction(cluster_of, door_of):
    cluster = cluster_of(2)
    cluster.wait_until_grown_up(0.5)
    one, two = (door_of(cluster[number].daemon) for number in range(2))
    once = {"id": "event", "operation": "bill", "fingerprint": b"a"}
    first = one.do(put("a"), begin={}, once=once, hand_on={})
    last = two.do(get("a"), attempt=first.attempt, from_node=first.node, commit=json_result(b"1"))
    assert last.results[0].entries[0].value == b"v"
    assert replay(one, **once).result.value == b"1"
    assert replay(one, operation="other").error.reason == "operation"
    assert replay(one, fingerprint=b"b").error.reason == "fingerprint"
