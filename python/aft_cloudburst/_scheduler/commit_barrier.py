"""Makes each try read the writes of all calls that have answered.

A sink announces its commit before its caller can learn of it, and sends the session token afterwards.
A try that starts in between gets a marker with the commit's keys. Only if it uses one of them does it
ask for the token, so a slow commit holds up no call on other keys.
"""

from collections import OrderedDict
from typing import Any, Callable, Dict, FrozenSet, List, NamedTuple, Sequence

from .._protocol.session_tokens import KEPT_S, UNTOLD, Session, marker_of, new_scheduler_token
from .._protocol.try_summary import may_overlap

#: The executor of a commit may be dead. After this time, all sidecars know the commit anyway.
_UNTOLD_S = 25.0


class _Commit(NamedTuple):
    written: FrozenSet[int]
    marker: str
    announced_at: float


class Held(NamedTuple):
    """Something that waits for commits until they have their tokens, or are ``patience_s`` old."""

    subject: Any
    names: Sequence[bytes]
    patience_s: float


class CommitBarrier:
    """Commits are known by the names of their announcements."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._session = Session(clock)
        #: The commits without an outcome, oldest first.
        self._commits: Dict[bytes, _Commit] = OrderedDict()
        self._held: List[Held] = []
        #: Stands for the commits that have answered before this scheduler's start.
        self._earlier = [new_scheduler_token()]
        self._earlier_until = clock() + KEPT_S

    @property
    def is_open(self) -> bool:
        """Whether nothing waits, and nothing would have to."""
        return not (self._commits or self._held)

    def announce(self, name: bytes, written: Sequence[int]) -> None:
        """Take note that a commit of the keys with these digests begins."""
        self._commits.setdefault(name, _Commit(frozenset(written), marker_of(written), self._clock()))

    def note_outcome(self, name: bytes, token: bytes) -> bool:
        """Take the token of a commit, which is empty after a failure. Returns if it was announced."""
        self._session.add(token)
        return self._commits.pop(name, None) is not None

    def writers_of(self, digests: Sequence[int]) -> List[bytes]:
        """Name the commits without an outcome that write one of these keys."""
        wanted = frozenset(digests)
        return [name for name, commit in self._commits.items() if may_overlap(commit.written, wanted)]

    def hold(self, held: Held) -> None:
        """Let something wait until `take_due` returns it."""
        self._held.append(held)

    def must_wait(self, held: Held) -> bool:
        """Whether one of the awaited commits has no outcome, and is still young."""
        since = self._clock() - held.patience_s
        commits = filter(None, map(self._commits.get, held.names))
        return any(commit.announced_at > since for commit in commits)

    def take_due(self) -> List[Held]:
        """Take all that has waited long enough."""
        held, self._held = self._held, []
        due: List[Held] = []
        for one in held:
            (self._held if self.must_wait(one) else due).append(one)
        return due

    def expire(self) -> None:
        """Forget the commits whose outcome will not come."""
        if self._clock() >= self._earlier_until:
            self._earlier = []
        since = self._clock() - _UNTOLD_S
        while self._commits and next(iter(self._commits.values())).announced_at <= since:
            del self._commits[next(iter(self._commits))]

    def tokens_for_start(self) -> List[str]:
        """Give the session tokens for a new try, and the markers of the commits without an outcome."""
        markers = [commit.marker for commit in self._commits.values() if commit.written]
        return self._session.tokens() + markers + self._earlier

    def tokens_after(self, names: Sequence[bytes]) -> List[str]:
        """Give the session tokens for a request that must follow these commits."""
        is_untold = any(name in self._commits for name in names)
        return [*self._session.tokens(), UNTOLD] if is_untold else self._session.tokens()
