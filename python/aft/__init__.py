"""Client of the ``aft`` sidecar: read-atomic transactions for serverless functions.

>>> import aft
>>> client = aft.Client()                                              # doctest: +SKIP
>>> with client.transaction() as txn:                                  # doctest: +SKIP
...     txn.put("greeting", b"hello")

Other modules: `aft.aio` has the asyncio client, `aft.cloudburst` replaces Cloudburst's client, and
`aft.testing` has an in-memory sidecar for your tests.
"""

from aft._flows.messages import Message
from aft._functions.decorating import transactional
from aft._functions.defaults import use
from aft._maps import Map
from aft._protocol.sidecar import SidecarInfo
from aft._transport.targets import Credentials
from aft._version import VERSION as _VERSION
from aft.client import Client
from aft.codecs import BYTES, JSON, MSGPACK, NUMPY, PICKLE, TEXT, Codec
from aft.decorator import Transactional, default_client
from aft.errors import (
    AccessDenied,
    AftError,
    AlreadyCommitted,
    Conflict,
    IdReused,
    InvalidRequest,
    OutcomeUnknown,
    RetryableError,
    SidecarAway,
    SidecarUnavailable,
    StoreUnavailable,
    TransactionAborted,
    UnexpectedValue,
    Unsupported,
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
    "IdReused",
    "InvalidRequest",
    "Isolation",
    "Map",
    "Message",
    "Nested",
    "Outcome",
    "OutcomeUnknown",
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
    "Transaction",
    "TransactionAborted",
    "Transactional",
    "Uncommitted",
    "UnexpectedValue",
    "Unsupported",
    "WrongType",
    "base_of",
    "default_client",
    "new_id",
    "transactional",
    "use",
]
