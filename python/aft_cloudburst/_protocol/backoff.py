"""Pauses between tries, and the time that one request may take."""

import random
import time
from typing import Callable, TypeVar

from .errors import TemporaryError

T = TypeVar("T")

_FIRST_PAUSE_S = 0.02
_PAUSE_MAX_S = 3.0
_DOUBLINGS_MAX = 8
#: The pause between two looks for something that is missing.
POLL_S = 0.005
#: The sidecar answers within 4 s, and a commit within 10 s. A replay may take 4 s more.
ANSWER_S, OUTCOME_S = 9.0, 15.0
# Functions may seed the module's generator. All executors would then pause alike.
_random = random.SystemRandom()


def pause_s(failures: int, last_try_s: float = 0.0) -> float:
    """Give a random pause whose ceiling doubles with each failure.

    Two calls with one id from two schedulers fence each other's attempts. One call succeeds only if the
    other call waits for as long as a try takes. So from the second failure on, a pause can be twice as
    long as the last try.
    """
    ceiling_s = min(_FIRST_PAUSE_S * (1 << min(failures, _DOUBLINGS_MAX)), _PAUSE_MAX_S)
    yielding_s = _random.uniform(0, 2 * last_try_s) if failures > 1 else 0.0
    return max(_random.uniform(ceiling_s / 2, ceiling_s), yielding_s)


def retry(action: Callable[[], T], deadline_s: float) -> T:
    """Repeat an action after ``TemporaryError``, for at most ``deadline_s`` after the first failure."""
    failures, until = 0, 0.0
    while True:
        began = time.monotonic()
        try:
            return action()
        except TemporaryError:
            now = time.monotonic()
            until = until if failures else now + deadline_s
            failures += 1
            if now >= until:
                raise
        time.sleep(min(pause_s(failures, now - began), until - now))


def poll(look: Callable[[], T], within_s: float) -> T:
    """Return the first true result of ``look``, or the last result when the time is over."""
    until = time.monotonic() + within_s
    while True:
        found = look()
        if found or time.monotonic() >= until:
            return found
        time.sleep(POLL_S)
