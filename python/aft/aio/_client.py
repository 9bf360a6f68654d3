"""The asyncio client."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from datetime import datetime
from types import TracebackType
from typing import Any, Literal, TypeVar, cast, overload

from aft import _counters, _key_values, _operations, _user_functions
from aft._attempt import Attempt
from aft._effects import Flow
from aft._flows import Settings
from aft._isolation import Isolation, Level
from aft._lifetime import lifetime_of
from aft._network.target import Credentials
from aft._operations import RunOptions
from aft._outbox import Consumer, Message
from aft._requests import Value
from aft._scans import Scanner
from aft._stored_results import Serializer
from aft.aio._driver import AsyncDriver
from aft.aio._exchanges import exchange_for
from aft.aio._transaction import ANY_VALUE, AnyValue, AsyncTransaction, AsyncTransactionScope
from aft.errors import AlreadyCommitted, OutcomeUnknown
from aft.policy import RetryPolicy
from aft.results import Outcome, Result, Uncommitted
from aft.tokens import Tokens, as_tuple

__all__ = ["AsyncClient"]

T = TypeVar("T")


class AsyncClient:
    """Asyncio client of the sidecar on this machine.

    One client serves all tasks of an event loop, and keeps working in a forked process. The constructor
    opens no socket; the first request does.
    """

    def __init__(
        self,
        ipc_dir: str | os.PathLike[str] | None = None,
        *,
        deadline: float = _operations.DEADLINE_S,
        commit_deadline: float | None = None,
        isolation: Isolation = "read-atomic",
        credentials: Credentials | None = None,
    ) -> None:
        """Make a client of the sidecar whose ``--ipc-dir`` is ``ipc_dir``.

        The default of ``ipc_dir`` is the environment variable ``AFT_IPC_DIR``, or else ``/requests``.
        ``deadline`` is the longest wait for one answer, in seconds. ``commit_deadline`` is how long the
        client repeats a commit whose outcome is not known, in seconds; the default is 15. ``isolation``
        is the isolation of transactions that name none.

        A URL in place of the directory names a sidecar on any machine: ``grpc://HOST:PORT``,
        ``http://HOST:PORT``, or with TLS ``grpcs://`` and ``https://``. ``credentials`` has the token
        and the certificates for such a sidecar. ``unix:///DIR`` is a directory.
        """
        self._settings = _operations.settings_for(deadline, commit_deadline, isolation)
        self._driver = AsyncDriver(exchange_for(ipc_dir, credentials))

    @classmethod
    def _with_driver(cls, driver: AsyncDriver, settings: Settings) -> AsyncClient:
        """Make a client that uses another driver, such as that of the in-memory sidecar."""
        client = cls.__new__(cls)
        client._settings = settings
        client._driver = driver
        return client

    def transaction(
        self,
        id: str | None = None,  # noqa: A002
        *,
        after: Tokens = (),
        isolation: Isolation | None = None,
    ) -> AsyncTransactionScope:
        """Begin a transaction: ``async with client.transaction() as txn``.

        The transaction commits at the end of the block, and aborts if the block raises.

        ``id`` is the transaction id; the default is a new one. An id takes effect at most once, however
        often it is tried. If it has taken effect, entering the block raises ``AlreadyCommitted``. If its
        outcome is ABORTED, the transaction runs under the id's successor, which ``txn.id`` names.

        ``after`` takes session tokens. The transaction reads the commits that these tokens name, or
        newer versions, also if the commits were made on another node.

        ``isolation`` says what the commit guarantees beyond read atomicity:

        - ``"read-atomic"``: nothing. If two transactions read a key and then write it, the later one
          wins.
        - ``"update-atomic"``: no lost updates. No other transaction has changed a key between the read
          and the write of this transaction.
        - ``"serializable"``: no other transaction has changed anything that this transaction has read.

        If the guarantee cannot be kept, the commit raises ``Conflict``, and nothing has taken effect.
        """
        # An iterator could be read only once, and a scope can be entered several times.
        session, level = as_tuple(after), self._settings.level(isolation)
        return AsyncTransactionScope(
            self._driver, lambda: _operations.begin(self._settings, id, session, level)
        )

    def step(
        self,
        tokens: Tokens | None = None,
        *,
        id: str | None = None,  # noqa: A002
        after: Tokens = (),
        isolation: Isolation | None = None,
    ) -> AsyncTransactionScope:
        """Run one function of a DAG: ``async with client.step(token) as txn``.

        Without a token the step begins a transaction; ``id`` and ``after`` mean the same as for
        `transaction`. With tokens it continues their transaction. Several tokens of parallel functions
        join the branches. The transaction commits with the strongest ``isolation`` of all steps.

        The transaction does not commit at the end of the block. ``txn.token`` is then the token for the
        next functions. If the block raises, the transaction is aborted on all nodes.
        """
        given, session = None if tokens is None else as_tuple(tokens), as_tuple(after)
        level = self._settings.level(isolation)

        def begin() -> Flow[Attempt]:
            return _operations.step(self._settings, given, id, session, level)

        return AsyncTransactionScope(self._driver, begin, hands_on=True)

    def join(self, tokens: Tokens, *, isolation: Isolation | None = None) -> AsyncTransactionScope:
        """Run the last function of a DAG: ``async with client.join(tokens) as txn``.

        The transaction continues as in `step`, and commits at the end of the block.
        """
        given, level = as_tuple(tokens), self._settings.level(isolation)
        return AsyncTransactionScope(
            self._driver, lambda: _operations.join(self._settings, given, level)
        )

    async def run(
        self,
        function: Callable[[AsyncTransaction], Awaitable[T]],
        *,
        retries: int | RetryPolicy | None = None,
        id: str | None = None,  # noqa: A002
        after: Tokens = (),
        deadline: float = _operations.RUN_DEADLINE_S,
        isolation: Isolation | None = None,
        serializer: Serializer | None = "json",
        fingerprint: str | bytes | None = None,
    ) -> Result[T]:
        """Run a coroutine function in a transaction, and retry until the transaction has committed.

        The function may run several times, so all its effects should go through the transaction. Errors
        that a retry can cure are retried under the same id, after a random pause that grows. Any other
        error aborts the transaction and is raised. No retry begins later than ``deadline`` seconds after
        the call.

        An ``id`` of your own takes effect once across calls and processes. If it has taken effect, the
        function does not run, and the result has ``replayed`` set.

        ``isolation`` is that of `transaction`. A conflict is retried at once.

        If there is an ``id``, the transaction stores the function's value, and a replay returns that
        value. ``serializer`` says how: as ``"json"``, ``"pickle"`` or ``"bytes"``, or not at all if it
        is ``None``. ``fingerprint`` stands for the function's arguments: if the id has taken effect with
        another fingerprint, ``InvalidRequest`` is raised.

        Raises ``OutcomeUnknown`` if the commit was sent and its outcome did not become known in time.
        """
        _user_functions.check_coroutine_function(function)
        options = RunOptions(retries, id, after, deadline, isolation, serializer, fingerprint)
        return await self._run(function, options)

    async def _run(
        self, function: Callable[[AsyncTransaction], Awaitable[T]], options: RunOptions
    ) -> Result[T]:
        def call(attempt: Attempt) -> Awaitable[T]:
            return function(AsyncTransaction(self._driver, attempt))

        done = await self._driver.drive(_operations.run(self._settings, call, options))
        return Result(done.id, done.value, done.replayed, done.attempts, done.token)

    @overload
    async def run_dag(
        self,
        dag: Callable[[str], Awaitable[Uncommitted[T]]],
        *,
        retries: int | RetryPolicy | None = None,
        id: str | None = None,
        deadline: float = _operations.RUN_DEADLINE_S,
        isolation: Isolation | None = None,
        serializer: Serializer | None = "json",
        fingerprint: str | bytes | None = None,
    ) -> Result[T]: ...

    @overload
    async def run_dag(
        self,
        dag: Callable[[str], Awaitable[T]],
        *,
        retries: int | RetryPolicy | None = None,
        id: str | None = None,
        deadline: float = _operations.RUN_DEADLINE_S,
        isolation: None = None,
        serializer: Serializer | None = "json",
        fingerprint: str | bytes | None = None,
    ) -> Result[T]: ...

    async def run_dag(
        self,
        dag: Callable[[str], Awaitable[Any]],
        *,
        retries: int | RetryPolicy | None = None,
        id: str | None = None,  # noqa: A002
        deadline: float = _operations.RUN_DEADLINE_S,
        isolation: Isolation | None = None,
        serializer: Serializer | None = "json",
        fingerprint: str | bytes | None = None,
    ) -> Result[Any]:
        """Run a DAG of functions as one transaction, and retry all of them together.

        ``dag(id)`` runs the functions once, by any means. The first function begins with
        ``step(id=id)``, and the others continue with tokens. ``dag`` has to raise the functions' errors,
        as the futures of `concurrent.futures` do.

        Either the last function commits, or ``dag`` returns ``Uncommitted(value, tokens)`` and this
        method commits. Only then, ``isolation`` has an effect, and the value is stored as `run` does.
        The other options are those of `run`.

        The id takes effect at most once. When a retry has committed, an earlier try can no longer
        commit.
        """
        _user_functions.check_coroutine_function(dag)
        options = RunOptions(retries, id, (), deadline, isolation, serializer, fingerprint)
        done = await self._driver.drive(_operations.run_dag(self._settings, dag, options))
        return Result(done.id, done.value, done.replayed, done.attempts, done.token)

    async def resolve(self, what: str | OutcomeUnknown, *, deadline: float | None = None) -> Outcome:
        """Find the outcome of a transaction, given its ``OutcomeUnknown`` or its id.

        The question itself decides an open id: if no attempt runs and there is no outcome, the outcome
        becomes ABORTED. While an attempt still runs there is no outcome; then ``OutcomeUnknown`` is
        raised when the deadline has passed.
        """
        return await self._driver.drive(_operations.resolve(self._settings, what, deadline))

    async def get(self, key: str) -> bytes | None:
        """Read one key without a transaction; ``None`` if the key has no value."""
        values = await self.get_many([key])
        return values[key]

    async def get_many(self, keys: Iterable[str]) -> dict[str, bytes | None]:
        """Read several keys without a transaction; the result is read-atomic."""
        return await self._driver.drive(_key_values.read(self._settings, None, keys))

    async def put(
        self,
        key: str,
        value: Value,
        *,
        ttl: float | None = None,
        expires_at: datetime | None = None,
        expected: Value | AnyValue | None = ANY_VALUE,
    ) -> None:
        """Write one key and commit at once. The options are those of `AsyncTransaction.put`."""
        if isinstance(expected, AnyValue):
            await self.put_many({key: value}, ttl=ttl, expires_at=expires_at)
            return

        async def write(txn: AsyncTransaction) -> None:
            await txn.put(key, value, ttl=ttl, expires_at=expires_at, expected=expected)

        await self._run(write, RunOptions())

    async def put_if_absent(
        self,
        key: str,
        value: Value,
        *,
        ttl: float | None = None,
        expires_at: datetime | None = None,
    ) -> bool:
        """Write a key if it is missing, and commit at once. Returns whether it was missing."""

        async def write(txn: AsyncTransaction) -> bool:
            return await txn.put_if_absent(key, value, ttl=ttl, expires_at=expires_at)

        return cast(bool, (await self._run(write, RunOptions())).value)

    async def put_many(
        self,
        writes: Mapping[str, Value],
        *,
        ttl: float | None = None,
        expires_at: datetime | None = None,
    ) -> None:
        """Write several keys and commit them together, at once.

        If the answer is lost, it is not known whether the writes took effect. Use a transaction where
        that matters.
        """
        lifetime = lifetime_of(ttl, expires_at)
        await self._driver.drive(_key_values.write(self._settings, None, writes, lifetime))

    async def delete(self, key: str) -> None:
        """Delete one key and commit at once."""
        await self.delete_many([key])

    async def delete_many(self, keys: Iterable[str]) -> None:
        """Delete several keys together, and commit at once."""
        await self._driver.drive(_key_values.delete(self._settings, keys))

    async def update(
        self,
        key: str,
        function: Callable[[bytes | None], bytes | None],
        *,
        ttl: float | None = None,
        id: str | None = None,  # noqa: A002
        deadline: float = _operations.RUN_DEADLINE_S,
    ) -> bytes | None:
        """Replace a key's value by what a plain function makes of it, and lose no other update.

        ``None`` stands for a missing key, also as the function's result. The function runs again if the
        value has changed meanwhile. Returns the new value. ``id`` and ``deadline`` are those of `run`.
        """

        async def change(txn: AsyncTransaction) -> bytes | None:
            old = await txn.get(key)
            new = function(old)
            if new is not None:
                await txn.put(key, new, ttl=ttl)
            elif old is not None:
                await txn.delete(key)
            return new

        return (await self._run(change, self._guarded(id, deadline, "bytes"))).value

    async def increment(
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
        often it is tried; ``id`` and ``deadline`` are those of `run`.
        """

        async def add(txn: AsyncTransaction) -> int:
            total = _counters.total(key, await txn.get(key), by)
            await txn.put(key, b"%d" % total, ttl=ttl)
            return total

        done = await self._run(add, self._guarded(id, deadline, "json"))
        if done.value is None:
            raise AlreadyCommitted("the increment has taken effect, and its sum was not stored", done.id)
        return done.value

    def _guarded(self, chosen_id: str | None, deadline: float, serializer: Serializer) -> RunOptions:
        """Make the options of a run that loses no update."""
        level = max(self._settings.isolation, Level.UPDATE_ATOMIC)
        return RunOptions(
            id=chosen_id, deadline=deadline, isolation=level.isolation, serializer=serializer
        )

    @overload
    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        limit: int | None = None,
        values: Literal[False] = False,
    ) -> AsyncIterator[str]: ...

    @overload
    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        limit: int | None = None,
        values: Literal[True],
    ) -> AsyncIterator[tuple[str, bytes]]: ...

    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        limit: int | None = None,
        values: bool = False,
    ) -> AsyncIterator[Any]:
        """Iterate over keys as `AsyncTransaction.scan` does, without a transaction.

        The scan reads up to 1,000 keys at once. Each of these pages is read-atomic, and later ones can
        show newer commits.
        """
        return self._scan(Scanner(prefix, start_after, limit, values))

    async def _scan(self, scanner: Scanner) -> AsyncIterator[Any]:
        while not scanner.is_done:
            for found in await self._driver.drive(scanner.next_page(self._settings, None)):
                yield found

    def consume(self, topic: str, group: str, *, poll: float | None = None) -> AsyncIterator[Message]:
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

    async def _consume(self, consumer: Consumer) -> AsyncIterator[Message]:
        while messages := await self._driver.drive(consumer.take()):
            for message in messages:
                yield message
                await self._driver.drive(consumer.acknowledge(message))

    async def aclose(self) -> None:
        """Close the sockets and remove their files."""
        self._driver.exchange.close()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.aclose()
