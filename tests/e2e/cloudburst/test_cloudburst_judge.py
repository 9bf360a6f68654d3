"""The judge of the history test refuses wrong histories, and excuses no more than the manual does."""

from __future__ import annotations

import pytest

from cloudburst_faults.history import Answer, Call, Fault, History, Operation, Outcome, Read
from cloudburst_faults.judge import LOST_AFTER_S, violations

#: Two transfers between the same accounts, an append, and two operations that only read.
PAY = Operation(1, {"x": -5, "y": 5})
PAY_AGAIN = Operation(2, {"x": -5, "y": 5})
APPEND = Operation(3, {"x": 0}, has_id=True)
AUDIT, CLOSING = Operation(8), Operation(9, is_closing=True)
UPDATES = {one.number: one.updates for one in (PAY, PAY_AGAIN, APPEND)}
ERROR, UNKNOWN, RESULT_LOST = Outcome.ERROR, Outcome.UNKNOWN, Outcome.RESULT_LOST
ON_BOTH_STORES = pytest.mark.parametrize("has_isolation", [True, False])


def saw(**values):
    """The reads of a result, each with the balance that fits its entries."""
    return tuple(
        Read(key, sum(UPDATES.get(number, {}).get(key, 0) for number in entries), tuple(entries))
        for key, entries in values.items()
    )


def call(operation, began, *answers, lasts=1, **more):
    """A call whose answers are errors, or the reads of a result."""
    at = began + lasts
    made = [
        Answer(at, one) if isinstance(one, Outcome) else Answer(at, Outcome.RESULT, one)
        for one in answers
    ]
    return Call(operation, began, answers=made, **more)


def end(**values):
    return call(CLOSING, 1000, saw(**values))


def broken(*calls, faults=(), has_isolation=True):
    found = violations(History(list(calls), list(faults)), has_isolation=has_isolation)
    return {violation.rule for violation in found}


PAID = call(PAY, 0, saw(x=[], y=[]))
WITH_PAYMENT, EMPTY = end(x=[1], y=[1]), end(x=[], y=[])
CRASH = Fault("kill-executor", 0, 10)


@ON_BOTH_STORES
def test_a_serial_history_is_right(has_isolation):
    second = call(PAY_AGAIN, 2, saw(x=[1], y=[1]))
    assert not broken(PAID, second, end(x=[1, 2], y=[1, 2]), has_isolation=has_isolation)


@pytest.mark.parametrize(
    ("fault", "rules"),
    [
        (Fault("kill-scheduler", 21, 30, dead={0}), set()),
        (Fault("kill-scheduler", 21, 30, dead={1}), {"no answer"}),
        (Fault("kill-scheduler", 5, 19, dead={0}), {"no answer"}),
        (Fault("kill-scheduler", 21 + LOST_AFTER_S, 500, dead={0}), {"no answer"}),
        (Fault("pause-scheduler", 21, 30, silent={0}), {"no answer"}),
    ],
)
def test_only_the_death_of_its_scheduler_excuses_a_missing_answer(fault, rules):
    assert broken(call(PAY, 20), EMPTY, faults=[fault]) == rules


@ON_BOTH_STORES
def test_an_ordinary_error_has_no_effect(has_isolation):
    found = broken(call(PAY, 0, ERROR), WITH_PAYMENT, faults=[CRASH], has_isolation=has_isolation)
    assert found == {"effect of a failed call"}


def test_a_later_call_of_an_id_does_not_excuse_the_effect_of_a_failed_one():
    failed, repeated = call(APPEND, 0, ERROR), call(APPEND, 5, saw(x=[]))
    assert not broken(failed, repeated, end(x=[3]), faults=[CRASH])
    early = call(AUDIT, 2, saw(x=[3]))
    assert broken(failed, early, repeated, end(x=[3]), faults=[CRASH]) == {"effect of a failed call"}


def test_a_call_that_raises_has_no_effect_whatever_its_answer():
    raising = Operation(1, PAY.updates, raises=True)
    assert not broken(call(raising, 0, ERROR), EMPTY)
    assert broken(call(raising, 0, UNKNOWN), WITH_PAYMENT) == {"effect of a failed call"}


def test_an_unknown_outcome_is_all_or_nothing():
    unknown = call(PAY, 0, UNKNOWN)
    assert not broken(unknown, EMPTY)
    assert not broken(unknown, WITH_PAYMENT)
    assert broken(unknown, end(x=[1], y=[])) == {"fractured read", "lost update"}


def test_a_call_that_is_said_to_have_taken_effect_has():
    assert broken(call(PAY, 0, RESULT_LOST), EMPTY) == {"lost update"}


