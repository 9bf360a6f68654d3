"""Keeps a restarted client from getting the responses that its predecessor has waited for.

Both have the same reply address, and Anna's client numbers its requests from 0 at each start. So the
new process would take such a response for that of its own request.
"""

from typing import Dict, Optional

#: The numbers begin again after 9,999. So a number that falls by this much has only wrapped around.
_WRAPPED = 5000


class ClientProcess:
    """One process at a reply address, for as long as it has open requests."""

    def __init__(self) -> None:
        self.open_requests = 0
        self.last_number: Optional[int] = None
        self.is_replaced = False


class Restarts:
    """Only the event loop uses this object."""

    def __init__(self) -> None:
        self._processes: Dict[str, ClientProcess] = {}

    def begin(self, address: str, request_id: str) -> ClientProcess:
        """Take note of a request, and give its sender. `end` must follow."""
        process = self._processes.setdefault(address, ClientProcess())
        number, last = _number_of(request_id), process.last_number
        if number is not None and last is not None and 0 <= last - number < _WRAPPED:
            process.is_replaced = True
            process = self._processes[address] = ClientProcess()
        process.last_number = number
        process.open_requests += 1
        return process

    def end(self, address: str, process: ClientProcess) -> None:
        """Take note that a request needs no further work."""
        process.open_requests -= 1
        if not (process.open_requests or process.is_replaced):
            del self._processes[address]


def _number_of(request_id: str) -> Optional[int]:
    """Read the id of Anna's own client, ``ip:number``. A client with the adapter draws its ids."""
    ip, _, number = request_id.rpartition(":")
    return int(number) if ip and len(number) <= 4 and number.isdecimal() else None
