"""Times the jobs of a pool with ``job_timeout``.

The sidecar knows only when it has delivered a message. A pool's job may wait in an executor long after
that, and its thread may still be busy after the time-out. The program tells the loop neither, so the
loop goes by what it can see:

- A job has begun when another thread or task reads its payload. Executors begin jobs in order. So a job
  has also begun when all earlier jobs are over, or when a later one has ended.
- A job is over when its message has ended, or when the program has dropped the `Message`.

Only a job that has begun can time out. It then keeps its room until it is over, or until a later job has
ended. A thread that has raised may leave no such sign, so a pool without room takes a message now and
then.
"""

from __future__ import annotations

import dataclasses
import math
import weakref
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from aft._flows.queue.messages import Message
from aft._transport.background import present_worker

WAIT_MAX_S = 60.0
"""The longest time beyond ``job_timeout`` for which a stalled pool keeps a job that has not begun."""

PROBE_PAUSE_MAX_S = 60.0
"""The longest pause between two messages for a pool without room, unless ``job_timeout`` is longer."""

FREE_PROBES = 10
"""After this number of such messages without an end, a pool's jobs may be failing without a sign."""


@dataclass
class _Job:
    """One delivery to the pool."""

    message: Callable[[], Message | None]
    #: Whether the job counts as begun in a pool whose jobs never show their beginnings.
    is_suspect: bool
    #: When the job has begun. Before that, when it has last moved up in the executor's queue.
    since_s: float
    has_begun: bool = False
    #: When another thread or task has first read the payload.
    read_s: float | None = None
    #: Whether a copy of the message may run in another process, so that dropping this one says nothing.
    is_pickled: bool = False
    #: Whether the delivery has ended, or is about to, although the job may still run.
    is_overdue: bool = False
    is_dropped: bool = False


class _TimedMessage(Message):
    """A `Message` that notes the signs of its job. It compares, prints and copies as a plain one."""

    __slots__ = ("_clock", "_job", "_loop_worker")
    _clock: Callable[[], float]
    _job: _Job
    _loop_worker: tuple[int, int]

    @property  # type: ignore[misc]
    def __class__(self) -> type[Message]:  # type: ignore[override]
        return Message

    def __getattribute__(self, name: str) -> Any:
        if name == "payload" and self._job.read_s is None and present_worker() != self._loop_worker:
            self._job.read_s = self._clock()
        return object.__getattribute__(self, name)

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        self._job.is_pickled = True
        return Message, tuple(vars(self)[field.name] for field in dataclasses.fields(Message))


