"""Commits single values for a scheduler, which needs no sidecar: an executor does the work."""

import logging
import threading
import time
import uuid
from typing import Any, Dict, Optional

from . import _link as link
from ._errors import Refused
from ._presence import Presence
from ._sidecar import OUTCOME_S

#: How long a value waits for a sidecar: if the scheduler's main loop waits, too, and if it does not.
_AWAITED_S, _UNAWAITED_S = 10.0, 60.0
_PAUSE_S = 0.1
_JOBS_MAX = 10_000
_log = logging.getLogger("aft_cloudburst")


class Job:
    """A value on its way."""

    def __init__(self, key: str, value: bytes, within_s: float) -> None:
        self.key, self.value = key, value
        #: When the value is sent next, and when it is given up.
        self.due, self.until = 0.0, time.monotonic() + within_s
        #: Why the value is not stored so far.
        self.why = "no executor has a sidecar"
        self.timestamp: Optional[int] = None
        self.is_over = threading.Event()

    def wait(self) -> int:
        """Return the timestamp of the commit. Raises ``Refused`` if there is none."""
        self.is_over.wait()
        if self.timestamp is None:
            raise Refused(self.why)
        return self.timestamp


class Relay:
    """The values that are on their way."""

    def __init__(self, socket: Any, presence: Presence) -> None:
        self._socket, self._presence = socket, presence
        self._jobs: Dict[bytes, Job] = {}

    def has_jobs(self) -> bool:
        """Whether `send_due` has something to do later."""
        return bool(self._jobs)

    def add(self, key: str, value: bytes, is_awaited: bool) -> Job:
        """Add a value."""
        name, job = uuid.uuid4().bytes, Job(key, value, _AWAITED_S if is_awaited else _UNAWAITED_S)
        self._jobs[name] = job
        if len(self._jobs) > _JOBS_MAX:
            self._end(name)
        return job

    def send_due(self) -> None:
        """Send the values that no executor works on."""
        now = time.monotonic()
        due = [(name, job) for name, job in self._jobs.items() if job.due <= now]
        present = self._presence.present() if due else []
        for name, job in due:
            if now >= job.until:
                self._end(name)
            elif present:
                link.send(self._socket, present[0][1], link.PUT, name, job.key.encode(), job.value)
                job.due, job.why = (
                    now + OUTCOME_S,
                    "the executor has not answered; the value may have been written",
                )
            else:
                job.due = now + _PAUSE_S

    def answered(self, kind: bytes, name: bytes, text: str) -> None:
        """Handle the answer of an executor."""
        job = self._jobs.get(name)
        if job is None:
            return
        if kind == link.STORED:
            job.timestamp = int(text)
        job.due, job.why = time.monotonic() + _PAUSE_S, text
        if kind != link.NOT_STORED:
            self._end(name)

    def _end(self, name: bytes) -> None:
        job = self._jobs.pop(name)
        if job.timestamp is None:
            _log.error("cannot write %r: %s", job.key, job.why)
        job.is_over.set()
