"""The tables that Cloudburst's main loops keep in local variables, and hand to no hook.

A Cloudburst without one of these tables runs, too, and only misses what the adapter would do with it.
"""

from typing import Any, Callable, Dict, Mapping, Sequence

from . import patches


class ExecutorTables:
    """The schedules and triggers that wait in an executor. Only its main loop may make this object."""

    def __init__(self) -> None:
        variables = patches.variables_of_main_loop(patches.EXECUTOR)
        #: For each function, its schedules by their ids.
        self._schedules: Dict[str, Dict[str, Any]] = variables.get("queue", {})
        self._pinned: Mapping[str, Any] = variables.get("function_cache", {})
        #: Both are by the id of the schedule and the function.
        self._triggers: Dict[Any, Any] = variables.get("received_triggers", {})
        self._received_at: Dict[Any, float] = variables.get("receive_times", {})

    def remove(self, is_obsolete: Callable[[str, str, Any], bool]) -> None:
        """Remove what will never run. An executor departs only when no schedule is left."""
        for function, schedules in list(self._schedules.items()):
            for name in [name for name, one in schedules.items() if is_obsolete(name, function, one)]:
                del schedules[name]
                self._triggers.pop((name, function), None)
            # The loop would end at the attempt to unload a function that it does not have.
            if not schedules and function not in self._pinned:
                del self._schedules[function]
        for key in [key for key in self._triggers if not self._is_queued(*key)]:
            if is_obsolete(key[0], key[1], None):
                del self._triggers[key]
        # The loop itself keeps this entry of each call for as long as it runs.
        for key in [key for key in self._received_at if key not in self._triggers]:
            if not self._is_queued(*key):
                del self._received_at[key]

    def has_schedules(self, function: str) -> bool:
        """Whether a call waits for a function."""
        return bool(self._schedules.get(function))

    def forget_function(self, function: str) -> None:
        """After a release: keep the loop from unloading the function once more, which would end it."""
        if not self._schedules.get(function):
            self._schedules.pop(function, None)

    def _is_queued(self, name: str, function: str) -> bool:
        return name in self._schedules.get(function, ())


class PinTables:
    """The tables in which an executor has its functions. The loop passes them to its ``pin``."""

    def __init__(self, arguments: Sequence[Any]) -> None:
        """Take that function's arguments after its sockets. Only a load or a release needs all."""
        self._arguments = arguments
        self.pinned: Dict[str, Any] = arguments[2]

    @property
    def library(self) -> Any:
        """What the constructor of a class gets."""
        return self._arguments[5]

    def add(self, name: str, function: Any) -> None:
        """Do what a pin does after it has loaded the function."""
        _kvs, status, _pinned, runtimes, counts, *_ = self._arguments
        self.pinned[name] = function
        runtimes[name] = []
        counts[name] = 0
        if name not in status.functions:
            status.functions.append(name)

    def remove(self, name: str) -> None:
        """Undo `add`. Cloudburst's unpin would end the process instead."""
        _kvs, status, _pinned, runtimes, counts, *_ = self._arguments
        for table in (self.pinned, runtimes, counts):
            table.pop(name, None)
        # An executor that departs has already cleared this list.
        if name in status.functions:
            status.functions.remove(name)


def call_counts() -> Dict[str, int]:
    """In the scheduler's main loop: give the calls of each function since the last statistics."""
    counts: Dict[str, int] = patches.variables_of_main_loop(patches.SCHEDULER).get("call_frequency", {})
    return counts


def raise_call_counts(counts: Mapping[str, int]) -> None:
    """In the scheduler's main loop: let its next statistics have at least these calls of functions."""
    arrived = call_counts()
    for function in counts.keys() & arrived.keys():
        arrived[function] = max(arrived[function], counts[function])
