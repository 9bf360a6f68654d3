# Generated from aio/_autocommit.py by tools/generate_blocking.py. Do not edit.
"""The methods of the blocking client that are transactions of their own."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import datetime
from typing import Any, Generic, Literal, TypeVar, cast, overload

from aft import _counters, _key_values, _operations
from aft._attempt import Attempt
from aft._driver import Driver
from aft._flows import Settings
from aft._isolation import Isolation, Level
from aft._lifetime import lifetime_of
from aft._operations import RunOptions
from aft._outbox import Consumer, Message
from aft._scans import Scanner
from aft._turns import turn
from aft._user_functions import given
from aft.codecs import BYTES, V, Value, decoded, encoded
from aft.errors import AlreadyCommitted
from aft.results import Result
from aft.transaction import ANY_VALUE, AnyValue, Transaction

T = TypeVar("T")


class Autocommit(Generic[V]):
    """Reads and writes that commit at once. They never join a running transaction."""

    _settings: Settings
    _driver: Driver

    def _run(self, function: Callable[[Transaction[V]], T], options: RunOptions) -> Result[T]:
        def call(attempt: Attempt) -> T:
            return function(Transaction(self._driver, attempt, self._settings.codec))

        run = _operations.run(self._settings, self._driver.address, call, options)
        done = self._driver.drive(run)
        return Result(
            done.id, done.value, done.replayed, done.attempts, done.token, done.joined, done.has_value
        )

    def get(self, key: str) -> V | None:
        """Read one key without a transaction; ``None`` if the key has no value."""
        values = self.get_many([key])
        return values[key]

    def get_many(self, keys: Iterable[str]) -> dict[str, V | None]:
        """Read several keys without a transaction; the result is read-atomic."""
        read = _key_values.read(self._settings, None, keys, codec=self._settings.codec)
        return self._driver.drive(read)

    def put(
        self,
        key: str,
        value: V | Value,
        *,
        ttl: float | None = None,
        expires_at: datetime | None = None,
        expected: V | Value | AnyValue | None = ANY_VALUE,
    ) -> None:
        """Write one key and commit at once. The options are those of `Transaction.put`."""
        if isinstance(expected, AnyValue):
            self.put_many({key: value}, **given(ttl=ttl, expires_at=expires_at))
            return

        def write(txn: Transaction[V]) -> None:
            txn.put(key, value, ttl=ttl, expires_at=expires_at, expected=expected)

        self._run(write, RunOptions())

    def put_if_absent(
        self,
        key: str,
        value: V | Value,
        *,
        ttl: float | None = None,
        expires_at: datetime | None = None,
    ) -> bool:
        """Write a key if it is missing, and commit at once. Returns whether it was missing."""

        def write(txn: Transaction[V]) -> bool:
            return txn.put_if_absent(key, value, ttl=ttl, expires_at=expires_at)

        return cast(bool, (self._run(write, RunOptions())).value)

    def put_many(
        self,
        writes: Mapping[str, V | Value],
        *,
        ttl: float | None = None,
        expires_at: datetime | None = None,
    ) -> None:
        """Write several keys and commit them together, at once.

        The call waits for a sidecar that drains or restarts. If the sidecar is killed before it answers,
        it may be unknown whether the writes took effect. Use a transaction where that matters.
        """
        lifetime = lifetime_of(ttl, expires_at)
        write = _key_values.write(self._settings, None, writes, lifetime, self._settings.codec)
        self._driver.drive(write)

    def delete(self, key: str) -> None:
        """Delete one key and commit at once."""
        self.delete_many([key])

    def delete_many(self, keys: Iterable[str]) -> None:
        """Delete several keys together, and commit at once."""
        self._driver.drive(_key_values.delete(self._settings, keys))

    def update(
        self,
        key: str,
        function: Callable[[V | None], V | None],
        *,
        ttl: float | None = None,
        id: str | None = None,  # noqa: A002
        deadline: float = _operations.RUN_DEADLINE_S,
    ) -> V | None:
        """Replace a key's value by what a plain function makes of it, and lose no other update.

        ``None`` stands for a missing key, also as the function's result. The function runs again if the
        value has changed meanwhile. Returns the new value. ``id`` and ``deadline`` are those of `run`.
        """
        codec = self._settings.codec

        def change(txn: Transaction[V]) -> Value | None:
            stored = txn.with_codec(BYTES)
            old = stored.get(key)
            new = function(None if old is None else decoded(codec, key, old))
            if new is None:
                if old is not None:
                    txn.delete(key)
                return None
            data = encoded(codec, key, new)
            stored.put(key, data, ttl=ttl)
            return data

        data = (
            self._run_guarded(key, change, RunOptions(id=id, deadline=deadline, serializer="bytes"))
        ).value
        return None if data is None else decoded(codec, key, bytes(data))

    def increment(
        self,
        key: str,
        by: int = 1,
        *,
        ttl: float | None = None,
        id: str | None = None,  # noqa: A002
        deadline: float = _operations.RUN_DEADLINE_S,
    ) -> int:
        """Add to a number that is stored as decimal text, such as ``b"42"``, and lose no other update.

        A missing key counts as 0. Returns the sum. An increment with an ``id`` counts once, however
        often it is tried; ``id`` and ``deadline`` are those of `run`. The codec has no effect.
        """

        def add(txn: Transaction[V]) -> int:
            stored = txn.with_codec(BYTES)
            total = _counters.total(key, stored.get(key), by)
            stored.put(key, b"%d" % total, ttl=ttl)
            return total

        done = self._run_guarded(key, add, RunOptions(id=id, deadline=deadline))
        if done.value is None:
            raise AlreadyCommitted("the increment has taken effect, and its sum was not stored", done.id)
        return done.value

    def _run_guarded(
        self, key: str, function: Callable[[Transaction[V]], T], options: RunOptions
    ) -> Result[T]:
        """Run a function that reads and writes one key, and lose no other update."""
        key, deadline = _key_values.checked_key(key), _operations.checked_deadline(options.deadline)
        options.isolation = self._guarded_isolation()
        with turn(self._driver.address, key, deadline) as left_s:
            options.deadline = left_s
            return self._run(function, options)

    def _guarded_isolation(self) -> Isolation:
        return max(self._settings.isolation, Level.UPDATE_ATOMIC).isolation

    @overload
    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        limit: int | None = None,
        values: Literal[False] = False,
    ) -> Iterator[str]: ...

    @overload
    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        limit: int | None = None,
        values: Literal[True],
    ) -> Iterator[tuple[str, V]]: ...

    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        limit: int | None = None,
        values: bool = False,
    ) -> Iterator[Any]:
        """Iterate over keys as `Transaction.scan` does, without a transaction.

        The scan reads up to 1,000 keys at once. Each of these pages is read-atomic, and later ones can
        show newer commits.
        """
        return self._scan(Scanner(prefix, start_after, limit, values, self._settings.codec))

    def items(self, prefix: str = "") -> Iterator[tuple[str, V]]:
        """Iterate over the keys that begin with ``prefix`` and their values, as `scan` does."""
        return self.scan(prefix, values=True)

    def _scan(self, scanner: Scanner) -> Iterator[Any]:
        while not scanner.is_done:
            yield from self._driver.drive(scanner.next_page(self._settings, None))

    def consume(self, topic: str, group: str, *, poll: float | None = None) -> Iterator[Message]:
        """Iterate over the messages that committed transactions have emitted to a topic.

        A message is acknowledged when the loop asks for the next one. If the loop ends before that, the
        group receives the message again. So each message arrives at least once. Its ``id`` lets the
        receiver take it once.

        Messages come in the order in which they were emitted. A message can come after later ones if its
        transaction committed after theirs.

        Each group receives all messages. A group begins to exist when it first consumes, and ends when
        it has not consumed for 7 days. If several consumers of one group run at once, they can receive
        the same messages.

        The iteration ends when there are no more messages. With ``poll``, it never ends, and looks for
        new messages after this number of seconds.
        """
        return self._consume(Consumer(self._settings, topic, group, poll))

    def _consume(self, consumer: Consumer) -> Iterator[Message]:
        while messages := self._driver.drive(consumer.take()):
            for message in messages:
                yield message
                self._driver.drive(consumer.acknowledge(message))
