"""The functions that were registered or deleted at this scheduler.

An executor keeps the code that it has pinned, and reports only its name.
"""

import logging
import time
import types
import uuid
from typing import Any, Callable, Dict, Set, Tuple

from .peers import FORWARDED, Peers
from .slow_pins import SlowPins, location_of

_MIXED_CODE = (
    "executors keep the earlier code of %s, and a pin on another one loads the new code, also for a "
    "retry: if they differ, delete the function's DAG and register it again"
)
#: For this long after a deletion, the report of another scheduler may be older than the deletion.
_STALE_REPORTS_S = 5.0
_log = logging.getLogger("aft_cloudburst")


class Deployments:
    """Follows the requests of Cloudburst's main loop."""

    def __init__(self, server: Any, messages: Any, ip: str = "") -> None:
        self._messages = messages
        self.peers = Peers(server, ip)
        self.slow_pins = SlowPins(server)
        #: The DAGs that another scheduler has deleted, until a client deletes them here, too.
        self._deleted_elsewhere: Set[str] = set()
        #: For each DAG that was just deleted: until when no report brings it back.
        self._barred_until: Dict[str, float] = {}
        #: The main loop's own table, from the first deletion on.
        self._dags: Dict[str, Any] = {}
        #: For each function, a mark of its last registration.
        self.registered: Dict[str, str] = {}
        #: The functions of deleted DAGs, until any scheduler registers a further DAG with them.
        self.deleted: Set[str] = set()
        #: The policy's table of the executors of each function.
        self.pins: Dict[str, Any] = {}
        #: Stands for all registrations before this scheduler's start, which an executor may have missed.
        self._first_mark = _new_mark()
        #: The functions in the last report of each executor.
        self._reported: Dict[Tuple[str, int], Set[str]] = {}

    def mark_of(self, name: str) -> str:
        """Give a text that is new whenever the code of a function may be new."""
        return self.registered.get(name, self._first_mark)

    def note_pin(self, dag_name: str, function_name: str) -> None:
        """Take note that this scheduler registers a DAG with a function."""
        self.deleted.discard(function_name)
        self._barred_until.pop(dag_name, None)

    def undo_stale_report(self) -> None:
        """Drop the deleted DAGs that Cloudburst has just taken from the report of another scheduler."""
        now = time.monotonic()
        self._barred_until = {name: until for name, until in self._barred_until.items() if now < until}
        for name in self._barred_until:
            self._dags.pop(name, None)

    def reporters(self) -> Set[str]:
        """In any thread: name the executors of which Cloudburst's policy has had a report."""
        return set(map(location_of, list(self._reported)))

    def functions_of(self, executor: Tuple[str, int]) -> Set[str]:
        """Name the functions in the last report of an executor."""
        return self._reported.get(executor, set())

    def forget(self, executor: Tuple[str, int]) -> None:
        """Forget an executor that has been dead for long."""
        self._reported.pop(executor, None)
        self.slow_pins.forget(executor)

    def note_report(self, status: Any) -> None:
        """Follow the pins of an executor."""
        functions = set(status.functions)
        before = self._reported.get((status.ip, status.tid))
        self._reported[status.ip, status.tid] = functions
        if before is not None:
            # Only the registration of a DAG pins a deleted function.
            self.deleted.difference_update(functions - before)
            return
        # The pins in a first report are older than all registrations here.
        for name in self.registered.keys() & functions:
            _log.warning(_MIXED_CODE, name)

    def noting_registrations(self, create: Callable[..., None]) -> Callable[..., None]:
        """Wrap Cloudburst's ``create_function``."""

        def register(socket: Any, *more: Any) -> None:
            request = socket.recv()
            name = self._messages.Function.FromString(request).name
            self.registered[name] = _new_mark()
            # The executors of a deleted function are about to end.
            if self.pins.get(name) and name not in self.deleted:
                _log.warning(_MIXED_CODE, name)
            create(types.SimpleNamespace(recv=lambda: request, send=socket.send), *more)

        return register

    def noting_deletions(self, delete_dag: Callable[..., None]) -> Callable[..., None]:
        """Wrap Cloudburst's ``delete_dag``."""

        def delete(socket: Any, dags: Dict[str, Any], policy: Any, call_counts: Dict[str, int]) -> None:
            name = socket.recv_string()
            self._dags = dags
            self._end_slow_pins(name, policy)
            if self._has_dropped(name, dags):
                socket.send(self._messages.GenericResponse(success=True).SerializeToString())
                return
            # The others must know before the executors end. Otherwise they would replace those.
            if name in dags:
                self.peers.tell_deletion(name, self._messages.GenericResponse)
                self._bar(name)
            before = set(call_counts)
            replayed = types.SimpleNamespace(recv_string=lambda: name, send=socket.send)
            delete_dag(replayed, dags, policy, call_counts)
            gone = before - set(call_counts)
            self.deleted.update(gone)
            # Cloudburst takes the functions from all other DAGs, too.
            for used in gone & {function.name for dag, _ in dags.values() for function in dag.functions}:
                _log.warning("another DAG uses the deleted function %s: register a DAG with it", used)
                # Without this entry, the next call of that DAG would end the scheduler.
                call_counts[used] = 0

        return delete

    def _end_slow_pins(self, request: str, policy: Any) -> None:
        """Only the scheduler that has sent such a pin knows of it, so a forwarded deletion counts."""
        name = request[len(FORWARDED) :] if request.startswith(FORWARDED) else request
        for function in self._dags[name][0].functions if name in self._dags else ():
            self.slow_pins.unpin(policy, function.name)

    def _has_dropped(self, request: str, dags: Dict[str, Any]) -> bool:
        """Handle the deletion of a DAG whose executors another scheduler ends."""
        if not request.startswith(FORWARDED):
            # A program may delete its DAG at each scheduler.
            is_repeated = request in self._deleted_elsewhere and request not in dags
            self._deleted_elsewhere.discard(request)
            return is_repeated
        name = request[len(FORWARDED) :]
        if name in dags:
            self.deleted.update(function.name for function in dags.pop(name)[0].functions)
            self._deleted_elsewhere.add(name)
        self._bar(name)
        return True

    def _bar(self, name: str) -> None:
        self._barred_until[name] = time.monotonic() + _STALE_REPORTS_S


def _new_mark() -> str:
    return uuid.uuid4().hex[:8]
