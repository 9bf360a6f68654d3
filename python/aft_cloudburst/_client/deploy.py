"""Deploys and rolls back through a ``Client``, or through Cloudburst's own connection."""

from typing import Any, Callable, Dict, Iterable, List, Mapping, Optional, Sequence, TypeVar

from .bridge import refusing_with
from .client import Client
from .dags import Dag, check_name
from .operations import Operations
from .patches import bridge_of
from .steps import Steps

T = TypeVar("T")


def deploy(
    connection: Any,
    name: str,
    functions: Mapping[str, Any],
    connections: Iterable[Sequence[str]] = (),
    *,
    gpu_functions: Iterable[str] = (),
    batching_functions: Iterable[str] = (),
    invalid_results: Optional[Mapping[str, Iterable[Any]]] = None,
    isolation: Optional[str] = None,
    include: Iterable[Any] = (),
) -> int:
    """Deploy an application that has one DAG of the same name, and return the number of its version.

    See ``Dag`` for the arguments, and ``deploy_application`` for ``include`` and for the errors.
    """
    dag = Dag(
        functions,
        connections,
        gpu_functions=gpu_functions,
        batching_functions=batching_functions,
        invalid_results=invalid_results,
        isolation=isolation,
    )
    check_name(name)
    return deploy_application(connection, name, {name: dag}, include=include)


def deploy_application(
    connection: Any, name: str, dags: Mapping[str, Dag], *, include: Iterable[Any] = ()
) -> int:
    """Make these DAGs and their source the current version of an application, and return its number.

    The DAGs switch together, and calls that have begun finish on their version. The same source keeps
    its number. ``include`` lists further modules, and paths of further files or directories.

    Raises ``ValueError`` or ``TypeError`` for what cannot be deployed, before anything is sent. Raises
    ``RuntimeError`` with the cause if the deployment fails, in which case the earlier version stays.
    """
    return _run(connection, lambda operations: operations.deploy(name, dags, include, None))


def versions(connection: Any, name: str) -> List[Dict[str, Any]]:
    """List the versions of an application. Raises ``RuntimeError`` if it was never deployed.

    Each is a dict with ``application``, ``version``, ``is_current``, ``dags`` and ``deployed``.
    """
    return _run(connection, lambda operations: operations.versions(name, None))


def rollback(connection: Any, name: str, version: Optional[int] = None) -> int:
    """Make a stored version of an application the current one, and return its number.

    By default, that is the version which was current before the present one. Raises ``RuntimeError``
    with the cause if there is no such version, or if the executors cannot load it.
    """
    return _run(connection, lambda operations: operations.rollback(name, version, None))


def _run(connection: Any, begin: Callable[[Operations], Steps[T]]) -> T:
    if isinstance(connection, Client):
        return connection._transport.run(begin(connection._operations))
    if not hasattr(connection, "service_addr"):
        raise TypeError(
            "connection must be a Client or a CloudburstConnection; an AsyncClient has its own methods"
        )
    bridge = bridge_of(connection)
    if bridge is None:
        raise RuntimeError("the scheduler is Cloudburst's own, which has no deployments")
    with refusing_with(RuntimeError):
        return bridge.run(begin(bridge.operations))
