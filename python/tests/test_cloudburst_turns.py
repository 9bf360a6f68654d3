"""In which order a scheduler runs duplicates and conflicted calls, and which futures it expects."""

import pytest

from aft_cloudburst._protocol.call_context import CallContext, CallId, RetryState
from aft_cloudburst._protocol.control import Report
from aft_cloudburst._scheduler.admission.admission import Admission, Limits
from aft_cloudburst._scheduler.admission.call import Call
from aft_cloudburst._scheduler.admission.key_reservations import CLAIMS_KEPT_S
from aft_cloudburst._scheduler.membership import Membership

DEADLINE_S = 60


class Named(Call):
    """Each letter is an executor. A try takes the first replica of each function."""

    def __init__(self, name, context, functions="a"):
        super().__init__(name, name, context, name, 1000)
        self.functions = functions.split()

    def replicas(self):
        return self.functions


class Scheduler:
    def __init__(self, limits):
        self.now, self.calls = 0.0, {}
        self.admission = Admission(DEADLINE_S, limits, lambda: self.now, 0.5)
        self.membership = Membership(lambda: self.now)

    def enter(self, name, context, functions="a"):
        self.calls[name] = Named(name, context, functions)
        self.admission.enter(self.calls[name])

    def call(self, **functions_by_name):
        for name, functions in functions_by_name.items():
            self.enter(name, CallContext(CallId(transaction_id="id", fingerprint="same")), functions)

    def conflicted(self, puts=(), **updates_by_name):
        for name, keys in updates_by_name.items():
            retry = RetryState(failures=1, conflicts=1, written=[*keys, *puts], reserved=keys)
            self.enter(name, CallContext(retry=retry))

    def end(self, name):
        self.admission.end(self.calls[name])
        return self.started()

    def started(self):
        calls = list(iter(self.admission.take_next, None))
        for call in calls:
            self.admission.place(call, call.call_id, [some[0] for some in call.functions], True)
        return [call.call_id for call in calls]

    def started_within(self, seconds, reporting=""):
        started = []
        for _ in range(int(seconds * 4)):
            self.now += 1 / 4
            for executor in reporting:
                report = Report(executor, True, incarnation=executor)
                self.membership.note_report(report, executor.encode())
                self.membership.note_report(report._replace(is_committer=True), b"committer")
            self.membership.find_deaths(lambda _: True, lambda _: True)
            self.admission.expire()
            self.admission.release_duplicates(self.membership.silent)
            started += self.started()
        return started

    def must_yield(self, written, name=None):
        ticket = self.calls[name].context.retry.ticket if name else 0
        return self.admission.reservations.conflict_of(written, ticket) is not None


@pytest.fixture
def scheduler():
    made = Scheduler(Limits())
    made.started_within(10, reporting="abc")
    return made


def test_duplicates_run_in_their_order(scheduler):
    scheduler.call(first="a", second="a", third="a")
    assert scheduler.started_within(30, reporting="a") == ["first"]
    assert [scheduler.end("first"), scheduler.end("second")] == [["second"], ["third"]]


def test_duplicates_that_need_a_silent_executor_wait_until_the_deadline(scheduler):
    scheduler.call(first="a b", second="a b", third="c b")
    assert scheduler.started_within(DEADLINE_S - 1, reporting="ac") == ["first"]
    assert scheduler.started_within(2, reporting="ac") == ["second"]
    assert scheduler.started_within(2 * DEADLINE_S - 2, reporting="ac") == []
    assert scheduler.started_within(2, reporting="ac") == ["third"]


def test_a_duplicate_with_a_healthy_replica_overtakes_and_gets_twice_the_time(scheduler):
    scheduler.call(first="ac", second="ca", third="ac")
    assert scheduler.started_within(4, reporting="c") == ["first", "second"]
    assert scheduler.started_within(5, reporting="a") == []
    assert scheduler.started_within(2, reporting="a") == ["third"]


def test_a_duplicate_does_not_replace_a_call_that_waits_for_its_retry(scheduler):
    scheduler.call(first="a", second="a")
    scheduler.started()
    first = scheduler.calls["first"]
    scheduler.admission.retry(first, first.context.with_retry(failures=1, pause_s=3 * DEADLINE_S))
    assert scheduler.started_within(3 * DEADLINE_S + 1, reporting="a") == ["first"]


@pytest.mark.parametrize("is_found_dead", [False, True])
def test_a_restart_counts_as_one_death(scheduler, is_found_dead):
    membership = scheduler.membership
    scheduler.now += 2
    if is_found_dead:
        assert membership.find_deaths(lambda socket: socket != b"a", bool) == {"a"} == membership.dead
    died = membership.note_report(Report("a", True, incarnation="next"), b"another socket")
    assert bool(died) != is_found_dead
    assert (membership.count_deaths()["a"], membership.dead, membership.away) == (1, set(), {})


def test_a_scheduler_that_was_paused_lets_its_executors_connect_again(scheduler):
    scheduler.now += 10
    found = []
    for _ in range(4):
        found.append(scheduler.membership.find_deaths(lambda _: False, bool))
        scheduler.now += 1
    assert found == [set(), set(), set(), set("abc")]


