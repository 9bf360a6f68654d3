"""The store has the last word: fresh reads, confirmed failures, and what a transaction has asked for."""

from __future__ import annotations

import uuid

import aft
import pytest
from aft._wire import v1_pb2 as v1

from daemon import until
from door import add, delete, get, has_version, is_missing, json_result, put
from http_api import Http
from ports import free_offset
from redis_server import Redis

UPDATE_ATOMIC, SERIALIZABLE = v1.ISOLATION_UPDATE_ATOMIC, v1.ISOLATION_SERIALIZABLE
BOTH = {"begin": {}, "commit": {}}
FAILS = {"confirm": True, "abort": {}}
DAY_MS = 24 * 3_600_000
#: Strangers read the log once in a second, so a single round could be right by chance.
ROUNDS = range(5)


def scan(prefix):
    return {"scan": {"prefix": prefix}}


def keys_in(reply):
    return [entry.key for entry in reply.results[0].entries]


@pytest.fixture
def redis_store(place):
    redis = Redis(place, "--appendonly", "yes").start()
    yield ("--storage", "redis", "--redis-url", redis.url)
    redis.kill()


@pytest.fixture
def peers(start, door_of, redis_store):
    """Two nodes that can hand transactions to each other."""
    offsets = [free_offset(), free_offset()]
    names = ",".join(f"127.0.0.1:{offset}" for offset in offsets)
    nodes = [start(*redis_store, "--port-offset", one, "--peer", names, name=one) for one in offsets]
    return [door_of(node) for node in nodes]


def test_a_fresh_read_sees_each_acknowledged_commit(strangers):
    one, other = strangers
    for number in ROUNDS:
        value = b"%d" % number
        one.do(put("k", value))
        assert other.value("k", fresh=True) == value
        one.do(put(f"list/{number}"), delete(f"list/{number - 1}"))
        assert keys_in(other.do(scan("list/"), fresh=True)) == [f"list/{number}"]
        one.do(put("in a transaction", value))
        begun = other.do(begin={}, fresh=True)
        assert other.value("in a transaction", attempt=begun.attempt) == value


def test_a_fresh_read_keeps_what_its_transaction_has_read(strangers):
    one, other = strangers
    one.do(put("k", b"old"))
    begun = other.do(get("k"), begin={}, fresh=True)
    one.do(put("k", b"new"))
    assert other.value("k", attempt=begun.attempt, fresh=True) == b"old"


def test_a_fresh_read_fails_while_the_store_is_away(place, start, door_of):
    redis = Redis(place, "--appendonly", "yes").start()
    try:
        store = ("--storage", "redis", "--redis-url", redis.url)
        door = door_of(start(*store, "--port-offset", free_offset()))
        door.do(put("k"))
        begun = door.do(get("k"), begin={}, isolation=UPDATE_ATOMIC)
    finally:
        redis.kill()
    assert door.value("k") == b"v"
    assert door.refusal(get("k"), fresh=True) == ("STORE_UNAVAILABLE", "log_unread")
    assert door.refusal(attempt=begun.attempt, **FAILS) == ("STORE_UNAVAILABLE", "log_unread")


def test_http_reads_fresh_values_and_judges_conditions_on_them(start, redis_store):
    options = (*redis_store, "--http", "127.0.0.1:0")
    one, other = (Http(start(*options, "--port-offset", free_offset(), name=name)) for name in "ab")
    for number in ROUNDS:
        one("PUT", "/v1/keys/k", b"%d" % number)
        assert other("GET", "/v1/keys/k", headers={"Aft-Fresh": "true"}).body == b"%d" % number
        etag = one("PUT", "/v1/keys/k", b"newer").headers["etag"]
        assert other("GET", "/v1/keys/k", headers={"If-Match": etag}).body == b"newer"
        one("PUT", "/v1/keys/k", b"newest")
        assert other("GET", "/v1/keys/k", headers={"If-None-Match": etag}).body == b"newest"
    assert other("GET", "/v1/keys/k", headers={"Aft-Fresh": "yes"}).code == "INVALID"


def test_a_put_keeps_the_lifetime_that_the_store_has(strangers):
    one, other = strangers
    for number in ROUNDS:
        one.do(put("k", ttl_ms=DAY_MS * (number % 2)))
        expires_ms = one.entry("k").expires_ms
        other.do(put("k", keep_ttl=True))
        assert other.entry("k").expires_ms == expires_ms


