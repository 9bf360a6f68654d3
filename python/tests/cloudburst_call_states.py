"""Checks that a scheduler has each call in the containers of its state, and in no others."""

import collections

from aft_cloudburst._scheduler.admission.call import CallState

CONTAINERS = {
    CallState.NEW: set(),
    CallState.DUPLICATE: {"duplicates"},
    CallState.BACKLOG: {"backlog"},
    CallState.IN_LINE: {"line"},
    CallState.PAUSED: {"paused"},
    CallState.READY: {"ready"},
    CallState.HELD: {"held"},
    CallState.RUNNING: {"tries"},
    CallState.SUSPENDED: {"tries", "suspended"},
    CallState.COMMITTING: {"tries"},
    CallState.FAILED: {"failures"},
    CallState.ENDED: set(),
}


def contents_of(rules):
    admission = rules.admission
    lines = admission.reservations
    windows = admission._windows._windows.values()
    in_line = [*lines._candidates, *lines._deferred]
    in_line += [entry for heap in lines._blocked.values() for entry in heap]
    return {
        "duplicates": [call for line in admission.duplicates._lines.values() for call in line.waiting],
        "backlog": [call for one in windows for heap in one.backlog.values() for _, call in heap],
        "line": [entry.call for entry in in_line],
        "paused": [call for *_, call in admission._paused],
        "ready": admission._ready,
        "held": [placed.call for placed, _ in rules._held],
        "tries": [placed.call for placed in rules.tries.running.values()],
        "suspended": admission.futures._suspended,
        "failures": [failure.call for failure in rules.failures],
    }


def check_states(rules, calls):
    found = collections.defaultdict(list)
    for name, contents in contents_of(rules).items():
        for call in contents:
            found[call].append(name)
    unfinished = {call for call in calls if call.state not in (CallState.NEW, CallState.ENDED)}
    assert set(rules.admission.calls.values()) >= unfinished
    assert all(call.state is not CallState.ENDED for call in rules.admission.calls.values())
    for call in calls:
        assert sorted(found[call]) == sorted(CONTAINERS[call.state]), (call.call_id, call.state)
