"""The keys below a prefix, with a codec. Python cannot await the operators of `aft.Map`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from typing import TYPE_CHECKING, Any, Generic

from aft._key_values import checked_text
from aft._scans import checked_prefix
from aft.codecs import Codec, V

if TYPE_CHECKING:
    from aft.aio._client import AsyncClient

__all__ = ["AsyncMap"]


class AsyncMap(Generic[V]):
    """The keys that begin with a prefix, without the prefix. `AsyncClient.map` makes a map.

    Inside a transaction, each operation is a part of that transaction. Elsewhere, each operation is a
    transaction of its own.
    """

    def __init__(self, client: AsyncClient[Any], prefix: str, codec: Codec[V]) -> None:
        self._client = client.with_codec(codec)
        self._prefix = checked_prefix(prefix)

    async def get(self, name: str) -> V | None:
        """Read one key; ``None`` if the key has no value."""
        return await self._client._enclosing_or_self().get(self._key(name))

    async def put(self, name: str, value: V) -> None:
        """Write one key."""
        await self.update({name: value})

    async def update(self, values: Mapping[str, V]) -> None:
        """Write several keys together."""
        writes = {self._key(name): value for name, value in values.items()}
        await self._client._enclosing_or_self().put_many(writes)

    async def delete(self, name: str) -> None:
        """Delete one key, if it has a value."""
        await self._client._enclosing_or_self().delete(self._key(name))

    async def keys(self) -> AsyncIterator[str]:
        """Iterate over the keys, in order."""
        async for key in self._client._enclosing_or_self().scan(self._prefix):
            yield key.removeprefix(self._prefix)

    async def items(self) -> AsyncIterator[tuple[str, V]]:
        """Iterate over the keys and their values, in order."""
        async for key, value in self._client._enclosing_or_self().items(self._prefix):
            yield key.removeprefix(self._prefix), value

    def _key(self, name: str) -> str:
        return self._prefix + checked_text(name, "a key")
