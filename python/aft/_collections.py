"""Keys as collections: maps, scans, and the messages of a topic."""

from __future__ import annotations

import math
from collections.abc import (
    AsyncIterator,
    Callable,
    ItemsView,
    Iterator,
    Mapping,
    MutableMapping,
    ValuesView,
)
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from aft import _flows
from aft._attempt import Attempt
from aft._flows import Settings
from aft._operations import checked_deadline
from aft._protocol import Flow, Request, checked_key, checked_name, checked_prefix, checked_text
from aft._wire import v1_pb2 as v1
from aft.codecs import BYTES, Codec, V, decoded, encoded
from aft.errors import InvalidRequest, WrongType, quoted

if TYPE_CHECKING:
    from aft.aio._client import AsyncClient
    from aft.client import Client
    from aft.transaction import Transaction

PAGE_KEYS = 1000
"""The most keys that one request lists."""


LIMIT_MAX = 1_000_000
"""The greatest limit of a scan. Without a limit, a scan lists all keys."""


RECEIVE_WAIT_S = 5.0
"""How long one request of a consumer waits for a message, in seconds."""

POLL_S = 0.25
"""How often a consumer that waits asks a sidecar that cannot wait, in seconds."""

T = TypeVar("T")


_MISSING: Any = object()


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
        def take_first(txn: Transaction) -> tuple[str, V] | None:
            for key, data in txn.scan(self._prefix, limit=1, values=True):
                value = decoded(self._codec, key, data)
                txn.delete(key)
                return key.removeprefix(self._prefix), value
            return None

        item = self._guarded(take_first)
        if item is None:
            raise KeyError("the map is empty")
        return item

    def setdefault(self, key: str, default: Any = None) -> Any:
        whole = self._key(key)

        def write_if_missing(txn: Transaction) -> Any:
            data = txn.get(whole)
            if data is not None:
                return decoded(self._codec, whole, data)
            txn.put(whole, encoded(self._codec, whole, default))
            return default

        return self._guarded(write_if_missing)

    def clear(self) -> None:
        self._client.run(lambda txn: txn.delete_many(list(txn.scan(self._prefix))), nested="join")

    def _pairs(self) -> Iterator[tuple[str, V]]:
        for key, data in self._client._enclosing_or_self().items(self._prefix):
            yield key.removeprefix(self._prefix), decoded(self._codec, key, data)

    def _take(self, name: str, decode: Callable[[bytes], Any]) -> Any:
        """Delete a key and give its value; ``_MISSING`` if there is none."""
        key = self._key(name)

        def take(txn: Transaction) -> Any:
            data = txn.get(key)
            if data is None:
                return _MISSING
            value = decode(data)
            txn.delete(key)
            return value

        return self._guarded(take)

    def _guarded(self, function: Callable[[Transaction], T]) -> T:
        isolation = self._client._guarded_isolation()
        return cast(T, self._client.run(function, isolation=isolation, nested="join").value)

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


class Scanner:
    """The position of a scan, with the options that the user chose."""

    def __init__(
        self, prefix: str, start_after: str | None, limit: int | None, values: bool, codec: Codec[Any]
    ) -> None:
        self._scan = v1.Scan(prefix=checked_prefix(prefix), values=bool(values))
        self._scan.start_after = "" if start_after is None else _checked_start(start_after, prefix)
        self._left = None if limit is None else _checked_limit(limit)
        self._codec = codec
        self.is_done = False

    def next_page(self, settings: Settings, attempt: Attempt | None) -> Flow[list[Any]]:
        """List the next keys, or pairs of keys and values. A page may be empty."""
        self._scan.limit = 0 if self._left is None or self._left >= PAGE_KEYS else self._left
        step = v1.Step(scan=self._scan)
        if attempt is None:
            page = (yield from _flows.ask_patiently(settings, Request(steps=[step]))).results[0]
        else:
            page = yield from attempt.step(step)
        self._scan.start_after = page.next
        if self._left is not None:
            self._left -= len(page.entries)
        self.is_done = not page.next or self._left == 0
        if not self._scan.values:
            return [entry.key for entry in page.entries]
        return [(entry.key, decoded(self._codec, entry.key, entry.value)) for entry in page.entries]


