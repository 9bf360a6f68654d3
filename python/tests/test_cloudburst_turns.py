"""When a scheduler lets a duplicate replace the running call."""

import types

import pytest

from aft_cloudburst._scheduler import duplicates as _duplicates
from aft_cloudburst._scheduler import liveness as _liveness

DEADLINE_S = 60


class Scheduler:
    """Each letter is an executor, whose socket has the same name."""

    def __init__(self):
        self.now, self.closed, self.tests = 0.0, set(), 0
        self.liveness = _liveness.Liveness(self._is_connected)
        self.duplicates = _duplicates.Duplicates(self.liveness, DEADLINE_S)

    def call(self, **placed):
        for name, executors in placed.items():
            self.duplicates.admit(self.duplicates.copy("id", name, list(executors), name))

    def started_within(self, seconds, reporting):
        started = []
        for _ in range(seconds * 8):
            self.now += 1 / 8
            for executor in reporting:
                self.liveness.note(executor, executor.encode())
            started += self.duplicates.due()
        return started

    def _is_connected(self, socket):
        self.tests += 1
        return socket not in self.closed


@pytest.fixture
def scheduler(monkeypatch):
    made = Scheduler()
    for module in (_duplicates, _liveness):
        monkeypatch.setattr(module, "time", types.SimpleNamespace(monotonic=lambda: made.now))
    made.started_within(10, reporting="abc")
    return made


def test_a_new_executor_has_time_for_its_first_report(scheduler):
    scheduler.call(first="an", second="an", third="ab")
    assert scheduler.started_within(2, reporting="ab") == []
    assert scheduler.started_within(30, reporting="abn") == []
    scheduler.duplicates.ended("id", "first")
    assert scheduler.started_within(1, reporting="abn") == ["second"]


def test_an_executor_that_never_reports_holds_up_no_duplicate(scheduler):
    scheduler.call(first="n", second="n")
    assert scheduler.started_within(4, reporting="") == ["second"]


def test_duplicates_that_need_a_silent_executor_wait_until_the_deadline(scheduler):
    scheduler.call(first="ab", second="ab", third="cb")
    assert scheduler.started_within(DEADLINE_S - 1, reporting="ac") == []
    assert scheduler.tests < DEADLINE_S
    assert scheduler.started_within(2, reporting="ac") == ["second"]
    assert scheduler.started_within(2 * DEADLINE_S - 2, reporting="ac") == []
    assert scheduler.started_within(2, reporting="ac") == ["third"]


def test_duplicates_on_a_dead_machine_do_not_delay_a_healthy_one(scheduler):
    scheduler.call(first="a", second="b", third="c")
    assert scheduler.started_within(4, reporting="c") == ["third"]


def test_a_duplicate_on_other_executors_overtakes_and_gets_twice_the_time(scheduler):
    scheduler.call(first="a", second="a", third="b", fourth="c")
    assert scheduler.started_within(4, reporting="bc") == ["third"]
    assert scheduler.started_within(5, reporting="ac") == []
    assert scheduler.started_within(2, reporting="ac") == ["second"]


def test_a_closed_connection_ends_the_wait(scheduler):
    scheduler.call(first="ab", second="ab")
    assert scheduler.started_within(10, reporting="a") == []
    scheduler.closed.add(b"b")
    assert scheduler.started_within(2, reporting="a") == ["second"]


@pytest.mark.parametrize("silent_s", [0, 4])
def test_a_restart_ends_the_wait_at_once(scheduler, silent_s):
    scheduler.started_within(silent_s, reporting="a")
    scheduler.call(first="ab", second="ab")
    scheduler.liveness.note("b", b"another socket")
    assert scheduler.duplicates.due() == ["second"]
    scheduler.call(third="ab", fourth="ab")
    assert scheduler.started_within(2, reporting="a") == ["third"]
