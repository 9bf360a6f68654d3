"""Whether and how a call runs again. Executors and schedulers decide by the same rules."""

import logging

from .backoff import pause_s
from .call_context import CallContext
from .errors import Refused
from .try_summary import (
    CONFLICT,
    EXPIRED_IN_QUEUE,
    FOREIGN_CHANGED,
    FRACTURED,
    OTHER_ID,
    PARALLEL_WRITES,
    UNKNOWN_KEYS,
    YIELDED,
    TrySummary,
    digest_of,
)
from .versions import for_users

#: A conflicted call has its keys reserved. It needs a pause only if other programs keep writing them.
_CONFLICTS_WITHOUT_PAUSE = 3
#: A conflicted call may wait long for its turn. So it gets this many tries, also after the deadline.
_CONFLICTS_MIN = 10
#: The call itself may end its executors, for example by its use of memory. It must not end them all.
_DEATHS_MAX = 3
_FAILURE_CHARACTERS_MAX = 300
_log = logging.getLogger("aft_cloudburst")


class GaveUp(Refused):
    """The last try of a call has failed."""

    def __init__(self, text: str, context: CallContext) -> None:
        super().__init__(text)
        #: What the call has learned from that try, such as that it may have taken effect.
        self.context = context


def label_of(context: CallContext, call_id: str, name: str, output_key: str = "") -> str:
    """Name a try for the logs, with all that its caller knows it by. ``name``: its DAG or function."""
    details = [repr(name)]
    if output_key not in ("", call_id):
        details.append(f"output key {output_key!r}")
    if context.ids.client_id:
        details.append(f"client_id {context.ids.client_id!r}")
    if context.retry.conflict_key:
        details.append(f"last conflict on {context.retry.conflict_key!r}")
    return f"attempt {context.retry.failures + 1} of the call {call_id!r} ({', '.join(details)})"


class RetryPolicy:
    """``now`` is always the time on the wall clock, because the tries of a call change machines."""

    def __init__(self, deadline_s: float) -> None:
        self._deadline_s = deadline_s

    def next_try(
        self, failed: CallContext, summary: TrySummary, label: str, why: str, now: float
    ) -> CallContext:
        """Log a failure, and plan a try that cures it. Raises ``Refused`` with the caller's error."""
        context = _with_causes(failed, summary)
        key = context.retry.conflict_key
        if CONFLICT in summary.causes and key not in why:
            why += f", on the key {key!r}"
        if PARALLEL_WRITES in summary.causes and not context.retry.is_serial:
            context = _after_overlap(context, summary)
        elif context.retry.needs_window:
            # Other calls have taken the time, so the wait behind them must not use up the deadline.
            context = context.with_retry(first_failed_at=0.0, began_at=0.0, pause_s=0.0)
        elif self._must_give_up(context, summary, now):
            earlier = (
                f"; its last conflict was on the key {key!r}" if key and repr(key) not in why else ""
            )
            raise GaveUp(f"gave up after {failed.retry.failures + 1} tries: {why}{earlier}", context)
        elif CONFLICT in summary.causes:
            context = _after_conflict(context, summary, now)
        else:
            context = self._after_fault(context, now)
        _log.warning("%s has failed, and is retried: %s", label, why)
        return context.with_retry(
            failures=failed.retry.failures + 1, last_failure=for_users(why)[:_FAILURE_CHARACTERS_MAX]
        )

    def _must_give_up(self, context: CallContext, summary: TrySummary, now: float) -> bool:
        retry = context.retry
        # That is no failure: the next try finds the result of the earlier one, or replaces it.
        if OTHER_ID in summary.causes:
            return False
        if CONFLICT in summary.causes:
            is_late = now >= (retry.first_conflict_at or now) + self._deadline_s
            return is_late and retry.conflicts + 1 >= _CONFLICTS_MIN
        return now >= (retry.first_failed_at or now) + self._deadline_s or retry.deaths >= _DEATHS_MAX

    def _after_fault(self, context: CallContext, now: float) -> CallContext:
        retry = context.retry
        first_failed_at = retry.first_failed_at or now
        # Only calls with a caller's id have duplicates, which the length of the pause must let pass.
        last_try_s = now - retry.began_at if retry.began_at and context.ids.fingerprint else 0.0
        left_s = max(0.0, first_failed_at + self._deadline_s - now)
        pause = min(pause_s(retry.failures + 1 - retry.conflicts, last_try_s), left_s)
        return context.with_retry(first_failed_at=first_failed_at, began_at=now + pause, pause_s=pause)


