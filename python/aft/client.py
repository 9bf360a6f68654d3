# Generated from aio/_client.py by tools/generate_blocking.py. Do not edit.
"""The blocking client."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Callable
from types import TracebackType
from typing import Any, TypeVar, overload

from aft import _nesting, _operations, _user_functions
from aft._abilities import SidecarInfo
from aft._attempt import Attempt
from aft._autocommit import Autocommit
from aft._driver import Driver
from aft._effects import Flow
from aft._exchanges import exchange_for
from aft._flows import Settings
from aft._isolation import Isolation
from aft._map import Map
from aft._nesting import Nested
from aft._network.target import Credentials
from aft._operations import RunOptions
from aft._stored_results import Serializer
from aft.codecs import BYTES, Codec, V, checked_codec
from aft.errors import OutcomeUnknown
from aft.policy import Retry, RetryPolicy
from aft.results import Outcome, Result, Uncommitted
from aft.tokens import Tokens, as_tuple
from aft.transaction import Transaction, TransactionScope

__all__ = ["Client"]

T = TypeVar("T")
W = TypeVar("W")
F = TypeVar("F", bound=Callable[..., Any])


class Client(Autocommit[V]):
    """Blocking client of the sidecar on this machine.

    One client serves all threads of a process, and keeps working in a forked process. The constructor
    opens no socket; the first request does.

    A client can be pickled: the copy has the same options, and sockets of its own.
    """

    def __init__(
        self,
        ipc_dir: str | os.PathLike[str] | None = None,
        *,
        deadline: float = _operations.DEADLINE_S,
        commit_deadline: float | None = None,
        restart_deadline: float = _operations.RESTART_DEADLINE_S,
        isolation: Isolation = "read-atomic",
        codec: Codec[V] | None = None,
        nested: Nested = "join",
        on_retry: Callable[[Retry], object] | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        """Make a client of the sidecar whose ``--ipc-dir`` is ``ipc_dir``.

        The default of ``ipc_dir`` is the environment variable ``AFT_IPC_DIR``, or else ``/requests``.
        ``deadline`` is the longest wait for one answer, in seconds. ``commit_deadline`` is how long the
        client repeats a commit whose outcome is not known, in seconds; the default is 15. ``isolation``
        is the isolation of transactions that name none.

        ``restart_deadline`` is how long `get`, `put` and their relatives wait for a sidecar that drains
        or restarts, in seconds. With 0, they raise at once.

        ``codec`` turns values into bytes and back; the default is `BYTES`. ``nested`` is the default of
        `run`. ``on_retry`` is a plain function that receives a `Retry` before each retry; its exceptions
        are only logged.

        A URL in place of the directory names a sidecar on any machine: ``grpc://HOST:PORT``,
        ``http://HOST:PORT``, or with TLS ``grpcs://`` and ``https://``. ``credentials`` has the token
        and the certificates for such a sidecar. ``unix:///DIR`` is a directory.
        """
        self._settings = _operations.settings_for(
            deadline, commit_deadline, isolation, codec, nested, on_retry, restart_deadline
        )
        self._driver = Driver(exchange_for(ipc_dir, credentials))

    @classmethod
    def _with_driver(cls, driver: Driver, settings: Settings) -> Client[Any]:
        """Make a client that uses another driver, such as that of the in-memory sidecar."""
        client = cls.__new__(cls)
        client._settings = settings
        client._driver = driver
        return client

    def __repr__(self) -> str:
        settings = self._settings
        codec = "" if settings.codec is BYTES else f", codec={settings.codec!r}"
        options = f"deadline={settings.deadline_s:g}, isolation={settings.isolation.isolation!r}{codec}"
        return f"{type(self).__name__}({self._driver.address!r}, {options})"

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
        attempt = _nesting.enclosing(self._driver.address)
        return self if attempt is None else Transaction(self._driver, attempt, self._settings.codec)

    def info(self) -> SidecarInfo:
        """Ask the sidecar for its version, and for what it and its store can do."""
        return self._driver.drive(_operations.info(self._settings))

    def transaction(
        self,
        id: str | None = None,  # noqa: A002
        *,
        after: Tokens = (),
        isolation: Isolation | None = None,
    ) -> TransactionScope[V]:
        """Begin a transaction: ``with client.transaction() as txn``.

        The transaction commits at the end of the block, and aborts if the block raises.

        ``id`` is the transaction id; the default is a new one. An id takes effect at most once, however
        often it is tried. If it has taken effect, entering the block raises ``AlreadyCommitted``. If its
        outcome is ABORTED, the transaction runs under the id's successor, which ``txn.id`` names.

        ``after`` takes session tokens. The transaction reads the commits that these tokens name, or
        newer versions, also if the commits were made on another node. The earlier commits of this client
        need no token.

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
        return TransactionScope(
            self._driver, lambda: _operations.begin(self._settings, id, session, level)
        )

    def step(
        self,
        tokens: Tokens | None = None,
        *,
        id: str | None = None,  # noqa: A002
        after: Tokens = (),
        isolation: Isolation | None = None,
    ) -> TransactionScope[V]:
        """Run one function of a DAG: ``with client.step(token) as txn``.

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

        return TransactionScope(self._driver, begin, hands_on=True)

    def join(self, tokens: Tokens, *, isolation: Isolation | None = None) -> TransactionScope[V]:
        """Run the last function of a DAG: ``with client.join(tokens) as txn``.

        The transaction continues as in `step`, and commits at the end of the block.
        """
        given, level = as_tuple(tokens), self._settings.level(isolation)
        return TransactionScope(self._driver, lambda: _operations.join(self._settings, given, level))

    def run(
        self,
        function: Callable[[Transaction[V]], T],
        *,
        retries: int | RetryPolicy | None = None,
        id: str | None = None,  # noqa: A002
        after: Tokens = (),
        deadline: float = _operations.RUN_DEADLINE_S,
        isolation: Isolation | None = None,
        serializer: Serializer | None = "auto",
        fingerprint: str | bytes | None = None,
        nested: Nested | None = None,
    ) -> Result[T]:
        """Run a function in a transaction, and retry until the transaction has committed.

        The function may run several times, so all its effects should go through the transaction. Errors
        that a retry can cure are retried under the same id, after a random pause that grows. Any other
        error aborts the transaction and is raised. No retry begins later than ``deadline`` seconds after
        the call. Until then, the call also waits for a sidecar that drains or restarts. This wait does
        not count against ``retries``.

        An ``id`` of your own takes effect once across calls and processes. If it has taken effect, the
        function does not run, and the result has ``replayed`` set.

        ``isolation`` is that of `transaction`. A conflict is retried at once.

        If there is an ``id``, the transaction stores the function's value, and a replay returns that
        value. ``serializer`` says how. ``"auto"`` stores Python's built-in data types. With any other
        value the function commits, a warning is logged once, and a replay has ``has_value`` unset.
        ``"json"``, ``"pickle"`` and ``"bytes"`` raise ``InvalidRequest`` before the commit if they
        cannot store the value. ``None`` stores nothing.

        ``fingerprint`` stands for the function's arguments: if the id has taken effect with another
        fingerprint, ``InvalidRequest`` is raised.

        ``nested`` says what the call does inside a running transaction of the same sidecar:

        - ``"join"``: the function runs once, as a part of that transaction, which commits with the
          stronger isolation of both. A call with an ``id`` is a transaction of its own.
        - ``"refuse"``: raises ``InvalidRequest``.
        - ``"separate"``: the function runs in a transaction of its own.

        Raises ``OutcomeUnknown`` if the commit was sent and its outcome did not become known in time.
        """
        _user_functions.check_function(function)
        options = RunOptions(retries, id, after, deadline, isolation, serializer, fingerprint, nested)
        return self._run(function, options)

    @overload
    def run_dag(
        self,
        dag: Callable[[str], Uncommitted[T]],
        *,
        retries: int | RetryPolicy | None = None,
        id: str | None = None,
        deadline: float = _operations.RUN_DEADLINE_S,
        isolation: Isolation | None = None,
        serializer: Serializer | None = "auto",
        fingerprint: str | bytes | None = None,
    ) -> Result[T]: ...

    @overload
    def run_dag(
        self,
        dag: Callable[[str], T],
        *,
        retries: int | RetryPolicy | None = None,
        id: str | None = None,
        deadline: float = _operations.RUN_DEADLINE_S,
        isolation: None = None,
        serializer: Serializer | None = "auto",
        fingerprint: str | bytes | None = None,
    ) -> Result[T]: ...

    def run_dag(
        self,
        dag: Callable[[str], Any],
        *,
        retries: int | RetryPolicy | None = None,
        id: str | None = None,  # noqa: A002
        deadline: float = _operations.RUN_DEADLINE_S,
        isolation: Isolation | None = None,
        serializer: Serializer | None = "auto",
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
        _user_functions.check_function(dag)
        options = RunOptions(retries, id, (), deadline, isolation, serializer, fingerprint)
        done = self._driver.drive(_operations.run_dag(self._settings, dag, options))
        return Result(
            done.id, done.value, done.replayed, done.attempts, done.token, False, done.has_value
        )

    def function(self, body: F, /) -> F:
        """Let DAGs call a function, which then uses this client. See `aft.dag.function`."""
        from aft import dag  # It imports this module, and most programs do not need it.

        return dag.function(body, client=self)

    def resolve(self, what: str | OutcomeUnknown, *, deadline: float | None = None) -> Outcome:
        """Find the outcome of a transaction, given its ``OutcomeUnknown`` or its id.

        The question itself decides an open id: if no attempt runs and there is no outcome, the outcome
        becomes ABORTED. While an attempt still runs there is no outcome; then ``OutcomeUnknown`` is
        raised when the deadline has passed.
        """
        return self._driver.drive(_operations.resolve(self._settings, what, deadline))

    def close(self) -> None:
        """Close the sockets and remove their files."""
        self._driver.exchange.close()

    def __enter__(self) -> Client[V]:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()
