"""Commits single values for a scheduler, which needs no sidecar: an executor does the work.

An executor may have ended or stalled since its last report. So the executors get an offer in turn, and
only the first one that answers gets the value. A stalled one could write it again much later.
"""

import itertools
import logging
import threading
import time
import uuid
from collections import OrderedDict
from typing import Any, Callable, Optional

from .._protocol import control
from .._protocol.backoff import OUTCOME_S
from .._protocol.errors import Refused
from .membership import Membership

#: How long a value waits for a sidecar if the scheduler's main loop waits, too.
_AWAITED_S = 10.0
_PAUSE_S = 0.1
#: Of the answers of calls, only this many are on their way at a time.
_ANSWERS_AT_ONCE = 64
_log = logging.getLogger("aft_cloudburst")


class Job:
    """A value on its way."""

    def __init__(self, key: str, value: bytes, within_s: float, kind: bytes) -> None:
        self.key, self.value = key, value
        self.kind = kind
        #: When the value is offered next, and when it is given up.
        self.due, self.until = 0.0, time.monotonic() + within_s
        self.offers = 0
        #: The socket of the executor that works on the value, and until when its answer can come.
        self.taker: Optional[bytes] = None
        self.taken_until = 0.0
        #: Why the value is not stored so far.
        self.why = "no executor with a sidecar answers"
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

    def __init__(self, socket: Any, membership: Membership) -> None:
        self._socket = socket
        self._membership = membership
        #: The values of ``put_object`` come first.
        self._jobs: "OrderedDict[bytes, Job]" = OrderedDict()

    def has_jobs(self) -> bool:
        """Whether `send_due` has something to do later."""
        return bool(self._jobs)

    def add(self, key: str, value: bytes, is_awaited: bool, kind: bytes = control.PUT) -> Job:
        """Add a value. One that nobody waits for is a call's only answer, so it is never given up."""
        name = uuid.uuid4().bytes
        job = self._jobs[name] = Job(key, value, _AWAITED_S if is_awaited else float("inf"), kind)
        self._jobs.move_to_end(name, last=not is_awaited)
        return job

    def send_due(self) -> None:
        """Offer the values that no executor works on."""
        now = time.monotonic()
        first = itertools.islice(self._jobs.items(), _ANSWERS_AT_ONCE)
        for name, job in [(name, job) for name, job in first if job.due <= now]:
            job.due = now + _PAUSE_S
            if now >= job.until:
                self._end(name)
            elif not self._is_at_work(job, now):
                job.taker = None
                self._offer(name, job)

    def taken(self, name: bytes, sender: bytes, session_of: Callable[[str], bytes]) -> None:
        """Send a value and the session tokens to the first executor that has answered an offer."""
        job = self._jobs.get(name)
        if job is None or job.taker is not None:
            return
        session = session_of(job.key)
        if control.send(self._socket, sender, job.kind, name, job.key.encode(), job.value, session):
            job.taker = sender
            job.taken_until = time.monotonic() + OUTCOME_S
            job.why = "the executor has not answered; the value may have been written"

    def _is_at_work(self, job: Job, now: float) -> bool:
        if job.taker is None or now >= job.taken_until:
            return False
        return control.is_connected(self._socket, job.taker)

    def _offer(self, name: bytes, job: Job) -> None:
        present = self._membership.present()
        turn = job.offers % max(len(present), 1)
        job.offers += 1
        for location in present[turn:] + present[:turn]:
            sender = self._membership.socket_of(location)
            if sender is not None and control.send(self._socket, sender, control.OFFER, name):
                return

    def answered(self, kind: bytes, name: bytes, text: bytes) -> None:
        """Handle the answer of an executor."""
        job = self._jobs.get(name)
        if job is None:
            return
        if kind == control.STORED:
            job.timestamp = int(text)
        job.taker = None
        job.due, job.why = time.monotonic() + _PAUSE_S, text.decode()
        if kind != control.NOT_STORED:
            self._end(name)
        elif job.until == float("inf"):
            # The store may refuse only this key, which must not hold up the other answers.
            self._jobs.move_to_end(name)

    def _end(self, name: bytes) -> None:
        job = self._jobs.pop(name)
        if job.timestamp is None:
            _log.error("cannot write %r: %s", job.key, job.why)
        job.is_over.set()
