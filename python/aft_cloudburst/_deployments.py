"""The functions that were registered or deleted at this scheduler.

An executor keeps the code that it has pinned, and reports only its name.
"""

import logging
import types
from typing import Any, Callable, Dict, Set

_log = logging.getLogger("aft_cloudburst")


class Deployments:
    """Follows the requests of Cloudburst's main loop."""

    def __init__(self, server: Any, messages: Any) -> None:
        self.registered: Set[str] = set()
        #: The functions of deleted DAGs, until a further DAG is registered with them.
        self.deleted: Set[str] = set()
        self._with_new_code: Set[str] = set()
        if hasattr(server, "create_function"):
            server.create_function = self._noting_registrations(server.create_function, messages)
        if hasattr(server, "delete_dag"):
            server.delete_dag = self._noting_deletions(server.delete_dag)

    def note_pin(self, name: str, has_pins: bool) -> None:
        """Warn if earlier code stays in use. The executors of a deleted function are about to end."""
        if has_pins and name in self._with_new_code and name not in self.deleted:
            _log.warning(
                "executors keep the earlier code of %s: if it differs, delete its DAG and register it",
                name,
            )
        self._with_new_code.discard(name)
        self.deleted.discard(name)

    def _noting_registrations(self, create: Callable[..., None], messages: Any) -> Callable[..., None]:
        def register(socket: Any, *more: Any) -> None:
            request = socket.recv()
            name = messages.Function.FromString(request).name
            self.registered.add(name)
            self._with_new_code.add(name)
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
