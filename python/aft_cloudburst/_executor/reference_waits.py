"""Calls whose references have no value yet. They wait beside the executor, which runs other calls.

The call that makes the value may stand behind the waiting one in the executor's queue. A wait ends
at the deadline, unless its keys keep arriving, or one is the future of a call that is queued or running.
"""

import itertools
import logging
import threading
import time
from typing import List, Optional, Sequence

from .._protocol.backoff import POLL_S
from .._protocol.errors import Refused, TemporaryError
from .._protocol.pushers import Pushers
from .._sidecar.requests import Sidecar, has_value
from .polling import EAGER_S
from .scheduler_link import Link

#: One look covers this many of the oldest calls, of the youngest ones, and of the others in turn.
_CALLS_AT_ONCE = 16
#: The time between two searches for waits that have reached their end.
_EXPIRY_S = 0.1
_log = logging.getLogger("aft_cloudburst")


class Wait:
    """One call that waits."""

    def __init__(self, keys: Sequence[str], endpoint: str, messages: Sequence[bytes]) -> None:
        #: The keys that are still missing.
        self.keys = list(keys)
        #: The executor's own port, and the messages that make its main loop take the call again.
        self.endpoint = endpoint
        self.messages = messages
        self.since = time.monotonic()
        self.until = self.since
        #: Until when this wait and all later ones go on, because the one before it has got its keys.
        self.chain_until = self.since
        self.is_expired = False
        #: Whether the scheduler has taken the call away.
        self.is_cancelled = False
        #: Whether the wait goes on only because a scheduler has not said which calls it has.
        self.is_in_doubt = False


class Waiting:
    """A thread that looks for the missing keys, outside of the calls' transactions."""

    def __init__(self, sidecar: Sidecar, link: Link, deadline_s: float) -> None:
        self._link = link
        self._sidecar = sidecar
        self._deadline_s = deadline_s
        #: Oldest first. Other threads only append.
        self._waits: List[Wait] = []
        self._has_news = threading.Event()
        #: The position of the next calls whose turn it is.
        self._turn = 0
        self._expire_at = 0.0
        self._pushers = Pushers()
        threading.Thread(target=self._run, name="aft waiting", daemon=True).start()

    def add(self, wait: Wait, before: Optional[Wait]) -> None:
        """Let a call wait. ``before`` is its last wait. Raises ``Refused`` if its time is over."""
        if before is not None and before.is_expired:
            raise Refused(f"the reference {wait.keys[0]!r} has no value after {self._deadline_s:g} s")
        wait.until = wait.since + self._deadline_s if before is None else before.until
        self._waits.append(wait)
        self._has_news.set()

    def _run(self) -> None:
        while True:
            self._has_news.clear()
            try:
                self._expire()
                if self._waits and self._look():
                    continue
            except Exception:
                _log.exception("cannot look for the references of the waiting calls")
            self._has_news.wait(POLL_S if self._waits else None)

    def _expire(self) -> None:
        now = time.monotonic()
        if now < self._expire_at:
            return
        self._expire_at = now + _EXPIRY_S
        for wait in [wait for wait in self._waits if wait.is_cancelled]:
            self._waits.remove(wait)
        unchained = itertools.takewhile(lambda wait: wait.chain_until <= now, self._waits)
        overdue = [wait for wait in unchained if wait.until <= now]
        if not overdue:
            return
        keys = list({key for wait in overdue for key in wait.keys})
        coming = self._link.coming_futures(keys, is_polling=False)
        for wait in overdue:
            is_coming = not coming.isdisjoint(wait.keys)
            # A scheduler that is slow once must not end the waits for its calls.
            wait.is_in_doubt = self._link.has_silent_scheduler and not (is_coming or wait.is_in_doubt)
            if is_coming or wait.is_in_doubt or self._has_advanced(wait):
                wait.until = now + self._deadline_s
            else:
                wait.is_expired = True
                self._resume(wait)

    def _has_advanced(self, wait: Wait) -> bool:
        """Drop the keys that have arrived unseen, since a look is only for the last one."""
        missing: List[str] = []
        try:
            for start in range(0, len(wait.keys), _CALLS_AT_ONCE):
                keys = wait.keys[start : start + _CALLS_AT_ONCE]
                missing += [key for key, one in zip(keys, self._sidecar.get(keys)) if not has_value(one)]
        except (TemporaryError, Refused):
            return False
        # Without a missing key, the call goes on at once.
        has_advanced = 0 < len(missing) < len(wait.keys)
        wait.keys = missing or wait.keys
        return has_advanced

    def _look(self) -> bool:
        """Look for one key of some calls. Returns whether a key has appeared."""
        self._turn = self._turn + _CALLS_AT_ONCE if self._turn + _CALLS_AT_ONCE < len(self._waits) else 0
        others = self._waits[self._turn : self._turn + _CALLS_AT_ONCE] if self._turn else []
        waits = list(
            dict.fromkeys(self._waits[:_CALLS_AT_ONCE] + others + self._waits[-_CALLS_AT_ONCE:])
        )
        keys = list({wait.keys[-1] for wait in waits})
        is_eager = time.monotonic() < max(wait.since for wait in waits) + EAGER_S
        try:
            entries = self._sidecar.get(keys, is_fresh=is_eager)
        except (TemporaryError, Refused):
            # Each call meets the failure in its own read, and then runs elsewhere or fails.
            for wait in waits:
                self._resume(wait)
            return False
        found = {key for key, entry in zip(keys, entries) if has_value(entry)}
        for wait in waits:
            if wait.keys[-1] in found:
                wait.keys = [key for key in wait.keys if key not in found]
                wait.until = time.monotonic() + self._deadline_s
            if not wait.keys:
                self._extend_later(wait)
                self._resume(wait)
        return bool(found)

    def _extend_later(self, wait: Wait) -> None:
        """Give the later calls more time. They may be a chain that needs a key which this call puts."""
        following = self._waits.index(wait) + 1
        if following < len(self._waits):
            self._waits[following].chain_until = time.monotonic() + self._deadline_s

    def _resume(self, wait: Wait) -> None:
        self._waits.remove(wait)
        for message in wait.messages:
            self._pushers.get(wait.endpoint).send(message)
