"""A DAG as its author describes it, and the checks of that description."""

import re
from typing import Any, Dict, Iterable, List, Mapping, Optional, Sequence, Tuple

#: The numbers of ``aft.v1.Isolation``.
ISOLATIONS = {"read-atomic": 0, "update-atomic": 1, "serializable": 2}
#: Each name is part of each task, and of the history of calls.
_NAME_CHARACTERS_MAX = 200
#: The store has the functions of 0.9.0 under names with such an end.
_STORED_SUFFIX = re.compile("@aft-[0-9a-f]{16}")


class Dag:
    """One DAG of an application.

    ``functions`` has what ``register`` takes, by name. ``connections``, ``gpu_functions`` and
    ``batching_functions`` are those of ``register_dag``. ``invalid_results`` has a list for each
    conditional function, with the results that end its branch. ``isolation`` is the level of the DAG's
    calls, by default that of the sidecars. Raises ``ValueError`` or ``TypeError`` for what is no DAG.
    """

    def __init__(
        self,
        functions: Mapping[str, Any],
        connections: Iterable[Sequence[str]] = (),
        *,
        gpu_functions: Iterable[str] = (),
        batching_functions: Iterable[str] = (),
        invalid_results: Optional[Mapping[str, Iterable[Any]]] = None,
        isolation: Optional[str] = None,
    ) -> None:
        if not isinstance(functions, Mapping):
            raise TypeError("functions must be a dict that has each function under its name")
        self.functions = dict(functions)
        self.connections = [_pair(connection) for connection in connections]
        self._check_graph()
        for name, function in self.functions.items():
            check_function(name, function)
        self.gpu_functions = self._known("gpu_functions", gpu_functions)
        self.batching_functions = self._known("batching_functions", batching_functions)
        self.invalid_results = _lists_of_results({} if invalid_results is None else invalid_results)
        self._known("invalid_results", self.invalid_results)
        if isolation not in (None, *ISOLATIONS):
            raise ValueError(f"isolation must be one of {list(ISOLATIONS)}, and not {isolation!r:.100}")
        self.isolation = isolation

    def _check_graph(self) -> None:
        for name in self.functions:
            check_name(name)
        if not self.functions:
            raise ValueError("a DAG needs at least one function")
        self._known("a connection", [name for pair in self.connections for name in pair])
        if len(set(self.connections)) < len(self.connections):
            raise ValueError("a connection is listed twice")
        _check_order(self.functions, self.connections)

    def _known(self, what: str, names: Iterable[str]) -> List[str]:
        if isinstance(names, str):
            raise TypeError(f"{what} must be a list of names")
        listed = list(names)
        for name in listed:
            if name not in self.functions:
                raise ValueError(f"{what} names {name!r:.200}, which is not among the functions")
        return listed


def check_name(name: Any) -> None:
    """Raise ``ValueError`` unless this can be the name of an application, a DAG or a function."""
    has_length = isinstance(name, str) and 0 < len(name) <= _NAME_CHARACTERS_MAX
    if not has_length or _STORED_SUFFIX.search(name):
        raise ValueError(
            f"{name!r:.100} cannot name a DAG or a function; "
            f"use a text of 1 to {_NAME_CHARACTERS_MAX} characters"
        )


def _pair(connection: Any) -> Tuple[str, str]:
    is_pair = isinstance(connection, (tuple, list)) and len(connection) == 2
    if not (is_pair and all(isinstance(name, str) for name in connection)):
        raise TypeError(f"a connection must be a pair of names, and not {connection!r:.100}")
    return connection[0], connection[1]


def check_function(name: str, function: Any) -> None:
    """Raise ``TypeError`` unless an executor could run this."""
    is_pair = isinstance(function, tuple) and len(function) == 2
    is_class = is_pair and isinstance(function[0], type) and isinstance(function[1], tuple)
    is_function = callable(function) and not isinstance(function, type)
    if not (is_class or is_function):
        raise TypeError(
            f"{name!r} must be a function, or the pair of a class and a tuple of its arguments"
        )


def _lists_of_results(invalid_results: Any) -> Dict[str, List[Any]]:
    is_mapping = isinstance(invalid_results, Mapping)
    if not (
        is_mapping and all(isinstance(results, (list, tuple)) for results in invalid_results.values())
    ):
        raise TypeError(
            "invalid_results must be a dict with a list of results for each conditional function"
        )
    return {name: list(results) for name, results in invalid_results.items()}


def _check_order(functions: Iterable[str], connections: Iterable[Tuple[str, str]]) -> None:
    waiting: Dict[str, List[str]] = {name: [] for name in functions}
    for source, sink in connections:
        waiting[sink].append(source)
    while waiting:
        ready = [name for name, sources in waiting.items() if waiting.keys().isdisjoint(sources)]
        if not ready:
            raise ValueError(f"the connections form a cycle among {sorted(waiting)}")
        for name in ready:
            del waiting[name]
