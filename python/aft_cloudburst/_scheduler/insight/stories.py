"""The story of one call: what it is, what it does now, and what has happened to it."""

from typing import Any, Dict, List, Optional, Sequence

from ..._protocol.call_errors import CallError
from ..._protocol.roll_call import DONE, RUNNING, Sighting
from ..._protocol.versions import for_users
from ..admission.call import PLACED, Attempt, Call, CallState
from ..rules import Rules
from ..tries import Try
from .history import Ended, shortened

Story = Dict[str, Any]

#: The states as users see them. Any other call is waiting.
_RUNNING, _WAITING = "running", "waiting"
_KEYS_MAX = 5
_DOING = {
    CallState.NEW: "is arriving",
    CallState.BACKLOG: "waits in the backlog, because the executors have enough calls of its kind",
    CallState.PAUSED: "pauses before its next attempt",
    CallState.READY: "waits for a free executor",
    CallState.PLACING: "is getting its executors",
    CallState.HELD: "waits for the first report of an executor",
    CallState.FAILED: "is getting its error",
    CallState.ENDED: "has just ended",
}


class Storyteller:
    """The dispatcher's lock must be held while a method runs."""

    def __init__(self, rules: Rules) -> None:
        self._rules = rules
        self._now = rules.history.clock()
        self._to_wall_clock = rules.history.wall_clock() - self._now

    def of_unfinished(self, call: Call) -> Story:
        """Describe a call in the scheduler's table."""
        attempts = [self._attempt(call.group, attempt) for attempt in call.attempts]
        if call.state in PLACED:
            number = call.attempts[-1].number + 1 if call.attempts else 1
            running = Attempt(number, call.placed_at, self._now, call.locations, "", "")
            attempts.append(self._attempt(call.group, running))
        return {
            **self._names(call, "" if call.response_address else call.output_key),
            "state": _RUNNING if call.state in PLACED else _WAITING,
            "seconds": round(self._now - call.arrived_at, 3),
            "ended": None,
            "doing": self._doing(call),
            "may_commit": call.may_have_committed or call.state is CallState.COMMITTING,
            "attempts": attempts,
            "error": None,
        }

    def of_ended(self, ended: Ended) -> Story:
        """Describe a call in the history."""
        return {
            **self._names(ended, ended.output_key),
            "state": ended.outcome,
            "seconds": round(ended.ended_at - ended.arrived_at, 3),
            "ended": round(ended.ended_at + self._to_wall_clock, 3),
            "doing": None,
            "may_commit": False,
            "attempts": [self._attempt(ended.group, attempt) for attempt in ended.attempts],
            "error": _error(ended.error),
        }

    def running_functions(self) -> Dict[str, Story]:
        """Say which function each executor ran at its last roll call. Short ones get no roll call."""
        found = {}
        for placed in self._rules.tries.running.values():
            for function, sighting in _sightings(placed).items():
                if sighting.progress == RUNNING:
                    found[placed.locations[function]] = {
                        "function": _function_name(placed.call.group, function),
                        "call": shortened(placed.call.call_id),
                        "seconds": round(sighting.took_s, 3),
                    }
        return found

    def _names(self, call: Any, output_key: str) -> Story:
        return {
            "id": shortened(call.call_id),
            "number": call.number,
            **names_of(call.group),
            "version": call.version_number or None,
            "client_id": shortened(call.client_id) or None,
            "output_key": shortened(output_key) or None,
            "is_continuation": call.is_continuation,
            "arrived": round(call.arrived_at + self._to_wall_clock, 3),
        }

    def _attempt(self, group: str, attempt: Attempt) -> Story:
        locations = attempt.locations.items()
        return {
            "number": attempt.number,
            "began": round(attempt.began_at + self._to_wall_clock, 3),
            "seconds": round(attempt.ended_at - attempt.began_at, 3),
            "executors": {_function_name(group, function): where for function, where in locations},
            "failure": attempt.failure or None,
            "conflict": shortened(attempt.conflict_key) or None,
        }

    def _doing(self, call: Call) -> str:
        admission = self._rules.admission
        if call.state is CallState.DUPLICATE:
            original = admission.duplicates.original_of(call)
            return f"waits for the call {original.call_id if original else ''} with the same client_id"
        if call.state is CallState.IN_LINE:
            return f"waits for its turn on the hot key {shortened(call.context.retry.conflict_key)!r}"
        if call.state is CallState.SUSPENDED:
            keys = [repr(shortened(key)) for key in admission.futures.awaited_by(call)[:_KEYS_MAX]]
            return f"waits for a value of the reference {', '.join(keys)}"
        placed = self._rules.tries.running.get(call.try_name)
        if placed is None or call.state not in PLACED:
            return _DOING.get(call.state, "is ending")
        if call.state is CallState.COMMITTING:
            what = "commits" if placed.commit_id else "sends its error"
            return f"{what} on {placed.sink_location}{self._trouble(placed.sink_location)}"
        return "; ".join(self._whereabouts(placed)) or f"runs on {', '.join(sorted(call.executors))}"

    def _whereabouts(self, placed: Try) -> List[str]:
        """Describe the functions that run, or that lack only their executor."""
        seen = _sightings(placed)
        found = []
        for function, step in placed.search.steps.items() if seen else ():
            sighting = seen.get(function, Sighting())
            name = _function_name(placed.call.group, function)
            if sighting.progress == RUNNING:
                verb = "polling" if self._rules.admission.is_blocked(step.location) else "running"
                what = f"has been {verb} for {sighting.took_s:.0f} s"
            elif sighting.progress != DONE and _are_done(seen, step.predecessors):
                what = "is queued"
            else:
                continue
            found.append(f"{name} {what} on {step.location}{self._trouble(step.location, sighting)}")
        return found

    def _trouble(self, location: str, sighting: Optional[Sighting] = None) -> str:
        process = self._rules.membership.process_at(location)
        if process is None:
            return ", which does not report to this scheduler"
        if process.is_dead:
            return ", which is dead or cannot be reached"
        if process.away_since is not None or process.obstacle:
            return f", which cannot serve it: {process.obstacle or 'it has no sidecar'}"
        is_queued = sighting is not None and sighting.progress != RUNNING
        return ", behind a slow function" if is_queued and process.is_slow(self._now) else ""


def names_of(group: str) -> Dict[str, str]:
    """Split a `Call.group` into ``dag`` or ``function``, and the name."""
    kind, _, name = shortened(group).partition(" ")
    return {"kind": kind.lower(), "name": name}


def _function_name(group: str, function: str) -> str:
    return for_users(function) or names_of(group)["name"]


def _sightings(placed: Try) -> Dict[str, Sighting]:
    return placed.search.last_seen if placed.search else {}


def _are_done(seen: Dict[str, Sighting], functions: Sequence[str]) -> bool:
    return all(function in seen and seen[function].progress == DONE for function in functions)


def _error(error: Optional[CallError]) -> Optional[Story]:
    if error is None:
        return None
    function, class_name, traceback = error.raised
    return {
        "text": error.text,
        "function": function or None,
        "class": class_name or None,
        "traceback": traceback or None,
    }
