"""Finds a function that waits for a key in vain.

In Cloudburst alone, running functions find each other through puts. In transactions, each would wait
for the other's commit.
"""

import logging
import time
from typing import Dict, Sequence, Tuple

from ._errors import Refused

#: A function polls if it has missed a key this often.
_MISSES_MIN = 20
_LOGGED_AFTER_S = 2.0
#: The pause after each further miss.
_PAUSE_S = 0.001
_KEYS_MAX = 4096
_log = logging.getLogger("aft_cloudburst")


class Polling:
    """The keys that one run of a function has missed."""

    def __init__(self, function: str, deadline_s: float) -> None:
        self._function = function
        self._deadline_s = deadline_s
        #: For each key, the number of misses and the time of the first one.
        self._misses: Dict[str, Tuple[int, float]] = {}
        self._is_logged = False

    def note(self, missing: Sequence[str]) -> None:
        """Take note of the missing keys of a get. Raises ``Refused`` after too long a time."""
        if not missing:
            return
        now = time.monotonic()
        if len(self._misses) > _KEYS_MAX + len(missing):
            self._misses.clear()
        for key in missing:
            count, since = self._misses.get(key, (0, now))
            self._misses[key] = count + 1, since
        key = max(missing, key=lambda key: self._misses.get(key, (0, now))[0])
        count, since = self._misses.get(key, (0, now))
        if count >= _MISSES_MIN:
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
        if waited_s >= self._deadline_s:
            raise Refused(advice)
        time.sleep(_PAUSE_S)
