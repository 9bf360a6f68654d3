"""Finds a function that waits for a key, and ends the wait if it is in vain.

In Cloudburst alone, running functions find each other through puts. In transactions, each would wait
for the other's commit.
"""

import logging
import time
from typing import Callable, Dict, Optional, Sequence, Tuple

from .._protocol.errors import Hidden, Refused

#: For this long, a wait for a key reads the store's log. Later, the delay of gossip hardly matters.
EAGER_S = 1.0
#: The time between two looks for a polled key outside of the transaction.
_LOOK_S = 0.05
#: A function polls if it has missed a key this often.
_MISSES_MIN = 20
_LOGGED_AFTER_S = 2.0
#: The pause after each further miss.
_PAUSE_S = 0.001
_KEYS_MAX = 4096
#: A function seems to wait if it has asked for one thing this often, and for this long.
_REPEATS_MIN, _REPEATED_S = 3, 0.25
_log = logging.getLogger("aft_cloudburst")


class Repeats:
    """Guesses early that a function waits for another one. A wrong guess can cost it a try."""

    def __init__(self) -> None:
        #: For each subject, the number of questions and the time of the first one.
        self._asked: Dict[str, Tuple[int, float]] = {}

    def note_progress(self) -> None:
        """Begin the count again, because the function has done something new."""
        self._asked.clear()

    def seems_to_wait(self, subjects: Sequence[str], conflicts: int) -> bool:
        """Count questions whose answers can change. After ``True``, the count begins again."""
        now = time.monotonic()
        # The patience grows, so that a slow function that only repeats a get keeps its turn in the end.
        timeout_s = _REPEATED_S * (1 + conflicts)
        if len(self._asked) > _KEYS_MAX + len(subjects):
            self._asked.clear()
        for subject in subjects:
            count, since = self._asked.get(subject, (0, now))
            self._asked[subject] = count + 1, since
            if count + 1 >= _REPEATS_MIN and now >= since + timeout_s:
                self._asked.clear()
                return True
        return False


class Polling:
    """The keys that one run of a function has missed."""

    def __init__(
        self,
        function: str,
        deadline_s: float,
        exists: Callable[[str], bool],
        is_coming: Callable[[str], bool],
    ) -> None:
        self._function = function
        self._deadline_s = deadline_s
        #: For each key, the number of misses and the time of the first one.
        self._misses: Dict[str, Tuple[int, float]] = {}
        self._is_logged = False
        #: Whether a key has a value outside of the transaction.
        self._exists = exists
        #: Whether a key is the future of a call that can end, and when that was last true.
        self._is_coming = is_coming
        self._coming_at = float("-inf")
        self._looked_at = 0.0
        #: The polled key that had a value at the last look.
        self._found_outside: Optional[str] = None

    def is_eager(self, keys: Sequence[str]) -> bool:
        """Whether the function asks again for a key that it has begun to miss a moment ago."""
        since = time.monotonic() - EAGER_S
        return any(key in self._misses and self._misses[key][1] > since for key in keys)

    @property
    def has_misses(self) -> bool:
        """Whether the function has asked for any key in vain."""
        return bool(self._misses)

    def has_missed(self, keys: Sequence[str]) -> bool:
        """Whether the function has asked for one of these keys in vain."""
        return any(key in self._misses for key in keys)

    def note(self, missing: Sequence[str], found: Sequence[str]) -> None:
        """Take note of the keys of a get."""
        now = time.monotonic()
        for key in found:
            self._misses.pop(key, None)
        if len(self._misses) > _KEYS_MAX + len(missing):
            self._misses.clear()
        for key in missing:
            count, since = self._misses.get(key, (0, now))
            self._misses[key] = count + 1, since

    def check(self, missing: Sequence[str]) -> None:
        """Raise an error if the function waits in vain for a key that it has just missed."""
        if not missing:
            return
        if self._found_outside in missing:
            raise Hidden(str(self._found_outside))
        now = time.monotonic()
        key = max(missing, key=lambda key: self._misses.get(key, (0, now))[0])
        count, since = self._misses.get(key, (0, now))
        if count < _MISSES_MIN:
            return
        if now >= self._looked_at + _LOOK_S:
            self._looked_at = now
            self._found_outside = key if self._exists(key) else None
        self._polls(key, now - since)

    def _polls(self, key: str, waited_s: float) -> None:
        advice = (
            f"the function {self._function} has polled the missing key {key!r} for {waited_s:.1f} s. "
            "A put is visible only after its call has ended. If running functions must see each other's "
            "puts, start the executors with "
            f"--outside-function {self._function} or --outside-prefix PREFIX"
        )
        if waited_s >= min(_LOGGED_AFTER_S, self._deadline_s) and not self._is_logged:
            self._is_logged = True
            _log.warning("%s", advice)
        if min(waited_s, time.monotonic() - self._coming_at) >= self._deadline_s:
            # The call of a future may have ended just now, so the key gets a last look.
            if not (self._is_coming(key) or self._exists(key)):
                raise Refused(advice)
            self._coming_at = time.monotonic()
        time.sleep(_PAUSE_S)