@pytest.mark.parametrize(
    ("error", "is_direct", "is_right"),
    [(ERROR, False, False), (UNKNOWN, False, False), (ERROR, True, False), (UNKNOWN, True, True)],
)
def test_no_error_contradicts_or_replaces_a_result(error, is_direct, is_right):
    twice = call(PAY, 0, saw(x=[], y=[]), error, is_direct=is_direct)
    assert ("contradicting answers" not in broken(twice, WITH_PAYMENT)) == is_right


@pytest.mark.parametrize("faults", [[], [Fault("cut-node-node", 0, 10, is_cut=True)]])
def test_a_short_cut_causes_no_error(faults):
    assert broken(call(PAY, 0, ERROR), EMPTY, faults=faults) == {"needless error"}


def test_each_call_of_an_id_gets_the_same_result():
    first = call(APPEND, 0, saw(x=[], y=[]))
    paid = call(PAY, 2, saw(x=[3], y=[]))
    final = end(x=[3, 1], y=[1])
    assert not broken(first, paid, call(APPEND, 4, saw(x=[], y=[])), final)
    assert broken(first, paid, call(APPEND, 4, saw(x=[])), final) == {"different results"}


@ON_BOTH_STORES
def test_an_operation_is_not_twice_in_a_list(has_isolation):
    assert "applied twice" in broken(PAID, end(x=[1, 1], y=[1, 1]), has_isolation=has_isolation)


def test_a_second_commit_is_found_also_if_it_overwrites_the_first():
    both = call(APPEND, 0, saw(x=[])), PAID
    assert broken(*both, end(x=[1, 3], y=[1]), has_isolation=False) == {"applied twice"}


@ON_BOTH_STORES
def test_a_call_sees_all_writes_of_another_or_none(has_isolation):
    audit = call(AUDIT, 0, saw(x=[1], y=[]))
    assert broken(PAID, audit, WITH_PAYMENT, has_isolation=has_isolation) == {"fractured read"}


@ON_BOTH_STORES
def test_a_read_of_the_previous_version_is_fractured_too(has_isolation):
    second, audit = call(PAY_AGAIN, 0, saw(x=[1], y=[1])), call(AUDIT, 0, saw(x=[1, 2], y=[1]))
    final = end(x=[1, 2], y=[1, 2])
    assert broken(PAID, second, audit, final, has_isolation=has_isolation) == {"fractured read"}


def test_reads_are_repeatable():
    audit = call(AUDIT, 0, saw(x=[]) + saw(x=[1]))
    assert broken(PAID, audit, WITH_PAYMENT) == {"unrepeatable read"}


@pytest.mark.parametrize("read", [Read("x", -4, (1,)), Read("x", -5, (1, 77))])
def test_a_value_is_made_of_the_updates_of_its_key(read):
    assert "wrong value" in broken(PAID, call(AUDIT, 2, (read,)), WITH_PAYMENT)


def test_only_isolation_levels_prevent_a_lost_update():
    history = PAID, call(PAY_AGAIN, 0, saw(x=[], y=[])), end(x=[2], y=[2])
    assert "lost update" in broken(*history)
    assert not broken(*history, has_isolation=False)


def test_without_levels_an_earlier_call_does_not_overwrite_a_later_one():
    silence = Fault("pause-scheduler", 0, 3, silent={0})
    later = call(PAY_AGAIN, 2, saw(x=[], y=[]))
    assert broken(PAID, later, WITH_PAYMENT, faults=[silence], has_isolation=False) == {"stale read"}


@ON_BOTH_STORES
@pytest.mark.parametrize(
    ("fault", "rules"),
    [
        (CRASH, {"stale read"}),
        (Fault("pause-scheduler", 0.5, 5, silent={0}), set()),
        (Fault("pause-scheduler", 0.5, 5, silent={1}), {"stale read"}),
        (Fault("pause-scheduler", 1.5, 5, silent={0}), {"stale read"}),
    ],
)
def test_a_call_sees_answered_calls_unless_its_scheduler_missed_them(fault, rules, has_isolation):
    audit = call(AUDIT, 2, saw(x=[], y=[]))
    assert broken(PAID, audit, WITH_PAYMENT, faults=[fault], has_isolation=has_isolation) == rules


def test_a_concurrent_call_need_not_be_seen():
    assert not broken(PAID, call(AUDIT, 0.9, saw(x=[], y=[])), WITH_PAYMENT)


def test_the_cluster_must_serve_calls_after_the_faults():
    assert "no final state" in broken(PAID, call(CLOSING, 5, ERROR), faults=[CRASH])