def _checked_start(start_after: str, prefix: str) -> str:
    try:
        checked_key(start_after)
    except InvalidRequest as error:
        raise type(error)(f"start_after must be a key: {error.message}") from None
    if not start_after.startswith(prefix):
        raise InvalidRequest(
            f"start_after is {quoted(start_after)}, and must be a key with the prefix {quoted(prefix)}"
        )
    return start_after


def _checked_limit(limit: int) -> int:
    if isinstance(limit, bool) or not isinstance(limit, int):
        raise WrongType(f"limit must be an int, not {type(limit).__name__}")
    if not 1 <= limit <= LIMIT_MAX:
        raise InvalidRequest(f"limit is {limit}, and must be from 1 to {LIMIT_MAX}; None lists all keys")
    return limit


@dataclass(frozen=True)
class Message:
    """A message that a committed transaction has emitted."""

    id: str
    """A receiver that remembers the ids can ignore a message that it receives again."""

    topic: str
    payload: bytes


class Consumer:
    """Takes a topic's messages for a group. Each request acknowledges the last message."""

    def __init__(
        self, settings: Settings, topic: str, group: str, poll: float | None, wait: float | None
    ) -> None:
        self._settings = settings
        self._receive = v1.Receive(
            topic=checked_name(topic, "topic"), group=checked_name(group, "group"), limit=1
        )
        # Written so that NaN is refused, too.
        if poll is not None and not poll > 0:
            raise InvalidRequest(f"poll is {poll}, and must be more than 0 seconds")
        if wait is not None and checked_deadline(wait) < 0:
            raise InvalidRequest(f"wait is {wait}, and must be at least 0 seconds")
        self._poll_s = poll or POLL_S
        self._wait_s = wait if wait is not None else 0.0 if poll is None else math.inf

    def take(self) -> Flow[Message | None]:
        """Acknowledge the last message, and give the next one. ``None`` if none has come in time."""
        settings, receive = self._settings, self._receive
        until = settings.clock() + self._wait_s
        while True:
            asked_s = settings.clock()
            wait_s = max(min(until - asked_s, RECEIVE_WAIT_S), 0.0)
            receive.wait_ms = math.ceil(wait_s * 1000)
            request = Request(steps=[v1.Step(receive=receive)])
            result = (yield from _flows.ask_patiently(settings, request, wait_s)).results[0]
            receive.start_after, receive.acknowledge[:] = (
                result.next,
                [one.key for one in result.entries],
            )
            if result.entries:
                return Message(result.entries[0].key, receive.topic, result.entries[0].value)
            now_s = settings.clock()
            if not result.next and now_s >= until:
                return None
            if not result.next and now_s < asked_s + wait_s / 2:
                # This sidecar cannot wait.
                yield min(self._poll_s, until - now_s)


def declare(
    settings: Settings, topic: str, group: str, deliveries_max: int | None, dead_letter_topic: str | None
) -> Flow[None]:
    """Create or change a group."""
    step = v1.Declare(topic=checked_name(topic, "topic"), group=checked_name(group, "group"))
    if (deliveries_max is None) != (dead_letter_topic is None):
        raise InvalidRequest("a group needs both deliveries_max and dead_letter_topic, or neither")
    if deliveries_max is not None and dead_letter_topic is not None:
        if isinstance(deliveries_max, bool) or not isinstance(deliveries_max, int):
            raise WrongType(f"deliveries_max must be an int, not {type(deliveries_max).__name__}")
        if not 1 <= deliveries_max < 1 << 32:
            raise InvalidRequest(
                f"deliveries_max is {deliveries_max}, and must be from 1 to {(1 << 32) - 1}"
            )
        step.deliveries_max, step.dead_letter_topic = (
            deliveries_max,
            checked_name(dead_letter_topic, "dead_letter_topic"),
        )
    yield from _flows.ask_patiently(settings, Request(steps=[v1.Step(declare=step)]))


def remove_group(settings: Settings, topic: str, group: str) -> Flow[None]:
    """Remove a group."""
    step = v1.Declare(
        topic=checked_name(topic, "topic"), group=checked_name(group, "group"), removes=True
    )
    yield from _flows.ask_patiently(settings, Request(steps=[v1.Step(declare=step)]))
