"""Client of the ``aft`` sidecar: read-atomic transactions for serverless functions.

>>> import aft
>>> client = aft.Client()                                              # doctest: +SKIP
>>> with client.transaction() as txn:                                  # doctest: +SKIP
...     txn.put("greeting", b"hello")

Other modules: `aft.aio` has the asyncio client, `aft.cloudburst` replaces Cloudburst's client, and
`aft.testing` has an in-memory sidecar for your tests.
"""

from aft._isolation import Isolation
from aft._network.target import Credentials
from aft._outbox import Message
from aft.client import Client
from aft.decorator import Transactional, transactional
from aft.errors import (
    AccessDenied,
    AftError,
    AlreadyCommitted,
    Conflict,
    InvalidRequest,
    OutcomeUnknown,
    RetryableError,
    SidecarUnavailable,
    StoreUnavailable,
    TransactionAborted,
    UnexpectedValue,
    Unsupported,
)
from aft.ids import base_of, new_id
from aft.policy import RetryPolicy
from aft.results import Outcome, Result, Uncommitted
from aft.tokens import Token
from aft.transaction import Transaction

__all__ = [
    "AccessDenied",
    "AftError",
    "AlreadyCommitted",
    "Client",
    "Conflict",
    "Credentials",
    "InvalidRequest",
    "Isolation",
    "Message",
    "Outcome",
    "OutcomeUnknown",
    "Result",
    "RetryPolicy",
    "RetryableError",
    "SidecarUnavailable",
    "StoreUnavailable",
    "Token",
    "Transaction",
    "TransactionAborted",
    "Transactional",
    "Uncommitted",
    "UnexpectedValue",
    "Unsupported",
    "base_of",
    "new_id",
    "transactional",
]
