"""Reads the scheduler's table of calls, on a thread that places none.

The lock is held only to copy the table and to describe a few calls. A pass over a large backlog runs
without it, and may see a call a moment later than its neighbours.
"""

import collections
import copy
from typing import Any, Callable, ContextManager, Counter, Dict, List, Sequence

from ..admission.call import PLACED, Call
from ..process import Process
from ..rules import Rules
from .history import OUTCOMES, Totals, retries_of, shortened
from .stories import Story, Storyteller, names_of

#: How many of the oldest unfinished calls, of the latest failures, and of an id's calls are shown.
_SHOWN_MAX = 20
_AMBIGUOUS = (
    "{count} unfinished calls have this client_id or output key; "
    "name one of them by its id, such as {id}"
)


class GroupSummary:
    """All calls of one DAG or single function."""

    def __init__(self, group: str, totals: Totals) -> None:
        self.names = names_of(group)
        self.totals = totals
        self.waiting = self.running = 0
        self.oldest_s = 0.0

    def add(self, call: Call, now: float) -> None:
        """Count an unfinished call. The oldest one comes first."""
        self.oldest_s = self.oldest_s or now - call.arrived_at
        if call.state in PLACED:
            self.running += 1
        else:
            self.waiting += 1
        self.totals.retries += retries_of(call.attempts)

    def fields(self, deployed: Dict[str, int]) -> Story:
        """Give the row of the command ``calls``."""
        is_dag = self.names["kind"] == "dag"
        return {
            **self.names,
            "version": deployed.get(self.names["name"]) if is_dag else None,
            "waiting": self.waiting,
            "running": self.running,
            "oldest_seconds": round(self.oldest_s, 3),
            **{outcome: self.totals.outcomes[outcome] for outcome in OUTCOMES},
            "retries": self.totals.retries,
        }


class CallTable:
    """Any thread may call these methods."""

    def __init__(
        self,
        ip: str,
        locked_rules: Callable[[], ContextManager[Rules]],
        dags: Callable[[], Dict[str, int]],
    ) -> None:
        """``dags`` gives the DAGs that can be called, each with its version or with 0."""
        self._ip = ip
        self._locked_rules = locked_rules
        self._dags = dags

    def groups(self) -> List[GroupSummary]:
        """Sum up each DAG, and each single function that has been called."""
        with self._locked_rules() as rules:
            calls = list(rules.admission.calls.values())
            totals = copy.deepcopy(rules.history.totals)
            now = rules.history.clock()
        return _summaries(calls, totals, list(self._dags()), now)

    def overview(self) -> Story:
        """Give all that the command ``calls`` shows without an id."""
        dags = self._dags()
        deployed = {
            shortened(f"DAG {name}").partition(" ")[2]: dags[name] for name in dags if dags[name]
        }
        with self._locked_rules() as rules:
            calls = list(rules.admission.calls.values())
            totals = copy.deepcopy(rules.history.totals)
            teller = Storyteller(rules)
            now = rules.history.clock()
            failed = rules.history.with_errors()[-_SHOWN_MAX:]
            details = {
                "executors": _executors(rules, teller),
                "oldest": [teller.of_unfinished(call) for call in calls[:_SHOWN_MAX]],
                "failed": [teller.of_ended(ended) for ended in reversed(failed)],
            }
        rows = [group.fields(deployed) for group in _summaries(calls, totals, list(dags), now)]
        return {"scheduler": self._ip, "dags": rows, **details}

    def find(self, name: str) -> Story:
        """Tell the stories of the calls with this id, ``client_id`` or output key, latest first."""
        with self._locked_rules() as rules:
            calls: List[Any] = [*rules.admission.calls.values(), *rules.history.calls()]
        found = sorted(_matching(calls, name), key=lambda call: -call.number)
        return {"matches": len(found), "calls": self._stories(found[:_SHOWN_MAX])}

    def cancel(self, name: str) -> Story:
        """Begin to cancel the unfinished calls that `find` finds, if all are one operation."""
        with self._locked_rules() as rules:
            calls = list(rules.admission.calls.values())
        found: List[Call] = _matching(calls, name)
        if len({_operation_of(call) for call in found}) > 1:
            return {"refusal": _AMBIGUOUS.format(count=len(found), id=found[0].call_id)}
        if not found:
            return self.find(name)
        # The duplicates come first, or else the end of the first call would start one of them.
        with self._locked_rules() as rules:
            rules.cancel(found[::-1])
        return {"matches": len(found), "calls": self._stories(found[:_SHOWN_MAX])}

    def _stories(self, found: Sequence[Any]) -> List[Story]:
        with self._locked_rules() as rules:
            teller = Storyteller(rules)
            return [
                teller.of_unfinished(call) if isinstance(call, Call) else teller.of_ended(call)
                for call in found
            ]


def _summaries(
    calls: Sequence[Call], totals: Dict[str, Totals], dags: Sequence[str], now: float
) -> List[GroupSummary]:
    groups = {group: GroupSummary(group, of_group) for group, of_group in totals.items()}

    def summary_of(group: str) -> GroupSummary:
        group = shortened(group)
        if group not in groups:
            groups[group] = GroupSummary(group, Totals())
        return groups[group]

    for name in dags:
        summary_of(f"DAG {name}")
    for call in calls:
        (groups.get(call.group) or summary_of(call.group)).add(call, now)
    return [groups[group] for group in sorted(groups)]


def _matching(calls: Sequence[Any], name: str) -> List[Any]:
    # The history has only the short form of a long text.
    forms = {name, shortened(name)} - {""}
    return [
        call
        for call in calls
        if call.call_id in forms or call.client_id in forms or call.output_key in forms
    ]


def _operation_of(call: Call) -> Any:
    ids = call.context.ids
    return ids.transaction_id if ids.fingerprint else call.call_id


def _executors(rules: Rules, teller: Storyteller) -> List[Story]:
    tries = rules.tries.running.values()
    placed: Counter[str] = collections.Counter(where for one in tries for where in one.call.executors)
    running = teller.running_functions()
    return [
        {
            "executor": process.location,
            "state": _state_of(process, process.location in rules.membership.slow),
            "calls": placed[process.location],
            "runs": running.get(process.location),
        }
        for process in sorted(rules.membership.processes(), key=lambda one: one.location)
    ]


def _state_of(process: Process, is_slow: bool) -> str:
    if process.is_dead:
        return "dead"
    if process.is_draining:
        return "draining"
    if process.away_since is not None:
        return "no sidecar"
    if process.obstacle:
        return "cannot serve"
    return "busy" if is_slow else "ready"
