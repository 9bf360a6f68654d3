"""An id that a client has chosen is remembered for a day, unless the operator chooses another time."""

import aft
import pytest

from door import get, json_result, put

HOUR_MS = 3_600_000


def run(door, **once):
    attempt = door.do(begin={}, once=once).attempt
    return door.do(put("k"), attempt=attempt, commit=json_result(b"1"))


def records_in(door):
    return door.do(get(*door.reserved_keys("results/")), reserved=True).results[0].entries


@pytest.mark.parametrize(
    ("options", "once", "hours"),
    [
        ((), {"id": "event"}, [24, 24]),
        ((), {"id": "event", "remember_ms": HOUR_MS}, [24, 24]),
        ((), {"id": "event", "is_generated": True}, [4]),
        (("--id-lifetime=3d",), {"id": "event"}, [72, 72]),
        (("--id-lifetime=0",), {"id": "event"}, [4]),
        (("--result-lifetime=5h",), {"id": "event"}, [5, 5]),
        (("--result-lifetime=5h", "--id-lifetime=6h"), {"id": "event"}, [6, 6]),
    ],
)
def test_the_records_of_an_id_last_for_its_lifetime(start, door_of, options, once, hours):
    door = door_of(start("--storage=memory", *options))
    committed_ms = run(door, **once).timestamp_ns / 1e6
    assert [round((one.expires_ms - committed_ms) / HOUR_MS) for one in records_in(door)] == hours


def test_an_id_that_tells_its_age_needs_no_record(door):
    run(door, id=aft.new_id())
    assert [key for key in door.reserved_keys("results/") if key.endswith(".remembered")] == []


@pytest.mark.parametrize("was_aborted", [False, True])
def test_a_late_retry_is_a_replay_without_any_outcome(start, door_of, was_aborted):
    old, new = (door_of(start("--storage=memory", name=name)) for name in "ab")
    if was_aborted:
        old.do(once={"id": "event"}, outcome={})
    run(old, id="event")
    new.do(*(put(record.key, record.value) for record in records_in(old)), reserved=True)
    for _ in range(2):
        again = new.do(put("k"), begin={}, once={"id": "event"})
        assert (again.replayed, again.result.value, again.attempt) == (True, b"1", "")
    assert new.value("k") is None
