"""What a scheduler knows of one executor, from its start to its exit, and of its committer."""

from typing import Callable, Mapping, Optional

from .._protocol.call_context import addressee_key
from .._protocol.control import Report

#: An executor reports more than once in a second, and so does its committer.
OVERDUE_S = 1.5
#: The connection of a process is tested when it has not reported for this long.
_UNHEARD_S = 1.0
#: An executor that has been running one function for this long delays the calls in its queue.
SLOW_S = 1.0
#: Reports are 0.7 s apart, so a function that has run for this long can be slow before the next one.
_SOON_SLOW_S = 0.3
#: An obstacle has existed for about this long when the scheduler learns of it.
OBSTACLE_AGE_S = 3.0
#: A committer is paused or stuck if its executor has reported for this long without it.
_COMMITTER_SILENT_S = 2.5
#: A connection that closes after so long a silence has timed out, and its process may still live.
_TIMED_OUT_S = 4.0


class Process:
    """Only the dispatcher's thread changes this object."""

    def __init__(self, report: Report, now: float) -> None:
        self.location = report.location
        self.incarnation = report.incarnation
        #: The entry by which a schedule names this process.
        self.addressee = addressee_key(report.location), report.incarnation
        #: The connections of the executor's and the committer's reports. `None` if there is none.
        self.socket: Optional[bytes] = None
        self.committer_socket: Optional[bytes] = None
        self.reported_at = self.committer_reported_at = now
        #: When the executor has last reported a sidecar, and since when it has none.
        self.present_at = now
        self.away_since: Optional[float] = None
        self._busy_s = self._queued_s = 0.0
        self._obstacle = ""
        #: Since when this scheduler has known of an `obstacle`.
        self.obstacle_since: Optional[float] = None
        #: Whether the executor has exited or cannot be reached, and whether it will never be back.
        self.is_dead = self.has_ended = False
        self.is_orderly = False
        #: Whether the committer was not heard to end, and so may still commit.
        self.has_timed_out = False
        #: Whether an operator is about to stop this process.
        self.is_draining = False
        #: The try or the pin that would be the cause if the executor died now, if it has named one.
        self.activity = ""
        #: The state of each deployed function.
        self.deployed: Mapping[str, str] = {}

    def note_report(self, report: Report, socket: bytes, now: float) -> None:
        """Take a report of the executor or of its committer."""
        self._busy_s = report.busy_s
        if report.is_committer:
            self.committer_socket, self.committer_reported_at = socket, now
            self._obstacle = report.obstacle
            self.has_timed_out = False
            self.has_ended = self.has_ended or report.has_exited
            self.is_orderly = report.is_orderly
        else:
            # After a partition, the executor may connect again before its committer does.
            if self.is_dead:
                self.committer_reported_at = now
            self.socket, self.reported_at = socket, now
            self._queued_s = report.queued_s
            self.deployed = report.deployed
            self._note_sidecar(report.has_sidecar, now)
        self.obstacle_since = (self.obstacle_since or now) if self.obstacle else None

    def _note_sidecar(self, has_sidecar: bool, now: float) -> None:
        if has_sidecar:
            self.present_at, self.away_since = now, None
        elif self.away_since is None:
            self.away_since = now

    def note_function_end(self) -> None:
        """Take note that the executor has ended a function since its last report."""
        self._busy_s = 0.0

    def check_connections(self, is_connected: Callable[[bytes], bool], now: float) -> None:
        """Test the connections whose reports are overdue."""
        if self.socket and now >= self.reported_at + _UNHEARD_S and not is_connected(self.socket):
            self.socket = None
        silent_s = now - self.committer_reported_at
        is_doubtful = silent_s >= _UNHEARD_S or self.is_dead
        if self.committer_socket and is_doubtful and not is_connected(self.committer_socket):
            self.committer_socket = None
            self.has_timed_out = silent_s >= _TIMED_OUT_S

    @property
    def obstacle(self) -> str:
        """Why the calls on this executor make no progress, although it has a sidecar."""
        if self.reported_at >= self.committer_reported_at + _COMMITTER_SILENT_S:
            return "its committer does not respond"
        return self._obstacle

    @property
    def is_gone(self) -> bool:
        """Whether nothing can say what has become of the executor's tries."""
        return self.is_dead and self.committer_socket is None

    @property
    def may_return(self) -> bool:
        """Whether a partition or a pause may be the reason why the executor is dead."""
        return self.has_timed_out and not self.has_ended

    def is_slow(self, now: float) -> bool:
        """Whether one function occupies the executor. Code in C can keep it from reporting."""
        return self.is_occupied() or now >= self.reported_at + OVERDUE_S

    def is_occupied(self) -> bool:
        """Whether a report says that one piece of work has taken long. That can be a pin, too."""
        return self._busy_s >= SLOW_S

    def may_be_slow(self) -> bool:
        """Whether the executor can be slow by now, although its last report does not say so."""
        return self._busy_s >= _SOON_SLOW_S

    def has_queue(self) -> bool:
        """Whether a further call would wait there for long."""
        return self._queued_s >= SLOW_S

    def witness(self, now: float) -> Optional[bytes]:
        """Give the socket that is likely to answer a roll call. Only the executor knows its queues."""
        if self.socket and not self.is_dead and now < self.reported_at + OVERDUE_S:
            return self.socket
        return self.committer_socket if now < self.committer_reported_at + OVERDUE_S else None
