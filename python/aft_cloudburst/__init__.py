"""Runs Cloudburst's functions and DAGs as transactions of aft, and calls them.

    with aft_cloudburst.Client("127.0.0.1") as client:
        client.deploy("greet", {"greet": lambda cloudburst, name: "hello " + name})
        print(client.call_dag("greet", {"greet": ["Ada"]}).get())

``AsyncClient`` is the same for asyncio. In a program with Cloudburst's own connection, the import of
this package puts the client behind that connection. docs/cloudburst/client.md describes all three.

Cloudburst's images have Python 3.6 and protobuf 3.6.1. So this package imports nothing from ``aft``, and
uses no newer syntax.
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any, List

from ._client.hook import install as _install
from ._client.hook import repair_serializer

__all__ = [
    "AlreadyExists",
    "AsyncClient",
    "AsyncFunction",
    "AsyncFuture",
    "CallFailed",
    "Cancelled",
    "Client",
    "Conflict",
    "Continuation",
    "Dag",
    "Error",
    "Function",
    "Future",
    "IdReused",
    "MissingKey",
    "NotFound",
    "OutcomeUnknown",
    "Reference",
    "Refused",
    "ResultLost",
    "Timeout",
    "Unavailable",
    "UnknownFuture",
    "deploy",
    "deploy_application",
    "repair_serializer",
    "rollback",
    "versions",
]

# Each executor and worker imports this package, and should not wait for a client that it never uses.
# Python 3.6 cannot put off these imports.
if TYPE_CHECKING or sys.version_info < (3, 7):
    from ._client.async_client import AsyncClient, AsyncFunction, AsyncFuture
    from ._client.client import Client, Function, Future
    from ._client.dags import Dag
    from ._client.deploy import deploy, deploy_application, rollback, versions
    from ._client.errors import (
        AlreadyExists,
        CallFailed,
        Cancelled,
        Conflict,
        Error,
        IdReused,
        MissingKey,
        NotFound,
        OutcomeUnknown,
        Refused,
        ResultLost,
        Timeout,
        Unavailable,
        UnknownFuture,
    )
    from ._client.requests import Continuation, Reference
else:
    # `requests` has functions with the same names as those in `deploy`.
    _MODULES = "errors", "dags", "client", "deploy", "requests", "async_client"

    def __getattr__(name: str) -> Any:
        for module in _MODULES if name in __all__ else ():
            members = vars(import_module(f"._client.{module}", __name__))
            if name in members:
                globals()[name] = members[name]
                return members[name]
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> List[str]:
        return sorted({*globals(), *__all__})


_install()
