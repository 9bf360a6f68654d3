"""A call as its scheduler keeps it, from its arrival to its answer."""

from typing import Callable, Collection, Sequence

from ..._protocol.call_context import CallContext

#: Gives the time in seconds. Tests bring their own.
Clock = Callable[[], float]


class Call:
    """A subclass knows Cloudburst's request. Only the main loop may call the methods."""

    # A backlog has very many calls, so these stay on the class until a call needs them.
    #: The address that waits for a direct response.
    response_address = ""
    has_continuation = False
    #: The order of arrival.
    number = 0
    #: Whether the call counts among those that wait in the scheduler.
    is_waiting = False
    #: While a try is placed: its name, its executors, and since when.
    try_name = ""
    executors: Collection[str] = ()
    placed_at = 0.0

    def __init__(
        self, call_id: str, group: str, context: CallContext, output_key: str, size: int
    ) -> None:
        self.call_id = call_id
        #: The calls of one DAG or of one single function share a window.
        self.group = group
        #: How the next try runs, or how the running one was planned.
        self.context = context
        #: The key of the future, unless the call has a `response_address`.
        self.output_key = output_key
        #: The bytes of the request.
        self.size = size

    def replicas(self) -> Sequence[Collection[str]]:
        """List the executors that could run each function."""
        raise NotImplementedError

    def awaited_executors(self) -> Collection[str]:
        """Name the busy executors of which the call needs one. Any thread may call this method."""
        return ()

    def must_wait_for_executor(self) -> bool:
        """Whether each executor that could take the call is busy, and takes one call at a time."""
        return False
