"""``await txn["key"]``. Python cannot await the other operators of `aft._subscripts`."""

from __future__ import annotations

from typing import Generic, NoReturn

from aft._attempt import Attempt
from aft.aio._driver import AsyncDriver
from aft.codecs import Codec, V, decoded
from aft.errors import WrongType


class AsyncSubscripts(Generic[V]):
    """The operators of a transaction."""

    _driver: AsyncDriver
    _attempt: Attempt
    _codec: Codec[V]

    async def __getitem__(self, key: str) -> V:
        """Read a key: ``await txn[key]``. Raises ``KeyError`` if the key has no value."""
        data = (await self._driver.drive(self._attempt.get([key])))[key]
        if data is None:
            raise KeyError(key)
        return decoded(self._codec, key, data)

    def __setitem__(self, key: NoReturn, value: NoReturn) -> None:
        raise WrongType("an assignment cannot be awaited: write `await txn.put(key, value)`")

    def __delitem__(self, key: NoReturn) -> None:
        raise WrongType("`del` cannot be awaited: write `await txn.delete(key)`")

    def __contains__(self, key: NoReturn) -> bool:
        raise WrongType("`in` cannot be awaited: write `await txn.get(key) is not None`")

    # Without this, Python would iterate by `txn[0]`, `txn[1]`, ... Scans list keys.
    __iter__ = None
