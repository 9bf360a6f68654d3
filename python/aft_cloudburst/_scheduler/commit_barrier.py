"""Makes each try read the writes of all calls that have answered.

A sink announces its commit before its caller can learn of it, and sends the session token afterwards.
A try that is placed in between waits for that token, or else reads the store's log.
"""

import itertools
from collections import OrderedDict, deque
from typing import Callable, Deque, Dict, List, Tuple

from .._protocol.session_tokens import UNTOLD, Session
from .tries import Try

#: How long tries wait at least for the token of a commit.
HELD_S = 0.02
#: The executor of a commit may be dead. After this time, all sidecars know the commit anyway.
_UNTOLD_S = 25.0


class CommitBarrier:
    """Commits are known by the names of their announcements."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._session = Session(clock)
        #: Orders commits and tries.
        self._numbers = itertools.count()
        #: The number and the end of the wait for each commit that is under way, oldest first.
        self._committing: Dict[bytes, Tuple[int, float]] = OrderedDict()
        #: The commits that no try waits for any more, each with the time when it is forgotten.
        self._untold: Dict[bytes, float] = OrderedDict()
        #: The tries that wait for the commits with lower numbers.
        self._held: Deque[Tuple[int, Try]] = deque()

    @property
    def is_open(self) -> bool:
        """Whether a try can start at once."""
        return not (self._committing or self._held)

    def announce(self, name: bytes) -> None:
        """Take note that a commit begins."""
        self._committing[name] = next(self._numbers), self._clock() + HELD_S

    def note_outcome(self, name: bytes, token: bytes) -> bool:
        """Take the token of a commit, which is empty after a failure. Returns if it was announced."""
        self._session.add(token)
        return bool(self._committing.pop(name, None) or self._untold.pop(name, None))

    def hold(self, placed: Try) -> None:
        """Let a try wait until `take_due` returns it."""
        self._held.append((next(self._numbers), placed))

    def take_due(self) -> List[Try]:
        """Take the tries whose earlier commits have their tokens, or have taken too long."""
        now = self._clock()
        oldest = float("inf")
        while self._committing:
            name, (number, until) = next(iter(self._committing.items()))
            if now < until:
                oldest = number
                break
            del self._committing[name]
            self._untold[name] = now + _UNTOLD_S
        due = []
        while self._held and self._held[0][0] < oldest:
            due.append(self._held.popleft()[1])
        return due

    def tokens(self) -> List[str]:
        """Give the session tokens for a try that has passed the barrier."""
        while self._untold and next(iter(self._untold.values())) <= self._clock():
            del self._untold[next(iter(self._untold))]
        tokens = self._session.tokens()
        return [*tokens, UNTOLD] if self._untold else tokens

    def tokens_without_wait(self) -> List[str]:
        """Give the session tokens for a single write. The answer of a commit may overtake its token."""
        return [*self.tokens(), UNTOLD] if self._committing else self.tokens()
