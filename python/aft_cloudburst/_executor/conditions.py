"""Conditional branches: a ``MULTIEXEC`` function runs for each predecessor, until its result is valid.

A run has only the token of its own predecessor. So a branch whose result is not taken has no effect.
"""

from typing import Any, List, Optional, Sequence, Set

from .._protocol.call_context import SKIPPED, STATES, Handover
from .invocation import Invocation


def is_invalid(invocation: Invocation, dumped_result: bytes) -> bool:
    """Whether the result of a conditional function is one of those that end its branch."""
    name = invocation.schedule.target_function
    members = (one for one in invocation.schedule.dag.functions if one.name == name)
    return any(dumped_result in member.invalid_results for member in members)


class Choice:
    """The runs of one function in one try of a DAG with conditional branches."""

    def __init__(self, invocation: Invocation) -> None:
        self._invocation = invocation
        #: The predecessors whose triggers need no further run.
        self._settled: Set[str] = set()
        #: Whether the next functions have their trigger.
        self.is_made = False
        #: What the next functions get if no run gives a valid result.
        self.failure = Handover(SKIPPED)
        #: At the last sink: the triggers of the earlier sinks that were not skipped.
        self.of_sinks: List[Any] = []

    @property
    def is_complete(self) -> bool:
        """Whether no further trigger comes."""
        return len(self._settled) >= len(self._invocation.schedule.triggers)

    def candidates(self, triggers: Sequence[Any]) -> List[List[Any]]:
        """List the triggers of each further run, in the order of their arrival."""
        context, name = self._invocation.context, self._invocation.schedule.target_function
        own = [one for one in triggers if one.source not in context.shape.earlier_sinks]
        sinks = [one for one in triggers if one.source in context.shape.earlier_sinks]
        self.of_sinks = [one for one in sinks if Handover.of(one).state != SKIPPED]
        if not own:
            # This sink is a source, too. So it runs even if all other sinks were skipped.
            return [self.of_sinks or [_running(sinks[0])]]
        if name not in context.shape.conditional:
            return [own + self.of_sinks]
        return [[one, *self.of_sinks] for one in own if one.source not in self._settled]

    def settle(self, triggers: Sequence[Any], failure: Optional[Handover] = None) -> None:
        """Take note that triggers need no further run."""
        self._settled.update(trigger.source for trigger in triggers)
        if failure is not None and STATES.index(failure.state) >= STATES.index(self.failure.state):
            self.failure = failure


def _running(skipped: Any) -> Any:
    """Make a trigger without a token from that of a sink that was skipped."""
    trigger = type(skipped)(
        id=skipped.id, target_function=skipped.target_function, source=skipped.source
    )
    Handover(after=Handover.of(skipped).after).append_to(trigger)
    return trigger
