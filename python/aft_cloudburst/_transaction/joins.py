"""Joins the handovers of parallel branches."""

from typing import List

from .._protocol.call_context import RETRY, RUNNING, STATES, Handover
from .._protocol.try_summary import PARALLEL_WRITES, merged, overlaps


def joined(branches: List[Handover]) -> Handover:
    """Give the handover from which a function goes on after its predecessors."""
    if len(branches) == 1:
        return branches[0]
    decisive = max(branches, key=lambda branch: STATES.index(branch.state))
    summary = merged([branch.summary for branch in branches])
    if decisive.state != RUNNING:
        return decisive._replace(summary=summary)
    for key, has_common_member in sorted(overlaps([branch.summary for branch in branches]).items()):
        # Branches that meet in a set cannot run serially. Only a double claim fails them.
        if has_common_member or key not in summary.polled_sets:
            why = f"parallel branches update the set {key!r}"
            return Handover(RETRY, text=why, summary=summary._replace(causes={PARALLEL_WRITES: key}))
    after = list(dict.fromkeys(token for branch in branches for token in branch.after))
    tokens = list(dict.fromkeys(token for branch in branches for token in branch.tokens))
    return Handover(
        RUNNING, after, tokens, any(branch.has_written for branch in branches), summary=summary
    )
