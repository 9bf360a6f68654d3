"""The outbox, as the sidecar keeps it."""

from __future__ import annotations

from daemon import until


def emit(door, *payloads, topic="t", **fields):
    return door.do(*({"emit": {"topic": topic, "payload": one}} for one in payloads), **fields)


def declare(door, group, **fields):
    return door.do({"declare": {"topic": "t", "group": group, **fields}})


def receive(group, topic="t", **fields):
    return {"receive": {"topic": topic, "group": group, "limit": 10, **fields}}


def consume(door, group, topic="t", after=()):
    """Take and acknowledge all that there is."""
    payloads, handled, start = [], [], ""
    while True:
        step = receive(group, topic, acknowledge=handled, start_after=start)
        page = door.do(step, after=after).results[0]
        payloads += [entry.value for entry in page.entries]
        handled, start = [entry.key for entry in page.entries], page.next
        if not start:
            return payloads


def is_tidy(door):
    return door.reserved_keys("messages") + door.reserved_keys("acknowledged") == []


def test_messages_come_in_order_and_only_after_a_commit(door):
    payloads = [b"%d" % number for number in range(35)]
    emit(door, b"aborted", begin={}, abort={})
    emit(door, b"running", begin={})
    emit(door, *payloads)
    assert consume(door, "g") == payloads
    assert is_tidy(door)


def test_each_of_many_groups_gets_each_message(door):
    groups = [f"tenant {number}" for number in range(1_100)]
    for group in groups:
        declare(door, group)
    emit(door, b"m")
    assert consume(door, groups[0]) == [b"m"]
    for group in groups[1:-1]:
        declare(door, group, removes=True)
    assert consume(door, groups[-1]) == [b"m"]
    assert is_tidy(door)


def test_a_node_deletes_no_message_of_a_group_that_it_has_not_heard_of(strangers):
    one, two = strangers
    for number in range(3):
        declare(one, f"late {number}")
        token = emit(two, b"%d" % number).token
        assert consume(two, "early") == [b"%d" % number]
        assert b"%d" % number in consume(one, f"late {number}", after=[token])
    until(lambda: not any(consume(one, f"late {number}") for number in range(3)) and is_tidy(one))


def test_a_waiting_consumer_wakes_up_for_a_commit_of_any_node(strangers):
    one, two = strangers
    one.submit(receive("g", wait_ms=60_000))
    until(lambda: two.reserved_keys("groups"))
    emit(two, b"other", topic="other")
    emit(two, b"m")
    assert [entry.value for entry in one.response().results[0].entries] == [b"m"]


def test_a_wait_ends_without_a_message_and_holds_no_drain_up(daemon, door):
    assert not door.do(receive("g", wait_ms=20)).results[0].entries
    door.submit(receive("g", wait_ms=60_000))
    until(lambda: daemon.status()["sockets"]["requests_waiting"] == 1)
    daemon.process.terminate()
    assert door.response().error.reason == "draining"
    assert daemon.process.wait(20) == 0


def test_a_message_that_keeps_failing_goes_to_the_dead_letter_topic(door):
    declare(door, "g", deliveries_max=3, dead_letter_topic="dead")
    emit(door, b"bad", b"good")
    seen = [[entry.value for entry in door.do(receive("g")).results[0].entries] for _ in range(4)]
    assert seen == [[b"bad"]] * 3 + [[b"good"]]
    assert consume(door, "g") == [b"good"]
    assert consume(door, "operator", "dead") == [b"bad"]
    assert is_tidy(door)


def test_a_second_acknowledgement_leaves_nothing_behind(door):
    declare(door, "a")
    declare(door, "b")
    message = emit(door, b"m").results[0].message_id
    for group in "aba":
        door.do(receive(group, acknowledge=[message], limit=0))
    assert is_tidy(door)


def test_settings_that_make_no_sense_are_refused(door):
    for fields in ({"deliveries_max": 1}, {"deliveries_max": 1, "dead_letter_topic": "t"}):
        step = {"declare": {"topic": "t", "group": "g", **fields}}
        assert door.refusal(step) == ("INVALID", "dead_letter")
    assert door.refusal(receive("")) == ("INVALID", "group")
    assert door.refusal(receive("g"), begin={}) == ("INVALID", "request")
