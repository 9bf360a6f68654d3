"""Joins the handovers of branches, and warns of what their sets and signals have done unguarded."""

import functools
import logging
from typing import List

from ._history import PARALLEL_WRITES, merged, overlaps, unseen_puts
from ._plan import RETRY, RUNNING, STATES, Handover, Plan

_DOUBLE_CLAIM = (
    "parallel branches have added one member to the set %r after a read, and both may have done its "
    "work; to let only one find it missing, use a frozenset or --anna-isolation"
)
_UNSEEN_PUT = (
    "a branch has read %r without the put of its sibling %s, which shows only after their join; "
    "if it waits for that sibling, connect the functions, or use --outside-prefix"
)
_log = logging.getLogger("aft_cloudburst")


def joined(branches: List[Handover], plan: Plan) -> Handover:
    """Give the handover from which a function goes on after its predecessors."""
    if len(branches) == 1:
        return branches[0]
    decisive = max(branches, key=lambda branch: STATES.index(branch.state))
    history = merged([branch.history for branch in branches])
    if decisive.state != RUNNING:
        return decisive._replace(history=history)
    for key, has_common_member in sorted(overlaps([branch.history for branch in branches]).items()):
        why = f"parallel branches update the set {key!r}"
        # At read-atomic, the members are merged, and a program may add a common one on purpose.
        if not plan.asks_first:
            _log.warning(_DOUBLE_CLAIM, key)
        # Branches that meet in a set cannot run in a row. Only a double claim fails them.
        elif has_common_member or key not in history.polled_sets:
            return Handover(RETRY, text=why, history=history._replace(causes={PARALLEL_WRITES: key}))
    for branch in branches:
        for key, sibling in unseen_puts(branch.history, history).items():
            _log.warning(_UNSEEN_PUT, key, sibling)
    after = list(dict.fromkeys(token for branch in branches for token in branch.after))
    tokens = list(dict.fromkeys(token for branch in branches for token in branch.tokens))
    return Handover(
        RUNNING, after, tokens, any(branch.has_written for branch in branches), history=history
    )


@functools.lru_cache(maxsize=1024)
def warn_of_conditional_member(key: str) -> None:
    """Warn once for each set. No executor learns of each branch whether it is taken."""
    _log.warning(
        "the set %r keeps the members of a conditional DAG, also those of a branch that is not taken; "
        "to mark work as done, use a frozenset",
        key,
    )
