"""The judge of the history test refuses wrong histories, and excuses no more than the manual does."""

from __future__ import annotations

import pytest

from cloudburst_faults.history import Answer, Call, Fault, History, Operation, Outcome, Read
from cloudburst_faults.judge import DEADLINE_S, LOST_AFTER_S, violations

#: Two transfers between the same accounts, an append, and two operations that only read.
PAY = Operation(1, {"x": -5, "y": 5})
PAY_AGAIN = Operation(2, {"x": -5, "y": 5})
APPEND = Operation(3, {"x": 0}, has_id=True)
#: A transfer that the set `s` records, and an addition to that set.
RECORD = Operation(4, {"x": -5, "y": 5}, frozenset("s"))
JOIN = Operation(5, additions=frozenset("s"))
AUDIT, CLOSING = Operation(8), Operation(9, is_closing=True)
UPDATES = {operation.number: operation.updates for operation in (PAY, PAY_AGAIN, APPEND, RECORD)}
ERROR, UNKNOWN, RESULT_LOST = Outcome.ERROR, Outcome.UNKNOWN, Outcome.RESULT_LOST
ON_BOTH_STORES = pytest.mark.parametrize("has_isolation", [True, False])


def saw(**values):
    """The reads of a result, each with the balance that fits its entries."""
    return tuple(
        Read(key, sum(UPDATES.get(number, {}).get(key, 0) for number in entries), tuple(entries))
        for key, entries in values.items()
    )


def call(operation, began, *answers, versions=(0,), **more):
    """A call whose answers are errors, or the reads of a result."""
    error = {"text": "planned failure" if operation.raises else ""}
    result = {"number": operation.number, "versions": versions}
    made = [
        Answer(began + 1, answer, **error)
        if isinstance(answer, Outcome)
        else Answer(began + 1, Outcome.RESULT, answer, **result)
        for answer in answers
    ]
    return Call(operation, began, answers=made, **more)


def end(**values):
    return call(CLOSING, 1000, saw(**values))


def broken(*calls, faults=(), deployments=(), has_isolation=True):
    history = History(list(calls), list(faults), list(deployments))
    found = violations(history, has_isolation=has_isolation)
    return {violation.rule for violation in found}


PAID = call(PAY, 0, saw(x=[], y=[]))
WITH_PAYMENT, EMPTY = end(x=[1], y=[1]), end(x=[], y=[])
OUTAGE = Fault("kill-store", 0, DEADLINE_S)
CRASH = Fault("kill-executor", 0, 10, is_crash=True)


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
        (Fault("pause-scheduler", 21, 30), {"no answer"}),
    ],
)
@pytest.mark.parametrize("without_future", [{}, {"is_direct": True, "name": "direct"}])
def test_only_the_death_of_its_scheduler_excuses_a_missing_answer(fault, rules, without_future):
    assert broken(call(PAY, 20, **without_future), EMPTY, faults=[fault]) == rules


@pytest.mark.parametrize("final", [EMPTY, WITH_PAYMENT])
def test_nothing_excuses_a_future_without_an_answer(final):
    death = Fault("kill-scheduler", 21, 30, dead={0})
    assert broken(call(PAY, 20, name="future"), final, faults=[death]) == {"lost call"}


@ON_BOTH_STORES
def test_an_ordinary_error_has_no_effect(has_isolation):
    found = broken(call(PAY, 0, ERROR), WITH_PAYMENT, faults=[OUTAGE], has_isolation=has_isolation)
    assert found == {"effect of a failed call"}


def test_a_later_call_of_an_id_does_not_excuse_the_effect_of_a_failed_one():
    failed, repeated = call(APPEND, 0, ERROR), call(APPEND, 5, saw(x=[]))
    assert not broken(failed, repeated, end(x=[3]), faults=[OUTAGE])
    early = call(AUDIT, 2, saw(x=[3]))
    assert broken(failed, early, repeated, end(x=[3]), faults=[OUTAGE]) == {"effect of a failed call"}


def test_a_call_that_raises_has_no_effect_whatever_its_answer():
    raising = Operation(1, PAY.updates, raises=True)
    assert not broken(call(raising, 0, ERROR), EMPTY)
    assert broken(call(raising, 0), WITH_PAYMENT) == {"no answer", "effect of a failed call"}
    assert broken(call(raising, 0, UNKNOWN), EMPTY, faults=[OUTAGE]) == {"missing error"}


@pytest.mark.parametrize(
    ("answers", "fault"), [([UNKNOWN], OUTAGE), ([], Fault("kill-scheduler", 0, 1, dead={0}))]
)
def test_an_unknown_or_lost_call_is_all_or_nothing_and_at_most_once(answers, fault):
    unknown = call(PAY, 0, *answers)
    assert not broken(unknown, EMPTY, faults=[fault])
    assert not broken(unknown, WITH_PAYMENT, faults=[fault])
    assert broken(unknown, end(x=[1], y=[]), faults=[fault]) == {"fractured read", "lost update"}
    assert broken(unknown, end(x=[1, 1], y=[1, 1]), faults=[fault]) == {"applied twice"}


def test_a_call_that_is_said_to_have_taken_effect_has():
    assert broken(call(PAY, 0, RESULT_LOST), EMPTY, faults=[OUTAGE]) == {"lost update"}


@pytest.mark.parametrize("second", [ERROR, UNKNOWN, saw(x=[], y=[])])
@pytest.mark.parametrize("is_direct", [False, True])
def test_a_call_gets_one_answer(second, is_direct):
    twice = call(PAY, 0, saw(x=[], y=[]), second, is_direct=is_direct)
    assert "several answers" in broken(twice, WITH_PAYMENT, faults=[OUTAGE])