def test_a_single_serializable_read_is_checked(strangers):
    one, other = strangers
    for number in ROUNDS:
        one.do(put("k", b"%d" % number))
        assert other.value("k", isolation=SERIALIZABLE) == b"%d" % number
    begun = other.do(get("k"), begin={}, isolation=SERIALIZABLE)
    one.do(put("k"))
    assert other.ask(attempt=begun.attempt, commit={}).error.code == "CONFLICT"


@pytest.mark.parametrize(
    ("read", "write", "stands"),
    [
        (get("a/1"), put("a/1"), False),
        (get("a/1"), delete("a/1"), False),
        (get("a/2"), put("a/2"), False),
        (scan("a/"), put("a/2"), False),
        (scan("a/"), delete("a/1"), False),
        (get("a/1"), put("a/2"), True),
        (get("a/2"), delete("a/2"), True),
        (scan("a/"), put("b"), True),
    ],
)
def test_a_failure_stands_only_if_its_reads_stand(strangers, read, write, stands):
    one, other = strangers
    one.do(put("a/1"))
    begun = other.do(read, begin={}, isolation=UPDATE_ATOMIC, fresh=True)
    one.do(write)
    reply = other.ask(attempt=begun.attempt, **FAILS)
    assert (reply.error.code, reply.state) == ("" if stands else "CONFLICT", v1.STATE_ABORTED)


def test_own_writes_and_stored_results_outdate_no_listing(door):
    door.do(put("blind"), put("listed"))
    begun = door.do(put("blind"), put("new"), scan(""), begin={}, isolation=UPDATE_ATOMIC)
    door.do(once={"id": "other work"}, begin={}, commit=json_result(b"1"))
    assert door.do(attempt=begun.attempt, confirm=True).state == v1.STATE_RUNNING
    assert door.do(attempt=begun.attempt, commit={}).state == v1.STATE_COMMITTED


def test_a_read_atomic_failure_stands_on_old_values(door):
    begun = door.do(get("k"), begin={}, isolation=v1.ISOLATION_READ_ATOMIC)
    door.do(put("k"))
    assert door.do(attempt=begun.attempt, **FAILS).state == v1.STATE_ABORTED


@pytest.mark.parametrize("isolation", [v1.ISOLATION_READ_ATOMIC, UPDATE_ATOMIC])
@pytest.mark.parametrize("repeats_id", [False, True])
def test_a_failure_gives_way_to_the_commit_of_a_duplicate(strangers, isolation, repeats_id):
    one, other = strangers
    once = {"id": "event.1", "scope": "orders"}
    late = other.do(get("stock"), begin={}, once=once, isolation=isolation)
    first = one.do(begin={}, once=once)
    one.do(put("stock", b"0"), attempt=first.attempt, commit=json_result(b'"sold"'))
    reply = other.do(attempt=late.attempt, once=once if repeats_id else None, **FAILS)
    assert (reply.replayed, reply.state, reply.result.value) == (True, v1.STATE_COMMITTED, b'"sold"')


@pytest.mark.parametrize("repeats_id", [False, True])
def test_a_failure_under_an_id_stands_without_a_duplicate(door, repeats_id):
    once = {"id": "event"}
    attempt = door.do(get("stock"), begin={}, once=once).attempt
    assert door.do(attempt=attempt, once=once if repeats_id else None, **FAILS).state == v1.STATE_ABORTED


def test_confirm_takes_no_step_and_no_commit(door):
    attempt = door.do(begin={}).attempt
    assert door.refusal(put("k"), attempt=attempt, confirm=True) == ("INVALID", "request")
    assert door.refusal(attempt=attempt, confirm=True, commit={}) == ("INVALID", "request")
    assert door.refusal(confirm=True) == ("INVALID", "request")


