"""The committer's reports, which neither a busy executor nor its exit can hold up."""

import logging
import threading
import time
from typing import Any, Sequence, Set

import zmq

from .._protocol import control, wire
from .._protocol.errors import Refused, TemporaryError
from .._sidecar.requests import Sidecar
from .ledger import Ledger
from .witness import Queues, Witness

#: The time between two reports or two looks at the sidecar, and how soon a change is reported.
_REPORT_S, _TICK_S = 0.5, 0.05
#: A sidecar names its limits without any work, so one that takes longer is paused or stuck.
_STUCK_S = 2.0
#: After its executor's exit, the committer waits this long for the schedulers' last questions.
_FAREWELL_S = 2.0
_log = logging.getLogger("aft_cloudburst")


class SidecarProbe:
    """A thread that finds out whether the sidecar can serve calls."""

    def __init__(self, sidecar: Sidecar) -> None:
        self._sidecar = sidecar
        self._unready = ""
        #: When the open request was sent.
        self._asked_at = float("inf")
        threading.Thread(target=self._run, name="aft probe", daemon=True).start()

    @property
    def obstacle(self) -> str:
        """Why the sidecar cannot serve calls. Empty if it can, or if the executor will report that."""
        if time.monotonic() >= self._asked_at + _STUCK_S:
            return "its sidecar does not respond"
        return self._unready

    def _run(self) -> None:
        while True:
            self._asked_at = time.monotonic()
            try:
                self._unready = self._sidecar.ask(wire.TransactRequest(wants_limits=True)).limits.unready
            except (TemporaryError, Refused):
                self._unready = self.obstacle and "its sidecar does not respond"
            self._asked_at = float("inf")
            time.sleep(_REPORT_S)


class CommitterReports:
    """A thread of the committer."""

    def __init__(
        self, ledger: Ledger, location: str, schedulers: Sequence[str], probe: SidecarProbe
    ) -> None:
        self._ledger = ledger
        self._probe = probe
        self._witness = Witness(ledger, location, schedulers, Queues())
        self._has_exited = False
        self._until = float("inf")
        #: The connections to the schedulers that have no further question about the exited executor.
        self._dismissed: Set[Any] = set()
        self._obstacle = ""
        self._report_at = 0.0
        self._thread = threading.Thread(target=self._run, name="aft reports", daemon=True)
        self._thread.start()

    def note_exit(self) -> None:
        """Take note that the executor begins no further function."""
        self._has_exited = True

    def finish(self) -> None:
        """Return when the schedulers know what has become of their tries, or do not answer."""
        self._until = time.monotonic() + _FAREWELL_S * self._ledger.is_serving
        self._thread.join()

    def _run(self) -> None:
        poller = zmq.Poller()
        for socket in self._witness.sockets:
            poller.register(socket, zmq.POLLIN)
        while len(self._dismissed) < len(self._witness.sockets) and time.monotonic() < self._until:
            try:
                self._report()
                for socket, _ in poller.poll(round(1000 * _TICK_S)):
                    kind, *frames = socket.recv_multipart()
                    if kind == control.ROLL_CALL:
                        self._witness.answer(socket, *frames)
                    elif kind == control.DISMISSED:
                        self._dismissed.add(socket)
            except Exception:
                _log.exception("the committer cannot report to the schedulers")

    def _report(self) -> None:
        obstacle = self._probe.obstacle
        if obstacle:
            self._ledger.note_unready()
        has_changed = bool(obstacle) != bool(self._obstacle)
        if has_changed and obstacle:
            _log.warning("this executor takes no calls while another one can, because %s", obstacle)
        self._obstacle = obstacle
        now = time.monotonic()
        is_due = now >= self._report_at + (_TICK_S if self._has_exited else _REPORT_S)
        # A second executor with the same address never gets its ports, and must not report.
        if (is_due or has_changed) and self._ledger.is_serving:
            self._report_at = now
            self._witness.report(
                is_committer=True,
                obstacle=obstacle,
                has_exited=self._has_exited,
                is_orderly=self._ledger.is_leaving,
            )
