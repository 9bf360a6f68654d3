"""Lets a function read the commits that were still in progress when its call began.

The function waits for such a commit only when it gets or puts one of the commit's keys.
"""

from typing import List, Sequence

from .._protocol.session_tokens import digests_in
from .._protocol.try_summary import UNKNOWN_KEYS, digest_of, may_overlap
from .._transaction.transaction import EarlierCommits
from .committer import Committer
from .scheduler_link import Link


class CommitsInProgress(EarlierCommits):
    """Those of this executor, and those whose markers the call has among its session tokens."""

    def __init__(self, committer: Committer, link: Link, after: Sequence[str]) -> None:
        self._committer = committer
        self._link = link
        #: The keys of each marked commit that the function has not waited for yet.
        self._marked = [digests for digests in map(digests_in, after) if digests]

    @property
    def are_pending(self) -> bool:
        return bool(self._marked) or not self._committer.is_idle

    def wait_for(self, keys: Sequence[str]) -> List[str]:
        is_idle = self._committer.is_idle
        if is_idle and not self._marked:
            return []
        digests = frozenset(map(digest_of, keys))
        # The sidecar is the same, so the executor's own commits need no session token.
        if not is_idle:
            self._committer.wait_for(digests)
        touched = [written for written in self._marked if may_overlap(written, digests)]
        if not touched:
            return []
        # The marks go last, because a function's signal handler may interrupt the question.
        tokens = self._link.ask_for_session(frozenset().union(*touched))
        self._marked = [written for written in self._marked if written not in touched]
        return tokens

    def before_fork(self) -> None:
        if not self._committer.is_idle:
            self._committer.wait_for(frozenset([UNKNOWN_KEYS]))
