"""Tells the other schedulers of a deleted DAG, and of a deployment.

Cloudburst's schedulers share only the names of their DAGs. Another scheduler would keep the old DAG,
pin its old code again, and give the DAG back to this one.
"""

import logging
from typing import Any, Callable, Collection, List, Optional

import zmq

#: Begins a deletion that comes from a scheduler. One of an earlier release finds no DAG of that name.
FORWARDED = "_aft.forwarded:"
#: Two schedulers that delete at the same time wait for each other for this long.
_ANSWER_MS = 2000
_log = logging.getLogger("aft_cloudburst")


class Peers:
    """The other schedulers, as the management server has last listed them."""

    def __init__(self, server: Any, ip: str) -> None:
        self._server = server
        self._ip = ip
        self._addresses: Collection[str] = ()
        #: Gives the schedulers that the executors know. Local mode has no management server.
        self.named_by_executors: Callable[[], Collection[str]] = list

    def tell(self, request: str, response_class: Any) -> List[str]:
        """Send a request to the port for deletions of all. Lists those that have not accepted it."""
        addresses = sorted({*self._addresses, *self.named_by_executors()} - {self._ip})
        answers = {address: self._ask(address, request) for address in addresses}
        return [
            address
            for address, answer in answers.items()
            if answer is None or not response_class.FromString(answer).success
        ]

    def tell_deletion(self, name: str, response_class: Any) -> None:
        """Return when each other scheduler has dropped a DAG, or has been logged."""
        for address in sorted(set(self._addresses) - {self._ip}):
            answer = self._ask(address, FORWARDED + name)
            if answer is None or not response_class.FromString(answer).success:
                _log.warning("the scheduler %s may keep the DAG %r: delete it there, too", address, name)

    def _ask(self, address: str, request: str) -> Optional[bytes]:
        socket: Any = zmq.Context.instance().socket(zmq.REQ)
        with socket:
            # A request that stayed in the queue could delete a later DAG of that name.
            socket.linger = 0
            socket.connect(f"tcp://{address}:{self._server.DAG_DELETE_PORT}")
            socket.send_string(request)
            answer: Optional[bytes] = socket.recv() if socket.poll(_ANSWER_MS) else None
            return answer

    def noting_lists(self, get_ip_set: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap the function by which the main loop asks the management server."""

        def list_schedulers(socket: Any, exec_threads: bool = True) -> Any:
            addresses = get_ip_set(socket, exec_threads)
            if addresses and not exec_threads:
                self._addresses = addresses
            return addresses

        return list_schedulers