class Jobs:
    """The jobs of one pool, in the order of their deliveries. Any thread may call the methods."""

    def __init__(self, clock: Callable[[], float], held_max: int, timeout_s: float) -> None:
        self._clock = clock
        self._held_max = held_max
        self._timeout_s = timeout_s
        # With one thread, the last job waits for all others.
        self._wait_max_s = timeout_s + min((held_max - 1) * timeout_s, WAIT_MAX_S)
        self._jobs: dict[str, _Job] = {}
        #: Whether the program's jobs show their beginnings by reading their payloads.
        self._sees_reads = False
        self._probe_at_s = -math.inf
        #: The messages that the pool has taken without room, since a job has last ended.
        self._probes = 0

    @property
    def longest_s(self) -> float:
        """The longest time for which the pool holds a message, as long as its own threads run."""
        return (self._held_max + 1) * self._wait_max_s

    def add(self, message: Message) -> Message:
        """Note a delivery. Gives the message for the program."""
        now_s, timed = self._clock(), object.__new__(_TimedMessage)
        job = _Job(weakref.ref(timed), message.deliveries > 1, now_s)
        object.__setattr__(timed, "_clock", self._clock)
        object.__setattr__(timed, "_job", job)
        object.__setattr__(timed, "_loop_worker", present_worker())
        vars(timed).update(vars(message))
        if len(self._jobs) >= self._held_max:
            self._probes += 1
            job.is_suspect |= self._probes > FREE_PROBES
            pause_s = self._timeout_s * 2 ** min(self._probes - 1, 20)
            self._probe_at_s = now_s + min(pause_s, max(self._timeout_s, PROBE_PAUSE_MAX_S))
        self._jobs[message.receipt] = job
        return timed

    def note_end(self, receipt: str) -> None:
        """Note that a job has ended its message."""
        if (ended := self._jobs.get(receipt)) is None:
            return
        self._sees_reads |= ended.read_s is not None
        self._probe_at_s = -math.inf
        self._probes = 0
        self._move_up_behind(ended)
        for earlier_receipt, earlier in self._jobs.copy().items():
            if earlier is ended:
                break
            earlier.has_begun = True
            # The pool has a thread that works. If the overdue job still has one, too, further jobs wait.
            if earlier.is_overdue:
                self._jobs.pop(earlier_receipt, None)
        self._jobs.pop(receipt, None)

    def _move_up_behind(self, over: _Job) -> None:
        now_s, is_later = self._clock(), False
        for job in self._jobs.copy().values():
            if is_later and not job.has_begun:
                job.since_s = now_s
            is_later = is_later or job is over

    def give_up(self, receipts: Iterable[str]) -> None:
        """Note that deliveries end, although their jobs are not over."""
        for receipt in receipts:
            if (job := self._jobs.get(receipt)) is not None:
                job.is_overdue = True

    def is_given_up(self, receipt: str) -> bool:
        """Whether `give_up` was called, so that the end of the delivery is not the end of the job."""
        job = self._jobs.get(receipt)
        return job is not None and job.is_overdue

    def _look(self) -> dict[str, _Job]:
        """Take in the signs of the jobs. Gives the jobs by their receipts."""
        jobs, is_first = self._jobs.copy(), True
        for job in jobs.values():
            if job.read_s is not None:
                job.since_s, job.has_begun, self._sees_reads = job.read_s, True, True
            if not (job.is_dropped or job.is_pickled) and job.message() is None:
                job.is_dropped = job.has_begun = True
                self._move_up_behind(job)
            # A message that always fails in another process must still become a dead letter.
            job.has_begun |= is_first or (job.is_suspect and not self._sees_reads)
            is_first = is_first and job.is_dropped
        return jobs

    def begun(self, held: list[str]) -> list[str]:
        """Choose the receipts of the jobs that have begun."""
        jobs = self._look()
        return [receipt for receipt in held if receipt not in jobs or jobs[receipt].has_begun]

    def _ends_s(self, job: _Job) -> float:
        return job.since_s + (self._timeout_s if job.has_begun else self._wait_max_s)

    def late(self, held: list[str]) -> tuple[list[str], list[str]]:
        """Choose the jobs that have timed out, and those that have waited too long for a thread."""
        now_s, jobs = self._clock(), self._look()
        late = [receipt for receipt in held if receipt in jobs and self._ends_s(jobs[receipt]) <= now_s]
        timed_out = [receipt for receipt in late if jobs[receipt].has_begun]
        return timed_out, [receipt for receipt in late if not jobs[receipt].has_begun]

    def room(self) -> int:
        """Give the number of messages that the pool may hold now."""
        for receipt, job in self._look().items():
            if job.is_dropped and job.is_overdue:
                self._jobs.pop(receipt, None)
        overdue = sum(job.is_overdue for job in self._jobs.copy().values())
        is_probing = overdue < len(self._jobs) or self._probe_at_s <= self._clock()
        return max(self._held_max - overdue, int(is_probing))

    def next_look_s(self) -> float:
        """Give the time until `late` or `room` may change by themselves."""
        now_s = self._clock()
        times_s = [*map(self._ends_s, self._look().values()), self._probe_at_s]
        # A job that begins now times out no sooner than this.
        return min([self._timeout_s, *(max(at_s - now_s, 0.001) for at_s in times_s if at_s > now_s)])