def test_a_new_connection_is_no_restart(scheduler):
    assert scheduler.membership.note_report(Report("a", True, incarnation="a"), b"another socket") == []
    assert scheduler.membership.count_deaths()["a"] == 0


def test_no_call_overtakes_an_older_one_that_waits_for_its_key(scheduler):
    scheduler.conflicted(first=[1], both=[1, 2], last=[2], unrelated=[3])
    assert scheduler.started() == ["first", "unrelated"]
    assert [scheduler.end("first"), scheduler.end("both")] == [["both"], ["last"]]


def test_only_younger_calls_on_a_reserved_key_yield(scheduler):
    scheduler.conflicted(puts=[3], old=[1], young=[2])
    assert scheduler.started() == ["old", "young"]
    assert scheduler.must_yield([2])
    assert scheduler.must_yield([1, 2], "young")
    assert not scheduler.must_yield([1, 2], "old")
    assert not scheduler.must_yield([3])


def test_calls_that_only_put_a_key_share_their_turn(scheduler):
    scheduler.conflicted(first=[1])
    scheduler.conflicted(puts=[1], second=[], third=[])
    scheduler.conflicted(last=[1])
    assert scheduler.started() == ["first"]
    assert [scheduler.end(name) for name in ("first", "second", "third")] == [
        ["second", "third"],
        [],
        ["last"],
    ]


def test_a_hung_call_loses_its_turn(scheduler):
    scheduler.conflicted(hung=[1], waiting=[1])
    assert scheduler.started_within(DEADLINE_S - 1) == ["hung"]
    assert scheduler.started_within(2) == ["waiting"]


def test_the_claim_of_a_silent_scheduler_expires(scheduler):
    scheduler.admission.note_claims(b"other", {1: 7.25})
    scheduler.conflicted(later=[1])
    assert scheduler.started_within(CLAIMS_KEPT_S - 0.5) == []
    assert scheduler.started_within(1) == ["later"]


@pytest.mark.parametrize("limits", [Limits(calls=2), Limits(size=2000)])
def test_only_calls_without_executors_fill_the_backlog(limits):
    scheduler = Scheduler(limits)
    scheduler.conflicted(first=[1], second=[1], third=[1])
    assert (scheduler.started(), scheduler.admission.is_full) == (["first"], True)
    assert (scheduler.end("first"), scheduler.admission.is_full) == (["second"], False)


def test_few_large_calls_are_placed_and_the_others_fill_the_backlog():
    admission = Scheduler(Limits()).admission
    calls = [Named("same DAG", CallContext()) for _ in range(200)]
    for call in calls:
        call.size = 4 << 20
        admission.enter(call)
    placed = list(iter(admission.take_next, None))
    for call in placed:
        admission.place(call, "try", ["a"], True)
    assert (len(placed), admission.is_full) == (16, True)


def test_calls_behind_a_polling_function_fill_the_backlog_unless_they_are_suspended():
    scheduler = Scheduler(Limits(calls=2))
    for name in "first", "second":
        scheduler.enter(name, CallContext())
    scheduler.started()
    scheduler.admission.note_blocked("a", list(scheduler.calls.values()))
    assert scheduler.admission.is_full
    scheduler.admission.suspend(scheduler.calls["second"], ["key"])
    scheduler.admission.note_blocked("a", list(scheduler.calls.values()))
    assert not scheduler.admission.is_full


def test_a_future_is_coming_unless_its_call_waits_for_a_cycle(scheduler):
    awaited = {
        "map": [],
        "reduce": ["map"],
        "total": ["reduce", "missing"],
        "hen": ["egg", "map"],
        "egg": ["hen"],
        "chick": ["egg"],
    }
    for name in awaited:
        scheduler.enter(name, CallContext())
    scheduler.started()
    for name, keys in awaited.items():
        scheduler.admission.suspend(scheduler.calls[name], keys)
    futures = scheduler.admission.futures
    assert futures.coming([*awaited, "missing"], is_polling=False) == ["map", "reduce", "total"]
    assert futures.coming(awaited, is_polling=True) == ["map"]
    scheduler.admission.note_blocked("a", [scheduler.calls["map"]])
    assert futures.coming(awaited, is_polling=True) == []
    scheduler.end("map")
    assert futures.coming(["map"], is_polling=False) == []


def test_a_cycle_is_found_after_another_branch_has_got_its_reference(scheduler):
    for name in "hen", "egg":
        scheduler.enter(name, CallContext())
    scheduler.started()
    admission, hen = scheduler.admission, scheduler.calls["hen"]
    admission.suspend(scheduler.calls["egg"], ["hen"])
    for keys in ["egg"], ["corn"], []:
        admission.suspend(hen, keys)
    assert admission.futures.coming(["hen", "egg"], is_polling=False) == []
    admission.suspend(hen, [])
    assert admission.futures.coming(["hen", "egg"], is_polling=False) == ["hen", "egg"]
