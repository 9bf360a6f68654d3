"""Calls whose references have no value yet. They wait beside the executor, which runs other calls.

The call that makes the value may stand behind the waiting one in the executor's queue.
"""

import logging
import threading
import time
from typing import Any, Dict, List, Optional, Sequence

import zmq

from .._protocol.backoff import POLL_S
from .._protocol.errors import Refused, TemporaryError
from .._sidecar.requests import Sidecar, has_value
from .polling import EAGER_S

#: One look covers this many of the oldest calls, and as many of the others in turn.
_CALLS_AT_ONCE = 16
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
        self.is_expired = False


class Waiting:
    """A thread that looks for the missing keys, outside of the calls' transactions."""

    def __init__(self, sidecar: Sidecar, deadline_s: float) -> None:
        self._sidecar = sidecar
        self._deadline_s = deadline_s
        #: Oldest first. Other threads only append.
        self._waits: List[Wait] = []
        self._has_news = threading.Event()
        #: The position of the next calls whose turn it is.
        self._turn = 0
        self._pushers: Dict[str, Any] = {}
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
        while self._waits and self._waits[0].until <= time.monotonic():
            self._waits[0].is_expired = True
            self._resume(self._waits[0])

    def _look(self) -> bool:
        """Look for one key of some calls. Returns whether a key has appeared."""
        self._turn = self._turn + _CALLS_AT_ONCE if self._turn + _CALLS_AT_ONCE < len(self._waits) else 0
        others = self._waits[self._turn : self._turn + _CALLS_AT_ONCE] if self._turn else []
        waits = self._waits[:_CALLS_AT_ONCE] + others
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
            wait.keys = [key for key in wait.keys if key not in found]
            if not wait.keys:
                self._extend_next(wait)
                self._resume(wait)
        return bool(found)

    def _extend_next(self, wait: Wait) -> None:
        """Give the later calls more time. They may be a chain that needs this call's future."""
        following = self._waits.index(wait) + 1
        if following < len(self._waits):
            self._waits[following].until = time.monotonic() + self._deadline_s

    def _resume(self, wait: Wait) -> None:
        self._waits.remove(wait)
        if wait.endpoint not in self._pushers:
            context: Any = zmq.Context.instance()
            pusher = self._pushers[wait.endpoint] = context.socket(zmq.PUSH)
            pusher.linger = pusher.sndhwm = 0
            pusher.connect(wait.endpoint)
        for message in wait.messages:
            self._pushers[wait.endpoint].send(message)
