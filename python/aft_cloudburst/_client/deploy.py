"""Deploys an application, lists its versions, and rolls it back."""

import json
from typing import Any, Dict, Iterable, List, Mapping, Optional, Sequence

from . import channel
from .dags import Dag, check_name
from .release import make_release

_VERSION_MAX = 2**32 - 1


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
    check_name(name)
    if not (isinstance(dags, Mapping) and all(isinstance(dag, Dag) for dag in dags.values())):
        raise TypeError("dags must be a dict that has each aft_cloudburst.Dag under its name")
    if not dags:
        raise ValueError("an application needs at least one DAG; delete_dag removes the last one")
    for dag_name in dags:
        check_name(dag_name)
    command = channel.Command(deploy=make_release(name, dags, include))
    number: int = channel.run(connection, command).version
    return number


def versions(connection: Any, name: str) -> List[Dict[str, Any]]:
    """List the versions of an application. Raises ``RuntimeError`` if it was never deployed.

    Each is a dict with ``application``, ``version``, ``is_current``, ``dags`` and ``deployed``.
    """
    check_name(name)
    reply = channel.run(connection, channel.Command(versions=name))
    listed: List[Dict[str, Any]] = json.loads(reply.json)["versions"]
    return listed


def rollback(connection: Any, name: str, version: Optional[int] = None) -> int:
    """Make a stored version of an application the current one, and return its number.

    By default, that is the version which was current before the present one. Raises ``RuntimeError``
    with the cause if there is no such version, or if the executors cannot load it.
    """
    check_name(name)
    if version is not None and type(version) is not int:
        raise TypeError(f"version must be a number, and not {version!r:.100}")
    if version is not None and not 0 < version <= _VERSION_MAX:
        raise ValueError(f"there is no version {version}; versions count from 1")
    command = channel.Command(rollback=channel.Rollback(application=name, version=version))
    number: int = channel.run(connection, command).version
    return number
