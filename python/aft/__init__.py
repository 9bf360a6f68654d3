"""Client of the ``aft`` sidecar: read-atomic transactions for serverless functions.

>>> import aft
>>> client = aft.Client()                                              # doctest: +SKIP
>>> with client.transaction() as txn:                                  # doctest: +SKIP
...     txn.put("greeting", b"hello")

Other modules: `aft.aio` has the asyncio client, `aft.cloudburst` replaces Cloudburst's client, and
`aft.testing` has an in-memory sidecar for your tests.
"""

import importlib

from aft import _moved  # noqa: F401  # Pickles of earlier releases need its import hook.
from aft._version import VERSION as _VERSION

# Not from `typing`, whose import takes longer than that of this module.
TYPE_CHECKING = False

if TYPE_CHECKING:
    from aft._flows.queue.messages import GroupStatus, Message, PastDelivery
    from aft._flows.requests.locks import LockStatus
    from aft._functions.decorating import transactional
    from aft._functions.defaults import use
    from aft._lock import Lock
    from aft._maps import Map
    from aft._protocol.sidecar import SidecarInfo
    from aft._start import start
    from aft._transport.targets import Credentials
    from aft._worker.worker import Worker
    from aft.client import Client
    from aft.codecs import BYTES, CLOUDBURST, JSON, MSGPACK, NUMPY, PICKLE, TEXT, Codec
    from aft.decorator import Transactional, default_client
    from aft.errors import (
        AccessDenied,
        AftError,
        AlreadyCommitted,
        Conflict,
        DuplicateStep,
        IdReused,
        InvalidRequest,
        InvalidToken,
        LockHeld,
        LockLost,
        OutcomeUnknown,
        OutOfRange,
        ParallelWrites,
        RetryableError,
        SidecarAway,
        SidecarUnavailable,
        StoreUnavailable,
        TokenExpired,
        TransactionAborted,
        UnexpectedValue,
        Unsupported,
        UsedAfterCommit,
        WrongType,
    )
    from aft.ids import base_of, new_id
    from aft.policy import Isolation, Nested, Retry, RetryPolicy
    from aft.results import Outcome, Result, Serializer, Uncommitted
    from aft.tokens import Token
    from aft.transaction import Transaction

__version__ = _VERSION

__all__ = [
    "BYTES",
    "CLOUDBURST",
    "JSON",
    "MSGPACK",
    "NUMPY",
    "PICKLE",
    "TEXT",
    "AccessDenied",
    "AftError",
    "AlreadyCommitted",
    "Client",
    "Codec",
    "Conflict",
    "Credentials",
    "DuplicateStep",
    "GroupStatus",
    "IdReused",
    "InvalidRequest",
    "InvalidToken",
    "Isolation",
    "Lock",
    "LockHeld",
    "LockLost",
    "LockStatus",
    "Map",
    "Message",
    "Nested",
    "OutOfRange",
    "Outcome",
    "OutcomeUnknown",
    "ParallelWrites",
    "PastDelivery",
    "Result",
    "Retry",
    "RetryPolicy",
    "RetryableError",
    "Serializer",
    "SidecarAway",
    "SidecarInfo",
    "SidecarUnavailable",
    "StoreUnavailable",
    "Token",
    "TokenExpired",
    "Transaction",
    "TransactionAborted",
    "Transactional",
    "Uncommitted",
    "UnexpectedValue",
    "Unsupported",
    "UsedAfterCommit",
    "Worker",
    "WrongType",
    "base_of",
    "default_client",
    "new_id",
    "start",
    "transactional",
    "use",
]

_HOMES = {
    "_flows.requests.locks": ("LockStatus",),
    "_flows.queue.messages": ("GroupStatus", "Message", "PastDelivery"),
    "_functions.decorating": ("transactional",),
    "_functions.defaults": ("use",),
    "_lock": ("Lock",),
    "_maps": ("Map",),
    "_protocol.sidecar": ("SidecarInfo",),
    "_start": ("start",),
    "_transport.targets": ("Credentials",),
    "_worker.worker": ("Worker",),
    "client": ("Client",),
    "codecs": ("BYTES", "CLOUDBURST", "JSON", "MSGPACK", "NUMPY", "PICKLE", "TEXT", "Codec"),
    "decorator": ("Transactional", "default_client"),
    "ids": ("base_of", "new_id"),
    "policy": ("Isolation", "Nested", "Retry", "RetryPolicy"),
    "results": ("Outcome", "Result", "Serializer", "Uncommitted"),
    "tokens": ("Token",),
    "transaction": ("Transaction",),
}
"""The modules that define the public names. The other names are errors."""

_MODULES = (
    "client",
    "codecs",
    "decorator",
    "errors",
    "ids",
    "policy",
    "results",
    "tokens",
    "transaction",
)
"""The public modules that need no import of their own."""

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Import a name at its first use, so that a cold start pays only for what the program needs."""
        if name in _MODULES:
            return importlib.import_module(f"aft.{name}")
        if name not in __all__:
            raise AttributeError(f"module 'aft' has no attribute {name!r}")
        home = next((module for module, names in _HOMES.items() if name in names), "errors")
        found = globals()[name] = getattr(importlib.import_module(f"aft.{home}"), name)
        return found

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__, *_MODULES})