def test_a_step_does_not_fail_on_an_outdated_value(strangers):
    one, other = strangers
    for number in ROUNDS:
        one.do(put("n", b"no number"))
        attempt = other.do(get("n"), begin={}, fresh=True).attempt
        version = one.do(put("n", b"%d" % number)).timestamp_ns
        assert other.do(add("n", 0)).results[0].total == str(number)
        assert other.ask(has_version("n", version), attempt=attempt).error.code == "CONFLICT"
    reply = other.ask(is_missing("n"), attempt=other.do(begin={}).attempt)
    assert (reply.error.code, reply.state) == ("PRECONDITION_FAILED", v1.STATE_RUNNING)


def test_concurrent_requests_of_one_attempt_take_turns(strangers):
    one, other = strangers
    # The other node lacks the value, so each add waits for the store between its read and its write.
    token = one.do(put("n", b"1000")).token
    attempt = other.do(begin={}, after=[token]).attempt
    for _ in range(10):
        other.submit(add("n", 10), attempt=attempt)
    other.submit(attempt=attempt, commit={})
    replies = [other.response() for _ in range(11)]
    totals = [int(result.total) for reply in replies for result in reply.results]
    assert (totals, other.value("n")) == (list(range(1010, 1101, 10)), b"1100")


@pytest.mark.parametrize(
    ("steps", "fields"), [([add("n", 5)], {}), ([get("n"), put("m")], {"isolation": SERIALIZABLE})]
)
def test_the_level_travels_with_a_hand_over(peers, steps, fields):
    one, other = peers

    def continued():
        first = one.do(*steps, begin={}, hand_on={}, **fields)
        reply = other.ask(attempt=first.attempt, from_node=first.node, branch=7)
        return reply if reply.state == v1.STATE_RUNNING else None

    there = until(continued)
    one.do(add("n", 100))
    assert other.ask(attempt=there.attempt, commit={}).error.code == "CONFLICT"


def test_an_attempt_from_another_node_gets_no_token_and_can_still_commit(peers):
    one, other = peers

    def continued():
        first = one.do(put("k"), begin={}, hand_on={})
        reply = other.ask(attempt=first.attempt, from_node=first.node)
        return reply if reply.state == v1.STATE_RUNNING else None

    attempt = until(continued).attempt
    refused = other.ask(attempt=attempt, hand_on={}, seal={})
    assert (refused.error.code, refused.error.reason) == ("INVALID", "on_nodes")
    assert refused.state == v1.STATE_RUNNING
    other.do(attempt=attempt, commit={})
    assert other.value("k") == b"v"


def test_a_result_is_remembered_after_a_hand_over(peers):
    one, other = peers

    def committed():
        once = {"id": str(uuid.uuid4()), "remember_ms": 30 * DAY_MS}
        first = one.do(begin={}, once=once, hand_on={})
        reply = other.ask(attempt=first.attempt, from_node=first.node, commit=json_result(b"1"))
        return once["id"] if reply.state == v1.STATE_COMMITTED else None

    result = other.entry(f"_aft.results/{until(committed)}", reserved=True)
    assert round((result.expires_ms - result.timestamp_ns / 1e6) / DAY_MS) == 30


def test_the_identity_of_work_travels_without_a_hand_on(peers):
    one, other = peers

    def committed():
        once = {"id": str(uuid.uuid4()), "fingerprint": b"10", "remember_ms": 30 * DAY_MS}
        first = one.do(put("k"), begin={}, once=once)
        reply = other.ask(attempt=first.attempt, from_node=first.node, commit={})
        return once["id"] if reply.state == v1.STATE_COMMITTED else None

    used = until(committed)
    assert other.refusal(begin={}, once={"id": used, "fingerprint": b"99"}) == (
        "ID_REUSED",
        "fingerprint",
    )
    assert f"_aft.results/{used}.remembered" in other.reserved_keys("results/")


@pytest.mark.parametrize("first", [{}, {"id": "reader-7"}])
def test_an_id_cannot_come_after_the_beginning(door, first):
    attempt = door.do(put("k"), begin={}, once=first).attempt
    assert door.refusal(attempt=attempt, once={"id": "late"}, commit={}) == ("INVALID", "late_id")
    assert door.value("k") is None

    once = {"id": "aborted before", "scope": "mail"}
    door.do(once=once, outcome={})
    under_successor = door.do(put("k"), begin={}, once=once).attempt
    assert door.do(attempt=under_successor, once=once, commit={}).state == v1.STATE_COMMITTED


