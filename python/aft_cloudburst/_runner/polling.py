"""Finds a function that waits for a key or a message, and slows its questions down."""

import time
from typing import Dict, Iterable, List, Optional, Tuple

#: A function polls if it has missed one thing this often.
_MISSES_MIN = 20
_SUBJECTS_MAX = 4096
#: The time between two questions grows with the wait, within these bounds.
_GAP_S_MIN, _GAP_S_MAX = 0.001, 0.01
_GAP_SHARE = 0.005


class Polling:
    """What one task has asked for in vain. Threads share this estimate without a lock."""

    __slots__ = ("misses",)

    def __init__(self) -> None:
        #: For each subject, the number of misses, and the times of the first one and the last one.
        self.misses: Dict[str, Tuple[int, float, float]] = {}

    def forget(self, subjects: Iterable[str]) -> None:
        """Take note that the function has got what it has asked for."""
        for subject in subjects:
            self.misses.pop(subject, None)

    def note_misses(self, subjects: List[str]) -> Optional[Tuple[str, float]]:
        """If the function polls, pause, and give the subject of its longest wait, with the seconds."""
        if len(self.misses) > _SUBJECTS_MAX + len(subjects):
            self.misses.clear()
        now = time.monotonic()
        polled = []
        for subject in subjects:
            count, since, last = self.misses.get(subject, (0, now, now))
            self.misses[subject] = count + 1, since, now
            if count >= _MISSES_MIN:
                polled.append((since, last, subject))
        if not polled:
            return None
        since, last, subject = min(polled)
        gap_s = min(max(_GAP_SHARE * (now - since), _GAP_S_MIN), _GAP_S_MAX)
        # A function that does other work between its questions needs no pause.
        if now - last < 2 * gap_s:
            time.sleep(gap_s)
            self.misses[subject] = _MISSES_MIN, since, time.monotonic()
        return subject, now - since
