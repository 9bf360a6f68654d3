"""The asyncio client. It has the methods of `aft.Client`, as coroutines.

>>> import aft.aio
>>> client = aft.aio.AsyncClient()                                     # doctest: +SKIP
>>> async with client.transaction() as txn:                            # doctest: +SKIP
...     await txn.put("greeting", b"hello")
"""

from aft._maps import AsyncMap
from aft.aio._client import AsyncClient
from aft.aio._decorator import AsyncTransactional, default_client, transactional
from aft.aio._lock import AsyncLock
from aft.aio._start import start
from aft.aio._transaction import AsyncTransaction

__all__ = [
    "AsyncClient",
    "AsyncLock",
    "AsyncMap",
    "AsyncTransaction",
    "AsyncTransactional",
    "default_client",
    "start",
    "transactional",
]