@pytest.mark.parametrize("result", [b"7", b'"text"'])
def test_an_increment_is_no_replay_of_a_function(door, result):
    once = {"id": "used"}
    door.do(put("k"), attempt=door.do(begin={}, once=once).attempt, commit=json_result(result))
    door.do(put("counter", b"1"))
    assert door.refusal(add("counter"), once=once, **BOTH) == ("ID_REUSED", "operation")


def test_a_remembered_id_keeps_its_records_for_that_time(door):
    once = {"id": "event", "operation": "ship", "remember_ms": 30 * DAY_MS}
    first = door.do(put("k"), attempt=door.do(begin={}, once=once).attempt, commit=json_result(b"1"))
    records = door.do(get(*door.reserved_keys("results/")), reserved=True).results[0].entries
    days = [round((record.expires_ms - first.timestamp_ns / 1e6) / DAY_MS) for record in records]
    assert days == [30, 30, 30]


def test_a_remembered_id_is_a_replay_without_its_outcome(start, door_of):
    once = {"id": "event", "remember_ms": DAY_MS}
    old, new = (door_of(start("--storage", "memory", name=name)) for name in "ab")
    old.do(once={"id": "event"}, outcome={})
    old.do(put("k"), attempt=old.do(begin={}, once=once).attempt, commit=json_result(b"1"))
    # The second store has the records and no outcome, as the first one will after its retry window.
    records = old.do(get(*old.reserved_keys("results/")), reserved=True).results[0].entries
    new.do(*(put(record.key, record.value) for record in records), reserved=True)
    again = new.do(begin={}, once=once)
    assert (again.replayed, again.result.value) == (True, b"1")


def test_a_remembered_id_is_no_replay_before_the_replicas_have_it(place, start, door_of):
    master = Redis(place, "--repl-diskless-sync-delay", "0").start()
    replica = Redis(place, "--replicaof", "127.0.0.1", str(master.port)).start()
    try:
        until(lambda: "state=online" in master.cli("INFO", "replication"), 60)
        store = ("--storage", "redis", "--redis-url", master.url, "--redis-wait", "1")
        one, other = (door_of(start(*store, "--port-offset", free_offset(), name=name)) for name in "ab")
        once = {"id": "event", "remember_ms": DAY_MS}
        attempt = one.do(put("k"), begin={}, once=once).attempt
        replica.kill()
        one.submit(attempt=attempt, commit=json_result(b"1"))
        until(lambda: other.value("k"), 60)
        assert not other.ask(begin={}, once=once).replayed
    finally:
        replica.kill()
        master.kill()


@pytest.mark.parametrize("once", [{"remember_ms": 1}, {"id": "event", "remember_ms": 367 * DAY_MS}])
def test_remember_needs_an_id_and_has_a_limit(door, once):
    assert door.refusal(begin={}, once=once) == ("INVALID", "remember")


def test_a_conflict_names_no_key_beyond_the_rights_of_a_token(start, door_of, place):
    token = "shop-0123456789abcdef"
    (place / "tokens").write_text(f'[[token]]\nname = "shop"\ntoken = "{token}"\nprefixes = ["shop/"]\n')
    daemon = start("--storage=memory", "--http=127.0.0.1:0", f"--tokens={place / 'tokens'}")
    call, headers = Http(daemon), {"Authorization": f"Bearer {token}"}
    listing = {"begin": {}, "isolation": "serializable", "steps": [scan("shop/")]}
    attempt = call("POST", "/v1/transact", listing, headers).json["attempt"]
    door_of(daemon).do(put("clinic/ada"), put("shop/1"), once={"id": "refund-ada"}, **BOTH)
    answer = call("POST", "/v1/transact", {"attempt": attempt, "commit": {}}, headers)
    assert (answer.code, answer.json["error"]["key"]) == ("CONFLICT", "shop/1")
    assert b"ada" not in answer.body


def test_the_single_reads_of_a_serializable_client_are_fresh(start, redis_store):
    one, other = (start(*redis_store, "--port-offset", free_offset(), name=name).ipc for name in "ab")
    with aft.Client(one) as writer, aft.Client(other, isolation="serializable") as reader:
        for number in ROUNDS:
            writer.put("k", b"%d" % number)
            assert reader.get("k") == b"%d" % number
