"""The keys with one prefix, as a mapping."""

from __future__ import annotations

from collections.abc import (
    AsyncIterator,
    Callable,
    ItemsView,
    Iterator,
    Mapping,
    MutableMapping,
    ValuesView,
)
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from aft._flows.attempts.attempt import Attempt
from aft._flows.running import maps
from aft._protocol.arguments import checked_key, checked_prefix, checked_text
from aft._protocol.flow import Flow
from aft.codecs import BYTES, Codec, V, decoded, encoded
from aft.policy import Level

if TYPE_CHECKING:
    from aft.aio._client import AsyncClient
    from aft.client import Client

T = TypeVar("T")


_MISSING: Any = maps.MISSING


class Map(MutableMapping[str, V]):
    """The keys that begin with a prefix, without the prefix. `Client.map` makes a map.

    Inside a transaction, each operation is a part of that transaction. Elsewhere, each operation is a
    transaction of its own: ``update`` writes all keys or none, and ``pop``, ``popitem``, ``setdefault``
    and ``del`` are update-atomic. Iteration and ``len`` scan the prefix.

    A value that was read is a copy: assign it again after a change.
    """

    def __init__(self, client: Client[Any], prefix: str, codec: Codec[V]) -> None:
        self._client = client.with_codec(BYTES)
        self._prefix = checked_prefix(prefix)
        self._codec = codec

    def __repr__(self) -> str:
        return f"Map({self._prefix!r}, codec={self._codec!r})"

    def __getitem__(self, name: str) -> V:
        key = self._key(name)
        data = self._client._enclosing_or_self().get(key)
        if data is None:
            raise KeyError(name)
        return decoded(self._codec, key, data)

    def __contains__(self, name: object) -> bool:
        source = self._client._enclosing_or_self()
        return isinstance(name, str) and source.get(self._key(name)) is not None

    def __setitem__(self, name: str, value: V) -> None:
        self.update({name: value})

    def __delitem__(self, name: str) -> None:
        if self._take(name, bytes) is _MISSING:
            raise KeyError(name)

    def __iter__(self) -> Iterator[str]:
        keys = self._client._enclosing_or_self().scan(self._prefix)
        return (key.removeprefix(self._prefix) for key in keys)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __bool__(self) -> bool:
        return any(self._client._enclosing_or_self().scan(self._prefix, limit=1))

    def items(self) -> ItemsView[str, V]:
        return _Items(self)

    def values(self) -> ValuesView[V]:
        return _Values(self)

    def update(self, other: Any = (), /, **more: V) -> None:
        values = {self._key(name): value for name, value in dict(other, **more).items()}
        writes = {key: encoded(self._codec, key, value) for key, value in values.items()}
        self._client._enclosing_or_self().put_many(writes)

    def pop(self, key: str, default: Any = _MISSING) -> Any:
        value = self._take(key, lambda data: decoded(self._codec, self._key(key), data))
        if value is _MISSING and default is _MISSING:
            raise KeyError(key)
        return default if value is _MISSING else value

    def popitem(self) -> tuple[str, V]:
        item = self._guarded(lambda attempt: maps.take_first(attempt, self._prefix, self._codec))
        if item is None:
            raise KeyError("the map is empty")
        return item[0].removeprefix(self._prefix), item[1]

    def setdefault(self, key: str, default: Any = None) -> Any:
        whole = checked_key(self._key(key))
        return self._guarded(lambda attempt: maps.set_default(attempt, whole, default, self._codec))

    def clear(self) -> None:
        self._as_one_call(lambda attempt: maps.clear(attempt, self._prefix), Level.READ_ATOMIC)

    def _pairs(self) -> Iterator[tuple[str, V]]:
        for key, data in self._client._enclosing_or_self().items(self._prefix):
            yield key.removeprefix(self._prefix), decoded(self._codec, key, data)

    def _take(self, name: str, decode: Callable[[bytes], Any]) -> Any:
        """Delete a key and give its value; ``_MISSING`` if there is none."""
        key = checked_key(self._key(name))
        return self._guarded(lambda attempt: maps.take(attempt, key, decode, fresh=True))

    def _guarded(self, change: Callable[[Attempt], Flow[T]]) -> T:
        return self._as_one_call(change, Level.UPDATE_ATOMIC)

    def _as_one_call(self, change: Callable[[Attempt], Flow[T]], needed: Level) -> T:
        """Read and write in one turn: other threads may share the enclosing transaction."""
        # Alone, the call needs no more than this level, so it also works where no scan can be checked.
        # An enclosing transaction keeps its stronger one.
        isolation = max(needed, self._client._settings.isolation or needed).isolation
        done = self._client.run(
            lambda txn: txn._in_turn(change(txn._attempt)), isolation=isolation, nested="join"
        )
        return cast(T, done.value)

    def _key(self, name: str) -> str:
        return self._prefix + checked_text(name, "a key")


class _Items(ItemsView[str, V]):
    """Reads keys and values in one scan. The inherited view would read each key again."""

    _mapping: Map[V]

    def __iter__(self) -> Iterator[tuple[str, V]]:
        return self._mapping._pairs()


class _Values(ValuesView[V]):
    _mapping: Map[V]

    def __iter__(self) -> Iterator[V]:
        return (value for _, value in self._mapping._pairs())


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
