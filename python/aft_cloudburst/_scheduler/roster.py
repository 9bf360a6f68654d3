"""What a scheduler tells its operator about the executors and their work."""

import sys
from typing import Callable, Collection, Dict, Set

from .._protocol import control
from .rules import Rules

_NO_ISOLATION = (
    "warning: the store has no isolation levels, so when calls update a key concurrently, updates can "
    "be lost; to prevent that, stop all sidecars and start them with --anna-isolation, which changes "
    "the store permanently\n"
)


class Roster:
    """The dispatcher's lock guards this object."""

    def __init__(self, rules: Rules) -> None:
        self._rules = rules
        self._knows_store = False

    def note_report(self, report: control.Report) -> None:
        """Warn of a store without isolation levels. Only executors are sure to have a sidecar to ask."""
        if report.has_sidecar and not (report.is_committer or self._knows_store):
            self._knows_store = True
            if not report.has_isolation:
                sys.stderr.write(_NO_ISOLATION)
                sys.stderr.flush()

    def busy_executors(self) -> Set[str]:
        """Name the executors that a running call needs."""
        tries = self._rules.tries.running.values()
        return {location for placed in tries for location in placed.locations.values()}

    def unfinished_calls(self) -> int:
        """Estimate how many calls would be lost with the scheduler. The result 0 is exact."""
        rules = self._rules
        admission = rules.admission
        # The main loop may be taking a call just now, and a continuation may be on its way.
        may_arrive = admission.is_taking_calls or admission.futures.expects_continuation
        return admission.waiting_calls + len(rules.tries.running) + len(rules.failures) + may_arrive

    def states(self, is_connected: Callable[[bytes], bool], known: Collection[str]) -> Dict[str, str]:
        """Give the state of each executor. ``known`` names those that Cloudburst's policy can choose."""
        membership = self._rules.membership
        busy = self.busy_executors()
        states = {
            location: control.DRAINING if location in busy else control.DRAINED
            for location in membership.draining()
        }
        for location in membership.ready():
            socket = membership.socket_of(location)
            # An executor introduces itself to Cloudburst's policy only between two functions.
            is_known = location in known or location in membership.slow
            # The last report may be from a process that has just been killed.
            if is_known and socket is not None and is_connected(socket):
                states[location] = control.READY
        return states
