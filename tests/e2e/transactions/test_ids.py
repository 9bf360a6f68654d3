"""Any text can be a transaction id, on any node and after restarts. A dot marks an attempt id."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from aft._wire import anna_pb2 as anna

from cluster import Cluster
from daemon import Daemon, until
from wire import ABORTED, COMMITTED, RUNNING, Calling, Raw, response

ODD = [
    "evt",
    "evt.1",
    "evt.2",
    "evt.1.0",
    ".",
    "a/b",
    "a|b",
    "{a}",
    "\0",
    "ü",
    "🔑",
    "x" * 256,
    "x" * 255,
]
#: Transaction ids with their escaped form in requests.
ESCAPED = {"a~b": "a=7Eb", "evt=2E1": "evt=3D2E1", "evt.3": "evt=2E3", "é" * 128: "=C3=A9" * 128}


def escaped(base: str) -> str:
    """The escaped form of a transaction id in requests."""
    plain = "_:-"
    letters = (chr(byte) for byte in base.encode())
    return "".join(
        c if c.isascii() and (c.isalnum() or c in plain) else f"={ord(c):02X}" for c in letters
    )


def name_in(tid: str) -> str:
    return tid.partition(".")[0]


@pytest.mark.parametrize("speak", [Raw, Calling])
def test_each_id_takes_effect_once_over_restarts(start: Callable[..., Daemon], speak: type[Raw]) -> None:
    asked = [*ODD, *ESCAPED.values()]
    daemon = start()
    with speak(daemon.ipc) as raw:
        for number, base in enumerate(asked):
            begun = raw.start(base)
            assert (begun.status, begun.error) == (RUNNING, 0), base
            raw.put({f"k{number}": b"v"}, begun.id)
            assert raw.commit(begun.id).status == COMMITTED
    daemon.kill()
    with speak(start(data=daemon.data).ipc) as raw:
        for number, base in enumerate(asked):
            again = raw.start(base)
            assert again.status == COMMITTED, base
            assert raw.commit(again.id).status == COMMITTED, "the answer has the transaction id"
            assert raw.get(f"k{number}") == {f"k{number}": b"v"}


def test_both_ways_to_write_an_id_mean_it(raw: Raw) -> None:
    for base in [base for base in ODD if base.isascii()]:
        first = raw.start(base)
        second = raw.start(escaped(base))
        assert name_in(first.id) == name_in(second.id)
        assert raw.put_response({"k": b"v"}, first.id).tuples[0].error, "the second attempt fences it"


def test_a_question_about_an_id_commits_nothing(raw: Raw) -> None:
    for begun, is_own in ((raw.start(), True), (raw.start("evt.1"), False), (raw.start("evt"), False)):
        raw.put({"k": b"half"}, begun.id)
        for _ in range(2):
            asked = raw.commit(name_in(begun.id))
            assert (asked.status, asked.error) == (RUNNING, anna.UNDECIDED)
        assert raw.get("k") == {"k": None}
        assert raw.abort(begun.id).status == ABORTED
        # A node keeps no trace of its own ids without writes, so it does not report ABORTED for them.
        ended = raw.commit(name_in(begun.id)).status
        assert ended in ((RUNNING, ABORTED) if is_own else (ABORTED,))


def test_an_id_stays_open_when_an_attempt_was_given_up(raw: Raw) -> None:
    begun = raw.start("evt")
    raw.put({"k": b"half"}, begun.id)
    assert raw.abort(begun.id).status == ABORTED
    ended = raw.commit(begun.id)
    assert ended.status == ABORTED, "the commit was on its way when the attempt was given up"
    again = raw.start("evt")
    assert again.status == RUNNING, again.detail
    raw.put({"k": b"whole"}, again.id)
    assert raw.commit(again.id).status == COMMITTED
    assert raw.commit(begun.id).status == COMMITTED, "the id has taken effect"
    assert raw.get("k") == {"k": b"whole"}


def test_other_nodes_know_each_id(cluster: Cluster) -> None:
    a, b, c = cluster
    for number, base in enumerate([*ODD, *ESCAPED.values()]):
        key = f"k{number}"
        tid = a.raw.start(base).id
        a.raw.put({key: b"1"}, tid)
        assert b.raw.go_on(tid, a.name) == ""
        b.raw.put({f"{key}/b": b"2"}, tid)
        ended = b.raw.commit(tid)
        assert ended.status == COMMITTED, ended.detail
        seen = c.raw.start(None, ended.token)
        assert seen.status == RUNNING, seen.detail
        assert c.raw.get([key, f"{key}/b"], seen.id) == {key: b"1", f"{key}/b": b"2"}
        for node in (a, b, c):
            again = node.raw.start(base)
            assert (again.status, name_in(again.id)) == (COMMITTED, name_in(tid))
        other = c.raw.start(escaped(tid))
        assert other.status == RUNNING, "an id that looks like an attempt id is another id"
        assert c.raw.abort(other.id).status == ABORTED
        assert c.raw.abort(seen.id).status == ABORTED
    until(cluster.is_idle)


def test_clients_of_before_go_on(raw: Raw) -> None:
    """Older clients name first attempts as the sidecar does, and ask for outcomes with an attempt id of
    their own.
    """
    begun = raw.start()
    raw.put({"k": b"v"}, begun.id)
    assert raw.commit(begun.id).status == COMMITTED
    assert raw.commit(f"{name_in(begun.id)}.ask").status == COMMITTED
    assert raw.start(name_in(begun.id)).status == COMMITTED
    retried = raw.start("order-17")
    assert retried.id.startswith("order-17.")
    assert raw.commit(retried.id).status == COMMITTED


def test_an_empty_get_asks_for_the_limits(start: Callable[..., Daemon]) -> None:
    limits = ["--message-bytes-max", "100000", "--value-bytes-max", "50000"]
    daemon = start("--storage", "memory", *limits)
    with Calling(daemon.ipc) as raw:
        told = response(raw.call("get", b""))
        assert told.error == anna.NO_ERROR
        assert (told.limits.message_bytes, told.limits.value_bytes) == (100_000, 50_000)
        assert told.limits.keys > 0
    assert daemon.counter("aft_bad_requests_total") == 0