@pytest.mark.parametrize("error", [ERROR, UNKNOWN])
def test_only_a_long_outage_or_three_crashes_excuse_an_error(error):
    failed = call(PAY, 0, error)
    for faults in ([], [Fault("reboot-node", 0, 10)], [CRASH] * 2):
        assert broken(failed, EMPTY, faults=faults) == {"needless error"}
    for faults in ([OUTAGE], [CRASH] * 3):
        assert not broken(failed, EMPTY, faults=faults)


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
    later = call(PAY_AGAIN, 2, saw(x=[1], y=[1]))
    assert broken(PAID, later, WITH_PAYMENT, has_isolation=False) == {"stale read"}


@ON_BOTH_STORES
@pytest.mark.parametrize("fault", [CRASH, Fault("pause-scheduler", 0.5, 5)])
def test_a_call_sees_answered_calls_whatever_has_failed(fault, has_isolation):
    audit = call(AUDIT, 2, saw(x=[], y=[]))
    found = broken(PAID, audit, WITH_PAYMENT, faults=[fault], has_isolation=has_isolation)
    assert found == {"stale read"}


def test_a_concurrent_call_need_not_be_seen():
    assert not broken(PAID, call(AUDIT, 0.9, saw(x=[], y=[])), WITH_PAYMENT)


def test_the_cluster_must_serve_calls_after_the_faults():
    assert "no final state" in broken(PAID, call(CLOSING, 5, ERROR), faults=[OUTAGE])


def test_only_isolation_levels_prevent_write_skew():
    first = call(Operation(6, {"x": 0}), 0, saw(x=[], y=[]))
    second = Operation(7, {"y": 0})
    final = end(x=[6], y=[7])
    assert not broken(first, call(second, 0, saw(x=[6], y=[])), final)
    skewed = first, call(second, 0, saw(x=[], y=[])), final
    assert broken(*skewed) == {"not serializable"}
    assert not broken(*skewed, has_isolation=False)


def test_additions_commute_unless_both_calls_have_read_the_set():
    other = Operation(6, additions=frozenset("s"))
    final = end(s=[5, 6])
    assert not broken(call(JOIN, 0, saw()), call(other, 0, saw(s=[])), final)
    assert broken(call(JOIN, 0, saw(s=[])), call(other, 0, saw(s=[])), final) == {"not serializable"}


@pytest.mark.parametrize("half", [saw(s=[4], x=[]), saw(s=[], x=[4])])
def test_with_isolation_levels_members_appear_together_with_their_call(half):
    recorded = call(RECORD, 0, saw(s=[], x=[], y=[]))
    history = recorded, call(AUDIT, 0, half), end(s=[4], x=[4], y=[4])
    assert broken(*history) == {"fractured read"}
    assert not broken(*history, has_isolation=False)


def test_each_adder_of_a_set_must_be_seen_whole():
    adders = call(RECORD, 0, saw(x=[], y=[])), call(JOIN, 0, saw())
    history = *adders, end(s=[4, 5], x=[4], y=[4])
    assert not broken(*history, call(AUDIT, 0, saw(s=[4, 5], x=[4])))
    assert broken(*history, call(AUDIT, 0, saw(s=[4, 5], x=[]))) == {"fractured read"}


def test_no_member_is_seen_without_the_key_that_all_adders_write():
    first, second = (Operation(number, {"x": 0}, frozenset("s")) for number in (6, 7))
    history = call(first, 0, saw(x=[])), call(second, 0, saw(x=[6])), end(s=[6, 7], x=[6, 7])
    assert not broken(*history, call(AUDIT, 0, saw(s=[6], x=[6])))
    assert broken(*history, call(AUDIT, 0, saw(s=[6, 7], x=[6]))) == {"fractured read"}


@ON_BOTH_STORES
def test_a_set_has_the_members_of_answered_calls_and_none_of_failed_ones(has_isolation):
    how = {"faults": [OUTAGE], "has_isolation": has_isolation}
    assert broken(call(JOIN, 0, ERROR), end(s=[5]), **how) == {"effect of a failed call"}
    assert broken(call(JOIN, 0, saw()), call(AUDIT, 2, saw(s=[])), end(s=[5]), **how) == {"stale read"}


@ON_BOTH_STORES
def test_a_retry_sees_no_member_of_its_earlier_attempt(has_isolation):
    retried = call(JOIN, 0, saw(s=[5]))
    assert broken(retried, end(s=[5]), has_isolation=has_isolation) == {"applied twice"}


def test_each_call_has_a_future_with_its_own_result():
    report = Operation(6, output_key="out")
    final = end(out=[6])
    assert not broken(call(report, 0, saw(), name="future"), final)
    assert broken(call(report, 0, saw(), name="out"), final) == {"shared future"}
    twins = call(report, 0, saw(), name="future"), call(AUDIT, 0, saw(), name="future")
    assert broken(*twins, final) == {"shared future"}
    assert broken(Call(AUDIT, 0, answers=twins[0].answers)) == {"foreign result"}


def test_an_output_key_gets_results_and_no_error():
    report = call(Operation(6, output_key="out"), 0, saw())
    assert broken(report, end(out=[])) == {"lost update"}
    assert broken(report, end(out=[-1])) == {"wrong value"}


@pytest.mark.parametrize(
    ("versions", "rules"),
    [((2,), set()), ((3,), set()), ((1,), {"old version"}), ((2, 3), {"mixed versions"})],
)
def test_a_call_runs_one_version_that_is_not_older_than_the_last_deployment(versions, rules):
    deployed = call(Operation(6, is_deployed=True), 5, saw(), versions=versions)
    assert broken(deployed, deployments=[1, 4, 6]) == rules
