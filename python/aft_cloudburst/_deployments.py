"""The functions that were registered or deleted at this scheduler.

An executor keeps the code that it has pinned, and reports only its name.
"""

import logging
import types
import uuid
from typing import Any, Callable, Dict, Set, Tuple

_MIXED_CODE = (
    "executors keep the earlier code of %s, and a new pin loads the new code, also for a retry: "
    "if they differ, delete the function's DAG and register it again"
)
_log = logging.getLogger("aft_cloudburst")


class Deployments:
    """Follows the requests of Cloudburst's main loop."""

    def __init__(self, server: Any, messages: Any) -> None:
        #: For each function, a mark of its last registration.
        self.registered: Dict[str, str] = {}
        #: The functions of deleted DAGs, until a further DAG is registered with them.
        self.deleted: Set[str] = set()
        #: The policy's table of the executors of each function.
        self.pins: Dict[str, Any] = {}
        #: Stands for all registrations before this scheduler's start, which an executor may have missed.
        self._first_mark = _new_mark()
        self._reporters: Set[Tuple[str, int]] = set()
        if hasattr(server, "create_function"):
            server.create_function = self._noting_registrations(server.create_function, messages)
        if hasattr(server, "delete_dag"):
            server.delete_dag = self._noting_deletions(server.delete_dag)

    def mark_of(self, name: str) -> str:
        """Give a text that is new whenever the code of a function may be new."""
        return self.registered.get(name, self._first_mark)

    def note_report(self, status: Any) -> None:
        """Warn at an executor's first report, whose pins are older than all registrations here."""
        if (status.ip, status.tid) not in self._reporters:
            self._reporters.add((status.ip, status.tid))
            for name in self.registered.keys() & set(status.functions):
                _log.warning(_MIXED_CODE, name)

    def _noting_registrations(self, create: Callable[..., None], messages: Any) -> Callable[..., None]:
        def register(socket: Any, *more: Any) -> None:
            request = socket.recv()
            name = messages.Function.FromString(request).name
            self.registered[name] = _new_mark()
            # The executors of a deleted function are about to end.
            if self.pins.get(name) and name not in self.deleted:
                _log.warning(_MIXED_CODE, name)
            create(types.SimpleNamespace(recv=lambda: request, send=socket.send), *more)

        return register

    def _noting_deletions(self, delete_dag: Callable[..., None]) -> Callable[..., None]:
        def delete(socket: Any, dags: Dict[str, Any], policy: Any, call_counts: Dict[str, int]) -> None:
            before = set(call_counts)
            delete_dag(socket, dags, policy, call_counts)
            gone = before - set(call_counts)
            self.deleted.update(gone)
            # Cloudburst takes the functions from all other DAGs, too.
            for name in gone & {function.name for dag, _ in dags.values() for function in dag.functions}:
                _log.warning("another DAG uses the deleted function %s: register a DAG with it", name)
                # Without this entry, the next call of that DAG would end the scheduler.
                call_counts[name] = 0

        return delete


def _new_mark() -> str:
    return uuid.uuid4().hex[:8]
