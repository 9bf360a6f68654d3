"""``txn["key"]`` and its relatives. `aft.aio._subscripts` has what asyncio allows of them."""

from __future__ import annotations

from typing import Generic

from aft._attempt import Attempt
from aft._driver import Driver
from aft.codecs import Codec, V, Value, decoded


class Subscripts(Generic[V]):
    """The operators of a transaction."""

    _driver: Driver
    _attempt: Attempt
    _codec: Codec[V]

    def __getitem__(self, key: str) -> V:
        """Read a key: ``txn[key]``. Raises ``KeyError`` if the key has no value."""
        data = self._stored(key)
        if data is None:
            raise KeyError(key)
        return decoded(self._codec, key, data)

    def __setitem__(self, key: str, value: V | Value) -> None:
        """Write a key: ``txn[key] = value``."""
        self._driver.drive(self._attempt.put({key: value}, codec=self._codec))

    def __delitem__(self, key: str) -> None:
        """Delete a key: ``del txn[key]``. Raises ``KeyError`` if the key has no value."""
        if key not in self:
            raise KeyError(key)
        self._driver.drive(self._attempt.delete([key]))

    def __contains__(self, key: str) -> bool:
        """Whether a key has a value: ``key in txn``. This reads the key."""
        return self._stored(key) is not None

    # Without this, Python would iterate by `txn[0]`, `txn[1]`, ... Scans list keys.
    __iter__ = None

    def _stored(self, key: str) -> bytes | None:
        data: bytes | None = self._driver.drive(self._attempt.get([key]))[key]
        return data
