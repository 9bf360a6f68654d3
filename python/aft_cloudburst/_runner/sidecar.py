"""The connections of one process to its sidecar. Each one is a sender with a number of its own."""

from typing import Any, List

from . import forks, reply_sockets
from .messages import ExecutorReply, ExecutorRequest
from .options import Options, random_number
from .transport import CallTransport, ConnectionLost, Exchange, Transport


class Connection:
    """Only one thread at a time may use it."""

    def __init__(self, transport: Transport, executor: int, sender: int) -> None:
        self.transport = transport
        #: A request that only names its sender. Parsing is the cheapest way to copy it.
        self._names = ExecutorRequest(sender=sender, executor=executor).SerializeToString()
        self._accesses = 0

    def new_request(self) -> Any:
        """Make an ``ExecutorRequest`` that only names its sender."""
        return ExecutorRequest.FromString(self._names)

    def new_access(self, task: int) -> Any:
        """Make a request with the next ``Access``."""
        request = ExecutorRequest.FromString(self._names)
        self._accesses += 1
        access = request.access
        access.task = task
        access.number = self._accesses
        return request

    def inquire(self, departs: bool) -> Any:
        """Give the ``ExecutorState``. Waits for as long as there is no sidecar."""
        request = self.new_request()
        request.inquiry.departs = departs
        while True:
            try:
                reply = self.transport.complete(Exchange(request.SerializeToString()))
            except ConnectionLost:
                continue
            return ExecutorReply.FromString(reply).state


class Sidecar:
    """Opens connections, and keeps them from forked children."""

    def __init__(self, options: Options, process_number: int) -> None:
        self._options = options
        self._reply_prefix = reply_sockets.prefix_of_process(options, process_number)
        self._transports: List[Transport] = []
        forks.at_fork(in_child=self._leave_to_parent)

    def connect(self, is_main: bool = False) -> Connection:
        """Open a connection, which lasts as long as the process.

        The main one is that on which the main process asks for tasks. Its number names the executor.
        """
        transport = self._new_transport(is_quiet=not is_main)
        self._transports.append(transport)
        executor = self._options.executor
        return Connection(transport, executor, sender=executor if is_main else random_number())

    def _new_transport(self, is_quiet: bool) -> Transport:
        if self._options.transport == "call":
            return CallTransport(self._options.ipc_dir, is_quiet)
        from .zeromq import ZeromqTransport

        reply_path = reply_sockets.new_path(self._reply_prefix)
        return ZeromqTransport(self._options.ipc_dir, reply_path, is_quiet)

    def _leave_to_parent(self) -> None:
        for transport in self._transports:
            transport.leave_to_parent()
