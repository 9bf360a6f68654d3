"""Tells the schedulers what an executor is doing, and answers their roll calls.

The executor and its committer each have a witness. Only that of the executor knows the queues.
"""

import time
from typing import Any, List, Sequence

from .._protocol import control
from .._protocol.backoff import poll
from .._protocol.roll_call import Order, RollCall, Sighting
from .inbox import Name
from .ledger import Ledger

#: The other process may be paused while it has the lock of the ledger.
_LOCK_S = 0.5


class Queues:
    """What waits in an executor. This class itself stands for a process that cannot see that."""

    def __contains__(self, name: Name) -> bool:
        return False

    @property
    def looked_at(self) -> float:
        """When the executor has last looked at all its messages."""
        return float("-inf")

    @property
    def waited_s(self) -> float:
        """For how long the oldest message has waited."""
        return 0.0

    def reconnect(self, locations: Sequence[str]) -> None:
        """Make new connections to these executors."""


class Witness:
    """Belongs to one thread, and has a connection to each scheduler."""

    def __init__(self, ledger: Ledger, location: str, schedulers: Sequence[str], queues: Queues) -> None:
        self._ledger = ledger
        self._queues = queues
        self._blank = control.Report(
            location, True, False, schedulers, control.RELEASE, ledger.incarnation
        )
        self.sockets = [control.connect(control.shared_context(), ip) for ip in schedulers]

    def scheduler_at(self, socket: Any) -> str:
        """Give the address of the scheduler behind one of the `sockets`."""
        return self._blank.schedulers[self.sockets.index(socket)]

    def report(self, **fields: Any) -> None:
        """Send a report with these further fields to each scheduler."""
        report = self._blank._replace(
            busy_s=round(self._ledger.busy_s, 3), queued_s=round(self._queues.waited_s, 3), **fields
        )
        for socket in self.sockets:
            control.send(socket, control.REPORT, control.pack(report))

    def tell_references(self, keys: Sequence[str]) -> None:
        """Send the keys of the executor's latest references to each scheduler."""
        for socket in self.sockets:
            control.send(socket, control.REFERENCES, self._blank.location.encode(), control.pack(keys))

    def answer(self, socket: Any, name: bytes, question: bytes) -> None:
        """Answer a roll call. Without an answer, the scheduler asks again."""
        roll_call = RollCall(*control.unpack(question))
        orders = [Order(*order) for order in roll_call.orders]
        self._queues.reconnect(roll_call.unreached)
        sightings = poll(lambda: testify(self._ledger, self._queues, orders, time.monotonic()), _LOCK_S)
        if sightings:
            control.send(socket, control.SIGHTINGS, name, control.pack(sightings))


def testify(ledger: Ledger, queues: Queues, orders: Sequence[Order], now: float) -> List[Sighting]:
    """Carry out orders, and say where their functions are. Says nothing while the ledger is locked."""
    # A function leaves the queue before it begins, so the queue must be read first.
    looked_s_ago = now - queues.looked_at
    are_queued = [(order.try_name, order.function) in queues for order in orders]
    try:
        sightings = ledger.carry_out(orders)
    except BlockingIOError:
        return []
    return [
        sighting._replace(is_queued=is_queued, looked_s_ago=looked_s_ago)
        for sighting, is_queued in zip(sightings, are_queued)
    ]
