"""The work of one function for one call: its triggers, its arguments and its transaction."""

import time
from typing import Any, Dict, List, Optional

from .._protocol.call_context import BEGIN, RUNNING, Handover
from .._protocol.try_summary import UNKNOWN_KEYS, TrySummary
from .._protocol.versions import for_users
from .._sidecar.read_cache import Copies
from .._sidecar.requests import Sidecar
from .._transaction.joins import joined
from .._transaction.transaction import Transaction
from .committer import Committer
from .earlier_commits import CommitsInProgress
from .invocation import Invocation
from .ledger import SINK
from .reference_waits import Wait
from .scheduler_link import Link
from .sink import failure_of

#: A shorter wait in a queue is not worth a note.
_QUEUED_MIN_S = 0.5


class Part:
    """Lives from the arrival of the last trigger until the function has handed its try on."""

    def __init__(
        self,
        sidecar: Sidecar,
        copies: Copies,
        link: Link,
        committer: Committer,
        invocation: Invocation,
        triggers: List[Any],
        backlog_s: float,
    ) -> None:
        """``backlog_s``: for how long calls have been waiting at the executor, while it was healthy."""
        self.invocation = invocation
        self.name: str = invocation.schedule.target_function
        # Arguments follow the order of the DAG's connections, and not the order of arrival.
        if len(triggers) > 1:
            triggers = [
                one for name in invocation.schedule.triggers for one in triggers if one.source == name
            ]
        self.triggers = triggers
        #: The triggers that make Cloudburst bring this part again.
        self.reminders = triggers
        before = joined([Handover.of(trigger) for trigger in triggers])
        if before.tokens and time.time() > before.summary.handed_over_at + sidecar.idle_s:
            before = before._replace(summary=before.summary._replace(has_queued_long=True))
        if backlog_s >= _QUEUED_MIN_S:
            before = _after_queue(before, invocation.schedule.start_time, backlog_s)
        shape = invocation.context.shape
        self.is_first: bool = triggers[0].source == BEGIN and self.name not in shape.later_sources
        # Branches prefer the versions from the start of their try, so each must know what is missing.
        if self.is_first and shape.has_branches:
            before = before._replace(after=[*before.after, *committer.markers()])
        self.before = before
        self.followers = invocation.followers()
        self.ledger_name = self.name if self.followers else SINK
        self.transaction = Transaction(
            sidecar,
            invocation.context,
            before,
            copies,
            is_last=not self.followers,
            function=for_users(self.name),
            link=link,
            earlier=CommitsInProgress(committer, link, before.after),
        )
        self.transaction.placed_at = invocation.schedule.start_time
        #: Why the function does not run, or has failed.
        self.failure: Optional[Handover] = None if before.state == RUNNING else before
        #: The function's last wait for references.
        self.wait: Optional[Wait] = None
        self.is_suspended = False

    def arguments(self) -> List[Any]:
        """List the caller's arguments for the function, and then the results of its predecessors."""
        given = self.invocation.schedule.arguments[self.name].values
        if self.invocation.context.shape.serial_order:
            parse = type(self.triggers[0]).FromString
            results = [
                parse(self.before.results[name])
                for name in dict(self.invocation.context.shape.serial_order)[self.name]
            ]
            return [*given, *(value for result in results for value in result.arguments.values)]
        return [*given, *(value for trigger in self.triggers for value in trigger.arguments.values[:-1])]

    def results_for_later(self, own: bytes) -> Dict[str, bytes]:
        """Give the results that the later functions of a serial run take."""
        order = self.invocation.context.shape.serial_order
        position = [name for name, _ in order].index(self.name)
        wanted = {source for _, sources in order[position + 1 :] for source in sources}
        results = {**self.before.results, self.name: own}
        return {name: result for name, result in results.items() if name in wanted}

    @property
    def takes_lists(self) -> bool:
        """Whether the call's DAG batches this function. Cloudburst goes by the executor's last pin."""
        members = self.invocation.schedule.dag.functions
        return any(member.batching for member in members if member.name == self.name)

    @property
    def has_side_effects(self) -> bool:
        """Whether the try has done what no abort undoes."""
        return shows_side_effects(self.transaction.summary())

    def fail(self, error: BaseException) -> None:
        """End the attempt after an error."""
        self.transaction.end("abort")
        self.invocation = self.invocation._replace(context=self.transaction.context)
        self.failure = failure_of(self.invocation, self.transaction.summary(), error)


def shows_side_effects(summary: TrySummary) -> bool:
    """Whether a try has done what no abort undoes. A forked child may have done anything."""
    return summary.has_side_effects or UNKNOWN_KEYS in summary.written


def _after_queue(before: Handover, placed_at: float, backlog_s: float) -> Handover:
    """Add a function's wait in the queue. The executor's own measure bounds the error of the clocks."""
    summary = before.summary
    queued_s = min(backlog_s, max(0.0, time.time() - (summary.handed_over_at or placed_at)))
    return before._replace(summary=summary._replace(queued_s=summary.queued_s + queued_s))