def without_wait(context: CallContext, waited_s: float) -> CallContext:
    """Keep a wait that is not the call's own fault from using up its deadline."""
    first_failed_at = context.retry.first_failed_at
    if not (first_failed_at and waited_s):
        return context
    return context.with_retry(first_failed_at=first_failed_at + waited_s, began_at=0.0)


def _with_causes(failed: CallContext, summary: TrySummary) -> CallContext:
    """Record what the causes of a failure mean for all later tries."""
    causes = summary.causes
    context = without_wait(failed.with_orphaned(summary.merged_members), summary.queued_s)
    context = context.with_retry(needs_window=EXPIRED_IN_QUEUE in causes)
    if OTHER_ID in causes:
        context = context.with_ids(transaction_id=causes[OTHER_ID]).with_retry(is_in_doubt=True)
    if causes.get(CONFLICT):
        context = context.with_retry(conflict_key=causes[CONFLICT])
    disagreed = {causes[reason] for reason in (FOREIGN_CHANGED, FRACTURED) if causes.get(reason)}
    if disagreed:
        # A failure names only one key, and the same writer may change all plain values.
        unstable = disagreed.union(failed.retry.unstable_keys, summary.plain_values)
        context = context.with_retry(unstable_keys=sorted(unstable))
    # Branches that have disagreed twice may do so for ever beside a busy writer. A serial run cannot.
    if FRACTURED in causes and failed.retry.unstable_keys and not _obstacle_to_serial(failed, summary):
        context = context.with_retry(is_serial=True)
    return context


def _obstacle_to_serial(context: CallContext, summary: TrySummary) -> str:
    if summary.has_side_effects:
        return "it has sent a message, or written a set or a key outside of its transaction"
    return "it has conditional branches" if context.shape.conditional else ""


def _after_overlap(context: CallContext, summary: TrySummary) -> CallContext:
    obstacle = _obstacle_to_serial(context, summary)
    if obstacle:
        raise Refused(
            f"parallel branches update the key {summary.causes[PARALLEL_WRITES]!r}, and the call "
            f"cannot run again in a row, because {obstacle}; connect these functions in the DAG"
        )
    return context.with_retry(is_serial=True, pause_s=0.0)


def _after_conflict(context: CallContext, summary: TrySummary, now: float) -> CallContext:
    # A call cannot conflict on a key that it only puts. Reserving one would stop unrelated calls.
    reserved = set(summary.updated - {UNKNOWN_KEYS})
    if summary.causes[CONFLICT] and YIELDED not in summary.causes:
        digest = digest_of(summary.causes[CONFLICT])
        reserved.add(digest)
        # Only the child of a fork has written this key, so the other calls do not name it, either.
        if digest not in summary.written:
            reserved.add(UNKNOWN_KEYS)
    conflicts = context.retry.conflicts + 1
    return context.with_retry(
        conflicts=conflicts,
        first_conflict_at=context.retry.first_conflict_at or now,
        written=sorted(summary.written | reserved),
        reserved=sorted(reserved),
        pause_s=pause_s(1) if conflicts > _CONFLICTS_WITHOUT_PAUSE else 0.0,
        # The try has got as far as a conflict, and the wait for its turn must not use up the deadline.
        first_failed_at=0.0,
        began_at=0.0,
    )
