# Generated from aio/_client.py by tools/generate_blocking.py. Do not edit.
"""The blocking client."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import weakref
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from types import TracebackType
from typing import Any, Literal, TypeVar, cast, overload

from aft import _telemetry
from aft._flows.attempts import operations
from aft._flows.base import counters
from aft._flows.base.options import Options
from aft._flows.base.settings import Settings, checked_deadline, settings_for
from aft._flows.queue import messages
from aft._flows.queue.consumers import Loop
from aft._flows.queue.messages import GroupStatus, Message, Peeker
from aft._flows.queue.pools import kind_of_consumer
from aft._flows.requests import autocommit
from aft._flows.requests.locks import LockStatus, lock_status
from aft._flows.requests.waiting import Line, check_is_open
from aft._flows.requests.watches import WHAT, Watcher
from aft._flows.running import client_override, nesting
from aft._flows.running.scans import Scanner
from aft._functions.calls import given
from aft._functions.streams import renewing_partial
from aft._lock import Lock
from aft._maps import Map
from aft._protocol.arguments import (
    DELETION,
    UNLIMITED,
    Lifetime,
    bytes_of,
    checked_key,
    distinct_keys,
    encoded_writes,
    lifetime_of,
)
from aft._protocol.encoding import (
    TRACEPARENT,
    field,
    get_many_step,
    get_step,
    joined,
    put_step,
)
from aft._protocol.flow import Flow, NeedsId
from aft._protocol.replies import error_of, value_in, values_of
from aft._protocol.sidecar import CHECKED_BYTES_MIN, SidecarInfo, check_sizes
from aft._runner import Runner
from aft._transport.driver import Driver, Transport, turn
from aft._transport.local import LocalTransport
from aft._transport.targets import Credentials, Remote, target_of
from aft.codecs import BYTES, Codec, V, Value, checked_codec, decoded
from aft.errors import AlreadyCommitted, RetryableError
from aft.policy import (
    DEADLINE_S,
    RESTART_DEADLINE_S,
    RUN_DEADLINE_S,
    Isolation,
    Nested,
    Retry,
)
from aft.transaction import ANY_VALUE, AnyValue, Transaction

__all__ = ["Client"]

W = TypeVar("W")
F = TypeVar("F", bound=Callable[..., Any])


class Client(Runner[V]):
    """Blocking client of the sidecar on this machine.

    One client serves all threads of a process, and keeps working in a forked process. The constructor
    opens no socket; the first request does.

    A client can be pickled: the copy has the same options, and sockets of its own.

    `get`, `put` and their relatives commit at once. They never join a running transaction.
    """

    def __init__(
        self,
        ipc_dir: str | os.PathLike[str] | None = None,
        *,
        deadline: float = DEADLINE_S,
        commit_deadline: float | None = None,
        restart_deadline: float = RESTART_DEADLINE_S,
        isolation: Isolation | None = None,
        codec: Codec[V] | None = None,
        nested: Nested = "join",
        on_retry: Callable[[Retry], object] | None = None,
        credentials: Credentials | None = None,
        fresh: bool = False,
    ) -> None:
        """Make a client of the sidecar whose ``--ipc-dir`` is ``ipc_dir``.

        The default of ``ipc_dir`` is the environment variable ``AFT_IPC_DIR``. Without it, the default
        is ``/requests``. If that directory is missing, this user's running ``aft dev`` takes its place.

        ``deadline`` is the longest wait for one answer, in seconds; a commit or an abort can take
        longer. ``commit_deadline`` is how long the client repeats a commit whose outcome is not known,
        in seconds; the default is 15, or ``deadline`` if that is longer. ``isolation`` is the level of
        calls that name none. Without it, they have the default level: see `transaction`.

        ``restart_deadline`` is how long `get`, `put` and their relatives wait for a sidecar that drains
        or restarts, in seconds. With 0, they raise at once. Conditional writes wait for 30 seconds
        instead, and `update` and `increment` for their own ``deadline``.

        ``codec`` turns values into bytes and back; the default is `BYTES`. ``nested`` is the default of
        `run`. ``on_retry`` is a plain function that receives a `Retry` before each retry; its exceptions
        are only logged. ``fresh`` is the default of all reads and transactions: see `get`.

        A URL in place of the directory names a sidecar on any machine: ``grpc://HOST:PORT``,
        ``http://HOST:PORT``, or with TLS ``grpcs://`` and ``https://``. ``credentials`` has the token
        and the certificates for such a sidecar. ``unix:///DIR`` is a directory.
        """
        self._settings = settings_for(
            deadline, commit_deadline, isolation, codec, nested, on_retry, restart_deadline, fresh
        )
        self._driver = Driver(_transport_for(ipc_dir, credentials))
        self._settings.session.transport = weakref.ref(self._driver.transport)

    @classmethod
    def _with_driver(cls, driver: Driver, settings: Settings) -> Client[Any]:
        """Make a client that uses another driver, such as that of the in-memory sidecar."""
        client = cls.__new__(cls)
        client._settings = settings
        client._driver = driver
        if settings.session.transport() is None:
            settings.session.transport = weakref.ref(driver.transport)
        return client

    def __repr__(self) -> str:
        settings = self._settings
        codec = "" if settings.codec is BYTES else f", codec={settings.codec!r}"
        level = "" if settings.isolation is None else f", isolation={settings.isolation.isolation!r}"
        options = f"deadline={settings.deadline_s:g}{level}{codec}"
        return f"{type(self).__name__}({self._driver.transport.address!r}, {options})"

    def with_codec(self, codec: Codec[W]) -> Client[W]:
        """Give a client with another codec. Both clients share their sockets, and close together."""
        settings = dataclasses.replace(self._settings, codec=checked_codec(codec))
        return self._with_driver(self._driver, settings)

    @overload
    def map(self, prefix: str, *, codec: None = None) -> Map[V]: ...

    @overload
    def map(self, prefix: str, *, codec: Codec[W]) -> Map[W]: ...

    def map(self, prefix: str, *, codec: Codec[Any] | None = None) -> Map[Any]:
        """Give the keys that begin with ``prefix`` as a mapping. The default codec is the client's."""
        return Map(self, prefix, self._settings.codec if codec is None else checked_codec(codec))

    def _enclosing_or_self(self) -> Transaction[V] | Client[V]:
        """Give the transaction that runs in this context, or else this client."""
        driver = client_override.driver_for(self._driver, self._driver.transport)
        attempt = nesting.enclosing(driver.transport.address)
        if attempt is None:
            return self
        # As a decorated function, a map of another client keeps that client's level.
        if self._settings.session is not attempt.settings.session:
            attempt.raise_level(self._settings.isolation)
        return Transaction(driver, attempt, self._settings.codec)

    def get(self, key: str, *, fresh: bool | None = None) -> V | None:
        """Read one key without a transaction; ``None`` if the key has no value.

        The read sees this client's own commits. A ``fresh`` read sees each commit that was acknowledged
        before the call, on any node. On a shared store, this costs a look at the store.
        """
        settings = self._settings
        session = settings.session
        # A subclass may have overridden only `get_many`.
        if fresh or settings.asks_store or session.news is not session.seen or type(self) is not Client:
            return (self.get_many([key], **given(fresh=fresh)))[key]
        request = get_step(checked_key(key))
        if _telemetry.is_on():
            request += _trace_field()
        try:
            data: Any = value_in(self._driver.transport.transact(request, settings.deadline_s))
        except RetryableError as error:
            data = value_in(self._driver.drive(autocommit.read_again(settings, request, error)))
        value: V | None = (
            data if settings.codec is BYTES or data is None else decoded(settings.codec, key, data)
        )
        return value

    def get_many(self, keys: Iterable[str], *, fresh: bool | None = None) -> dict[str, V | None]:
        """Read several keys as `get` does; the result is read-atomic."""
        settings, distinct = self._settings, distinct_keys(keys)
        if not distinct:
            return {}
        request = get_many_step(distinct)
        if _telemetry.is_on():
            request += _trace_field()
        if fresh or settings.asks_store or settings.session.news is not settings.session.seen:
            read = autocommit.read(settings, self._driver.transport, request, fresh)
            return values_of((self._driver.drive(read)).results[0], settings.codec)
        try:
            reply = self._driver.transport.transact(request, settings.deadline_s)
            if reply.HasField("error"):
                raise error_of(reply, None)
        except RetryableError as error:
            reply = self._driver.drive(autocommit.read_again(settings, request, error))
        return values_of(reply.results[0], settings.codec)

    def ttl(self, key: str) -> float | None:
        """Give the rest of a key's lifetime, as `Transaction.ttl` does, without a transaction."""
        return self._driver.drive(autocommit.ttl(self._settings, self._driver.transport, key))

    def put(
        self,
        key: str,
        value: V | Value,
        *,
        ttl: float | None = None,
        expires_at: datetime | None = None,
        expected: V | Value | AnyValue | None = ANY_VALUE,
        keep_ttl: bool = False,
    ) -> None:
        """Write one key and commit at once. The options are those of `Transaction.put`."""
        if expected is not ANY_VALUE:
            lifetime = lifetime_of(ttl, expires_at, keep_ttl)
            self._run(lambda txn: txn._put_if(key, value, expected, lifetime), Options())
        elif ttl is None and expires_at is None and not keep_ttl:
            is_plain = type(self) is Client and self._settings.codec is BYTES
            if is_plain and type(value) is bytes and len(value) < CHECKED_BYTES_MIN:
                self._commit(put_step([(checked_key(key), value, UNLIMITED)]))
            else:
                self.put_many({key: value})
        else:
            self.put_many(
                {key: value}, **given(ttl=ttl, expires_at=expires_at, keep_ttl=keep_ttl or None)
            )

    def put_if_absent(
        self, key: str, value: V | Value, *, ttl: float | None = None, expires_at: datetime | None = None
    ) -> bool:
        """Write a key if it is missing, and commit at once. Returns whether it was missing."""
        lifetime, data = lifetime_of(ttl, expires_at), bytes_of(self._settings.codec, key, value)
        write = autocommit.put_if_absent(self._settings, self._driver.transport, key, data, lifetime)
        return self._driver.drive(write)

    def put_many(
        self,
        writes: Mapping[str, V | Value],
        *,
        ttl: float | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
    ) -> None:
        """Write several keys and commit them together, at once.

        The call waits for a sidecar that drains or restarts. If the sidecar is killed before it answers,
        it may be unknown whether the writes took effect. Use a transaction where that matters.
        """
        self._write(writes, lifetime_of(ttl, expires_at, keep_ttl), self._settings.codec)

    def delete(self, key: str) -> None:
        """Delete one key and commit at once."""
        self.delete_many([key])

    def delete_many(self, keys: Iterable[str]) -> None:
        """Delete several keys together, and commit at once."""
        self._write(dict.fromkeys(distinct_keys(keys), b""), DELETION, BYTES)

    def _write(self, writes: Mapping[str, Any], lifetime: Lifetime, codec: Codec[Any]) -> None:
        settings = self._settings
        values, size = encoded_writes(codec, writes)
        if not values:
            return
        if size >= CHECKED_BYTES_MIN:
            self._driver.drive(check_sizes(self._driver.transport, values, size, settings.deadline_s))
        self._commit(put_step([(key, bytes(value), lifetime) for key, value in values.items()]))

    def _commit(self, fields: list[bytes]) -> None:
        if _telemetry.is_on():
            fields.append(_trace_field())
        settings = self._settings
        if settings.session.news is not settings.session.seen:
            # The write must come after the client's earlier ones, which this node may not know.
            fields.append(settings.session.fields(self._driver.transport.is_local))
        request = joined(fields)
        try:
            if settings.renews_address:
                # The child ends at a refused login. The next child can repeat only a write with an id.
                raise NeedsId
            reply = self._driver.transport.transact(request, settings.deadline_s)
            if reply.HasField("error"):
                raise error_of(reply, None)
            settings.session.add(reply.token, self._driver.transport.is_local)
            return
        except (RetryableError, NeedsId) as error:
            again = autocommit.write_again(settings, self._driver.transport, request, error)
        self._driver.drive(again)

    def update(
        self,
        key: str,
        function: Callable[[V | None], V | None],
        *,
        ttl: float | None = None,
        id: str | None = None,  # noqa: A002
        deadline: float = RUN_DEADLINE_S,
        scope: str | None = None,
        keep_ttl: bool = False,
        remember: float | timedelta | None = None,
    ) -> V | None:
        """Do what `Transaction.update` does, and commit at once.

        The function runs again if the value has changed meanwhile. ``id``, ``scope``, ``remember`` and
        ``deadline`` are those of `run`.
        """
        codec, lifetime = self._settings.codec, lifetime_of(ttl, None, keep_ttl)
        options = Options(id, scope, serializer="bytes", remember=remember)
        options.name, options.keys = f"update {checked_key(key)}", (key,) if id is not None else ()

        def change(txn: Transaction[V]) -> bytes | None:
            return self._driver.drive(operations.update(txn._attempt, key, function, lifetime, codec))

        with turn(self._driver.transport.address, key, checked_deadline(deadline)) as left_s:
            options.deadline = left_s
            done = self._run(renewing_partial(change, function), options)
        if not done.has_value:
            raise AlreadyCommitted(
                "the update has taken effect, and its value is not stored", done.id, done.token
            )
        return None if done.value is None else decoded(codec, key, done.value)

    def increment(
        self,
        key: str,
        by: int = 1,
        *,
        ttl: float | None = None,
        id: str | None = None,  # noqa: A002
        deadline: float = RUN_DEADLINE_S,
        scope: str | None = None,
        keep_ttl: bool = False,
        remember: float | timedelta | None = None,
    ) -> int:
        """Do what `Transaction.increment` does, and commit at once.

        An increment with an ``id`` counts once, however often it is tried. The same id with another key
        or amount raises ``IdReused``. ``id``, ``scope``, ``remember`` and ``deadline`` are those of
        `run`.
        """
        transport, options = (
            self._driver.transport,
            Options(id, scope, deadline=deadline, remember=remember),
        )
        lifetime = lifetime_of(ttl, None, keep_ttl)
        counters.check_addition(self._settings.codec)
        add = autocommit.increment(self._settings, transport, checked_key(key), by, lifetime, options)
        if transport.limits is not None:
            # This sidecar lets the increments of a key take turns.
            return self._driver.drive(add)
        with turn(transport.address, key, checked_deadline(deadline)) as left_s:
            options.deadline = left_s
            return self._driver.drive(add)

    @overload
    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        end_before: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        values: Literal[False] = False,
        fresh: bool | None = None,
    ) -> Iterator[str]: ...

    @overload
    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        end_before: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        values: Literal[True],
        fresh: bool | None = None,
    ) -> Iterator[tuple[str, V]]: ...

    def scan(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        end_before: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        values: bool = False,
        fresh: bool | None = None,
    ) -> Iterator[Any]:
        """Iterate over keys as `Transaction.scan` does, without a transaction.

        The scan reads up to 1,000 keys at once. Each of these pages is read-atomic, and later ones can
        show newer commits. ``fresh`` works as in `get`.
        """
        return self._scan(
            Scanner(prefix, start_after, limit, values, self._settings.codec, fresh, end_before, reverse)
        )

    def items(
        self,
        prefix: str = "",
        *,
        start_after: str | None = None,
        end_before: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        fresh: bool | None = None,
    ) -> Iterator[tuple[str, V]]:
        """Iterate over the keys that begin with ``prefix`` and their values, as `scan` does."""
        bounds = given(
            start_after=start_after, end_before=end_before, reverse=reverse or None, limit=limit
        )
        return self.scan(prefix, values=True, **bounds, **given(fresh=fresh))

    def _scan(self, scanner: Scanner | Peeker) -> Iterator[Any]:
        while not scanner.is_done:
            page = scanner.next_page(self._settings, self._driver.transport)
            yield from self._driver.drive(page)

    def watch(
        self, keys: Iterable[str] | None = None, *, prefix: str | None = None
    ) -> Generator[dict[str, V | None], None, None]:
        """Iterate over the states of some keys: the present one, and then one after each change.

        With ``keys``, each dict has all of these keys. With ``prefix``, the first dict has all keys that
        begin so, and each later one has those that have changed. ``None`` stands for a missing key.

        Each state is read-atomic. A watch may skip states, but never goes back, and always arrives at
        the last one. The loop outlasts restarts, and ends when the client is closed.
        """
        return self._watch(Watcher(keys, prefix))

    def _watch(self, watcher: Watcher) -> Generator[dict[str, V | None], None, None]:
        driver, settings = self._driver, self._settings
        check_is_open(driver.waits)
        driver.drive(watcher.prepare(settings, driver.transport, driver.waits))
        with driver.apart(may_share=True) as own:
            line = Line(settings, own.transport, driver.waits, WHAT)
            try:
                while (state := own.drive(watcher.next_state(line))) is not None:
                    yield state
            finally:
                own.drive(watcher.stop(line))

    def consume(
        self,
        topic: str,
        group: str,
        *,
        poll: float | None = None,
        wait: float | None = None,
        lease: float | None = None,
        auto_ack: bool = True,
        held: int | None = None,
        job_timeout: float | None = None,
    ) -> Generator[Message, None, None]:
        """Iterate over the messages that committed transactions have emitted to a topic.

        A message is acknowledged when the loop asks for the next one, or by `Transaction.ack`. If
        the loop ends before that, the group receives the message again after a pause. So each message
        arrives at least once. Its ``id`` lets the receiver take it once.

        One consumer of a group is active and gets the messages in order, unless the group is shared. A
        thread renews the consumer's lease while the loop's body runs. The message of a dead consumer
        comes again after at most ``lease`` seconds; the default is 30. With ``job_timeout``, the
        renewals end this number of seconds after a delivery, and the message can be delivered again.
        Until it is, a late acknowledgement counts.

        With ``auto_ack=False``, the loop acknowledges nothing: `ack`, `fail` or `Transaction.ack`
        ends each message. The loop holds up to ``held`` messages, by default 100, and then waits for
        room. It renews them beyond its own end. After ``break``, they stay for one more lease. Its
        ``job_timeout`` counts from the beginning of a job, and a job that still runs keeps its room.

        Each group receives all messages that commit while it exists. Without `declare_group`, a group
        exists from its first request until 7 days after its last one.

        The iteration ends when the client is closed, or when no message has come for ``wait`` seconds
        and none is paused; by default at once. A loop that waits outlasts restarts of the sidecar and
        the store, and then begins its wait again.

        With any ``poll`` above 0, the wait has no end by default.
        """
        return self._consume(Loop(topic, group, poll, wait, lease, auto_ack, held, job_timeout))

    def _consume(self, loop: Loop) -> Generator[Message, None, None]:
        driver, settings = self._driver, self._settings
        check_is_open(driver.waits)
        kind = driver.drive(
            kind_of_consumer(loop, settings, driver.transport, driver.waits, driver.has_tasks)
        )
        if kind is None:
            return
        with contextlib.ExitStack() as last, driver.apart() as own:
            consumer = kind(loop, Line(settings, own.transport, driver.waits, loop.what))
            last.callback(consumer.free_client)
            try:
                # No variable keeps the message: a pool notices when the program drops it.
                while (taken := [own.drive(consumer.take())])[0] is not None:
                    yield cast(Message, taken.pop())
            except BaseException as error:
                consumer.note_exit(error)
                raise
            finally:
                own.drive(consumer.leave())

    def ack(self, message: Message) -> None:
        """Acknowledge a message at once, without a transaction.

        Raises ``UnexpectedValue`` with the reason ``message_lost`` if the group gets the message again.
        Raises ``OutcomeUnknown`` after an outage of ``restart_deadline`` seconds, as `fail` does.
        """
        driver = self._driver
        driver.drive(messages.acknowledge(self._settings, driver.transport, driver.waits, message))

    def fail(
        self,
        message: Message,
        *,
        delay: float | timedelta | None = None,
        error: str | BaseException | None = None,
    ) -> None:
        """Give a message back as failed, in any loop. The loop goes on.

        The message comes again after ``delay`` seconds, at most a day, or else after the pause of its
        group. After its last delivery, it becomes a dead letter. The message's history keeps the first
        1,000 bytes of ``error``.
        """
        driver = self._driver
        driver.drive(
            messages.fail(self._settings, driver.transport, driver.waits, message, delay, error)
        )

    def declare_group(
        self,
        topic: str,
        group: str,
        *,
        deliveries_max: int | None = None,
        dead_letter_topic: str | None = None,
        shared: bool = False,
        pause: float | None = None,
        pause_max: float | None = None,
        limit: int | None = None,
    ) -> None:
        """Create or change a group, which receives each message that commits until `remove_group`.

        The consumers of a ``shared`` group work at the same time. A failed message comes again after
        ``pause`` seconds, by default 1. Each further failure doubles the pause up to ``pause_max``, by
        default 300, or ``pause`` if that is longer. After ``deliveries_max`` deliveries without an
        acknowledgement, a message goes to the topic ``dead_letter_topic``. Give both options, or
        neither. All consumers of a shared group together hold at most ``limit`` messages.
        """
        step = messages.declaration(
            topic, group, deliveries_max, dead_letter_topic, shared, pause, pause_max, limit
        )
        self._driver.drive(messages.declare(self._settings, self._driver.transport, step))

    def groups(self, topic: str | None = None) -> list[GroupStatus]:
        """List the groups of a topic, or of all topics, with their backlogs."""
        return self._driver.drive(messages.groups(self._settings, self._driver.transport, topic))

    def peek(self, topic: str, group: str, *, dead_letters: bool = False) -> Iterator[Message]:
        """Iterate over the unhandled messages of a group, or its dead letters, and change nothing."""
        return self._scan(Peeker(topic, group, dead_letters))

    def explain(self, topic: str, group: str, id: str) -> Message | None:  # noqa: A002
        """Give a group's unhandled message or dead letter with its ``history``, or else ``None``."""
        return self._ask(messages.explain, topic, group, id)

    def redrive(self, topic: str, group: str, ids: Iterable[str] | None = None) -> int:
        """Send a group's dead letters to it again: all, or those with ``ids``. Returns their number."""
        return self._ask(messages.redrive, topic, group, ids)

    def pause_group(self, topic: str, group: str) -> None:
        """Give a group's consumers no further message until `resume_group`. Running jobs go on."""
        self._ask(messages.set_paused, topic, group, True)

    def resume_group(self, topic: str, group: str) -> None:
        """End the pause of a group. A declaration does not."""
        self._ask(messages.set_paused, topic, group, False)

    def purge(self, topic: str, group: str | None = None, dead_letters: bool = False) -> int:
        """Drop a group's unhandled messages, also delayed and held ones, or else its dead letters.

        Without ``group``, the call concerns all groups, or the topic if it has none. Returns the count.
        """
        return self._ask(messages.purge, topic, group, dead_letters)

    def drop(self, topic: str, group: str, ids: Iterable[str]) -> int:
        """Drop some unhandled messages or dead letters of a group. Returns how many there were."""
        return self._ask(messages.drop, topic, group, ids)

    def _ask(self, flow: Callable[..., Flow[W]], *arguments: object) -> W:
        return self._driver.drive(flow(self._settings, self._driver.transport, *arguments))

    def remove_group(self, topic: str, group: str) -> None:
        """Remove a group, so that no message waits for it."""
        self._driver.drive(messages.remove_group(self._settings, topic, group))

    def lock(self, name: str, ttl: float = 30, *, wait: float | None = None) -> Lock:
        """Take a lock for the time of a block: ``with client.lock(name) as lock``.

        Holders get the lock in the order of their requests. After ``wait`` seconds, ``LockHeld`` is
        raised; by default, the wait has no end. A thread renews the lease, which ends ``ttl`` seconds
        after its last renewal. The lock is not reentrant.

        A holder that is paused can lose the lock without noticing. So write with
        ``run(function, lock=lock)``, and give ``lock.token`` to other systems.
        """
        return Lock(self._driver, self._settings, name, ttl, wait)

    def lock_status(self, name: str) -> LockStatus:
        """Give the token, the lease and the number of waiters of a lock, and change nothing."""
        return self._driver.drive(lock_status(self._settings, self._driver.transport, name))

    def info(self) -> SidecarInfo:
        """Ask the sidecar for its version, and for what it and its store can do."""
        return self._driver.drive(autocommit.info(self._settings))

    def function(self, body: F, /) -> F:
        """Let DAGs call a function, which then uses this client. See `aft.dag.function`."""
        from aft import dag  # It imports this module, and most programs do not need it.

        return dag.function(body, client=self)

    def close(self) -> None:
        """End the client's waits, close the sockets, and remove their files.

        Each loop of `consume` ends. The client keeps working for the jobs that such a loop has begun,
        and closes after the last one. The call does not wait for that.
        """
        self._driver.close()

    def __enter__(self) -> Client[V]:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._driver.waits.end_uses_here()
        self.close()


def _trace_field() -> bytes:
    return field(TRACEPARENT, _telemetry.traceparent().encode())


def _transport_for(where: str | os.PathLike[str] | None, credentials: Credentials | None) -> Transport:
    target = target_of(where, credentials)
    if not isinstance(target, Remote):
        return LocalTransport(target)
    # Most programs use local sockets, and should not wait for this import.
    from aft._transport.network import NetworkTransport

    return NetworkTransport(target)
