# Generated from aio/_runner.py by tools/generate_blocking.py. Do not edit.
"""The methods of the blocking client that run transactions."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from typing import Any, Generic, TypeVar, overload

from aft import _telemetry
from aft._flows.attempts import committing, endings, fast_path
from aft._flows.attempts.attempt import Attempt
from aft._flows.attempts.hand_over import PLAN_TOKEN_CHARS, TOKEN_CHARS, checked_token_chars
from aft._flows.base import steps
from aft._flows.base.options import Options
from aft._flows.base.outcomes import outcome_wait_s
from aft._flows.base.settings import Settings
from aft._flows.chains import dags
from aft._flows.chains.last_function import Finish
from aft._flows.requests import autocommit
from aft._flows.running import client_override, nesting, runs
from aft._flows.running.nesting import Block
from aft._functions import calls
from aft._functions.streams import renewing_partial
from aft._lock import Lock
from aft._protocol.arguments import (
    distinct_keys,
)
from aft._protocol.encoding import Encoded
from aft._protocol.flow import Answer, Flow, known
from aft._transport.driver import Driver
from aft.codecs import V
from aft.errors import LockLost, OutcomeUnknown, WrongType, quoted
from aft.policy import (
    DUPLICATE_WAIT_S,
    RUN_DEADLINE_S,
    Isolation,
    Nested,
    RetryPolicy,
)
from aft.results import Outcome, Result, Serializer, Uncommitted
from aft.tokens import Token, Tokens, TokensOrTexts, as_tuple
from aft.transaction import Transaction, TransactionScope

T = TypeVar("T")


@contextmanager
def _fenced(options: Options, lock: Lock | None) -> Iterator[None]:
    """Bind the commit of a run to a lock, and tell the lock if the run finds it lost."""
    if lock is None:
        yield
        return
    if not isinstance(lock, Lock):
        raise WrongType(f"lock must be a lock of this kind of client, not {quoted(lock)}")
    holder = lock._taken()
    options.fence = holder.fence
    try:
        yield
    except LockLost as error:
        holder.note_failure(error)
        raise


class Runner(Generic[V]):
    """The part of `Client` that begins, continues and retries transactions."""

    _driver: Driver
    _settings: Settings

    def transaction(
        self,
        id: str | None = None,  # noqa: A002
        *,
        after: Tokens = (),
        isolation: Isolation | None = None,
        scope: str | None = None,
        keys: Iterable[str] = (),
        wait: float = 0.0,
        fresh: bool | None = None,
        remember: float | timedelta | None = None,
    ) -> TransactionScope[V]:
        """Begin a transaction: ``with client.transaction() as txn``.

        The transaction commits at the end of the block, and aborts if the block raises.

        ``id`` is the transaction id; the default is a new one. An id takes effect at most once, however
        often it is tried. If it has taken effect, entering the block raises ``AlreadyCommitted``. If its
        outcome is ABORTED, the transaction runs under the id's successor, which ``txn.id`` names.

        The same id takes effect once in each ``scope``, such as the name of one handler of an event. If
        an attempt at the id runs on this node, the transaction waits up to ``wait`` seconds for its end,
        and then replaces it. ``keys`` are read with the beginning, which saves their round trip.

        ``after`` takes session tokens. The transaction reads the commits that these tokens name, or
        newer versions, also if the commits were made on another node. The earlier commits of this client
        need no token.

        A ``fresh`` transaction sees each commit that was acknowledged before it began, on any node and
        without a token. The default is that of the client.

        With ``remember``, the id protects for at least this number of seconds, up to 366 days. Give the
        option with each try. Without it, the id protects for 24 hours by default.

        ``isolation`` says what the commit guarantees beyond read atomicity:

        - ``"read-atomic"``: nothing. If two transactions read a key and then write it, the later one
          wins.
        - ``"update-atomic"``: no lost updates. No other transaction has changed a key between the read
          and the write of this transaction.
        - ``"serializable"``: no other transaction has changed anything that this transaction has read.

        If neither the call nor the client names a level, the transaction is serializable if it writes,
        and read-atomic if it only reads, unless the sidecar has another ``--default-isolation``.

        If the guarantee cannot be kept, the commit raises ``Conflict``, and nothing has taken effect.
        """
        options = None
        if (
            id is not None
            or after
            or scope is not None
            or keys
            or fresh is not None
            or remember is not None
        ):
            # An iterator could be read only once, and a scope can be entered several times.
            options = Options(id, scope, as_tuple(after), keys=distinct_keys(keys), wait=wait)
            options.fresh, options.remember = fresh, remember
        return TransactionScope(self._driver, self._settings, isolation, options)

    def step(
        self,
        tokens: TokensOrTexts = None,
        *,
        name: str,
        id: str | None = None,  # noqa: A002
        after: Tokens = (),
        isolation: Isolation | None = None,
        scope: str | None = None,
        fresh: bool | None = None,
        remember: float | timedelta | None = None,
        fingerprint: str | bytes | None = None,
        abort_on_error: bool = False,
        token_chars_max: int = TOKEN_CHARS,
    ) -> TransactionScope[V]:
        """Run one function of a chain: ``with client.step(token, name="charge") as txn``.

        The first step takes an ``id``, the options of `transaction`, and the ``fingerprint`` of `run`.
        A later step takes a token or its text. Several tokens of parallel functions join the branches.
        With neither an id nor a token, ``InvalidToken`` is raised. The transaction commits with the
        strongest ``isolation`` that a step names, or at the default level if none does.

        The transaction does not commit at the end of the block. ``txn.token`` is then the token for the
        next functions, on any sidecar of the same store. A step sees the writes in its tokens and no
        others, so a function may run several times: only the run whose token goes on counts.

        ``name`` has at most 200 bytes. Parallel steps need different names, and a loop may repeat one.
        A join raises ``DuplicateStep`` for two parallel runs of one name, and ``ParallelWrites`` if its
        branches would lose an update.

        If the block raises, the transaction stays open, and the function can run again with the same
        tokens. ``txn.abort()`` ends the transaction, and so does an exception with ``abort_on_error``.
        ``Conflict`` replaces an exception that rests on outdated reads, except at ``"read-atomic"``.

        The text of the token has at most ``token_chars_max`` characters, from 2,000, the default, to
        4,194,304. Writes that do not fit wait in the store, which costs a commit and a read.
        """
        step = steps.Step(steps.checked_step_name(name))
        is_first = tokens is None and id is not None
        given = None if is_first else steps.checked_tokens(tokens, name)
        options = Options(id, scope, as_tuple(after), wait=0.0, fresh=fresh, remember=remember)
        options.fingerprint = fingerprint
        chars_max = checked_token_chars(token_chars_max)
        return self._step(step, given, options, isolation, abort_on_error, chars_max)

    def _step(
        self,
        step: steps.Step,
        tokens: tuple[Token, ...] | None,
        options: Options | None = None,
        isolation: Isolation | None = None,
        abort_on_error: bool = False,
        token_chars_max: int = PLAN_TOKEN_CHARS,
    ) -> TransactionScope[V]:
        """Run a step whose arguments are checked. The defaults are those of a plan's steps."""
        return TransactionScope(
            self._driver,
            self._settings,
            isolation,
            options,
            tokens,
            step=step,
            keeps_open=not abort_on_error,
            token_chars_max=token_chars_max,
        )

    def finish(
        self,
        tokens: TokensOrTexts,
        function: Callable[[Transaction[V]], T],
        *,
        name: str | None = None,
        retries: int | RetryPolicy | None = None,
        deadline: float = RUN_DEADLINE_S,
        isolation: Isolation | None = None,
        serializer: Serializer | None = "auto",
        keys: Iterable[str] = (),
        fresh: bool | None = None,
        returns: Any = None,
        lock: Lock | None = None,
    ) -> Result[T]:
        """Run the last function of a chain, and commit the writes of all its steps.

        ``tokens`` are those of `step`. The transaction stores the function's value. If the chain
        has committed before, the result has that value, and ``replayed`` is set.

        If only the function's own reads conflict, only the function runs again. If an earlier step is
        the cause, ``Conflict`` or ``TransactionAborted`` is raised at once: run all steps again under
        the same id. An exception of the function leaves the transaction open; ``txn.abort()`` ends it.

        ``name`` names the step in errors; the default is the function's name. The other options are
        those of `run`. The call never joins a transaction around it.
        """
        calls.check_function(function)
        if name is None:
            name = steps.label_of(getattr(calls.unwrap(function), "__name__", "finish"))
        given = steps.checked_tokens(tokens, steps.checked_step_name(name))
        driver = self._driver
        options = Options(
            isolation=isolation,
            keys=keys,
            retries=retries,
            deadline=deadline,
            serializer=serializer,
            fresh=fresh,
            returns=getattr(function, calls.RETURNS, None),
            has_tasks=driver.has_tasks,
        )
        options.name_type(returns)
        renewed: Callable[[Transaction[V]], T] = renewing_partial(function, function)
        last: Attempt | None = None

        def call(attempt: Attempt) -> T:
            nonlocal last
            last = attempt
            return renewed(Transaction(driver, attempt, self._settings.codec))

        with _fenced(options, lock):
            run = Finish(self._settings, driver.transport, call, options, given, name)
            result = driver.drive(_telemetry.traced("aft.finish", run.flow()))
        if last is not None and last.callbacks is not None:
            driver.call_back(last.callbacks.take())
        return result

    def run(
        self,
        function: Callable[[Transaction[V]], T],
        *,
        retries: int | RetryPolicy | None = None,
        id: str | None = None,  # noqa: A002
        after: Tokens = (),
        deadline: float = RUN_DEADLINE_S,
        isolation: Isolation | None = None,
        serializer: Serializer | None = "auto",
        fingerprint: str | bytes | None = None,
        nested: Nested | None = None,
        scope: str | None = None,
        name: str | None = None,
        keys: Iterable[str] = (),
        wait: float = DUPLICATE_WAIT_S,
        fresh: bool | None = None,
        remember: float | timedelta | None = None,
        returns: Any = None,
        lock: Lock | None = None,
    ) -> Result[T]:
        """Run a function in a transaction, and retry until the transaction has committed.

        The function may run several times, so all its effects should go through the transaction. Errors
        that a retry can cure are retried under the same id, after a random pause that grows. Any other
        error aborts the transaction and is raised. No retry begins later than ``deadline`` seconds after
        the call. Until then, the call also waits for a sidecar that drains or restarts. This wait does
        not count against ``retries``.

        An exception of the function is raised only if its reasons stand. Except at ``"read-atomic"``,
        the function runs again if it has read something outdated. If its ``id`` has taken effect
        meanwhile, the result is a replay. If the store cannot tell, a ``RetryableError`` is raised from
        the exception.

        An ``id`` of your own takes effect once across calls and processes. If it has taken effect, the
        function does not run, and the result has ``replayed`` set.

        ``isolation``, ``scope``, ``keys``, ``wait``, ``fresh`` and ``remember`` are those of
        `transaction`. The first ten conflicts are retried at once. A run that a duplicate has replaced
        waits for that duplicate, unless ``wait`` is 0.

        If there is an ``id``, the transaction stores the function's value, and a replay returns that
        value. ``serializer`` says how. ``"auto"`` stores the types of JSON, bytes, tuples, sets and
        dicts. With any other value, or one above 1 MiB, the function commits, a warning is logged once,
        and the ``value`` of a replay raises ``AlreadyCommitted``. ``"json"`` does the same if only a
        type would change, as for an ``IntEnum``. Otherwise ``"json"``, ``"pickle"`` and ``"bytes"``
        raise ``InvalidRequest`` before the commit if they cannot store the value. ``None`` stores
        nothing. ``returns`` is the type of the value, such as a dataclass or ``list[Order]``. With it
        and pydantic, ``"auto"`` stores values of that type, too.

        ``name`` stands for the function, and ``fingerprint`` for its arguments. If the id has taken
        effect with another name or fingerprint, ``IdReused`` is raised.

        ``nested`` says what the call does inside a running transaction of the same sidecar:

        - ``"join"``: the function runs once, as a part of that transaction, which commits with the
          stronger isolation of both. Such calls of several tasks or threads take turns. A call with an
          ``id`` is a transaction of its own.
        - ``"refuse"``: raises ``InvalidRequest``.
        - ``"separate"``: the function runs in a transaction of its own.

        With ``lock``, the transaction commits only if the lock has had no later holder and was not
        released. Otherwise ``LockLost`` is raised. Its reads see the commits of all earlier holders.

        Raises ``OutcomeUnknown`` if the commit was sent and its outcome did not become known in time.
        """
        calls.check_function(function)
        if name is None:
            name = getattr(function, calls.OPERATION, None)
        options = Options(
            id,
            scope,
            after,
            isolation,
            keys,
            wait,
            retries,
            deadline,
            serializer,
            fingerprint,
            name,
            nested,
            fresh,
            remember,
            getattr(function, calls.RETURNS, None),
        )
        if returns is not None:
            options.name_type(returns)
        if lock is None:
            return self._run(renewing_partial(function, function), options)
        with _fenced(options, lock):
            return self._run(renewing_partial(function, function), options)

    @overload
    def run_dag(
        self,
        dag: Callable[[str], Uncommitted[T]],
        *,
        retries: int | RetryPolicy | None = None,
        id: str | None = None,
        deadline: float = RUN_DEADLINE_S,
        isolation: Isolation | None = None,
        serializer: Serializer | None = "auto",
        fingerprint: str | bytes | None = None,
        scope: str | None = None,
        name: str | None = None,
        remember: float | timedelta | None = None,
        returns: Any = None,
    ) -> Result[T]: ...

    @overload
    def run_dag(
        self,
        dag: Callable[[str], T],
        *,
        retries: int | RetryPolicy | None = None,
        id: str | None = None,
        deadline: float = RUN_DEADLINE_S,
        isolation: None = None,
        serializer: Serializer | None = "auto",
        fingerprint: str | bytes | None = None,
        scope: str | None = None,
        name: str | None = None,
        remember: float | timedelta | None = None,
        returns: Any = None,
    ) -> Result[T]: ...

    def run_dag(
        self,
        dag: Callable[[str], Any],
        *,
        retries: int | RetryPolicy | None = None,
        id: str | None = None,  # noqa: A002
        deadline: float = RUN_DEADLINE_S,
        isolation: Isolation | None = None,
        serializer: Serializer | None = "auto",
        fingerprint: str | bytes | None = None,
        scope: str | None = None,
        name: str | None = None,
        remember: float | timedelta | None = None,
        returns: Any = None,
    ) -> Result[Any]:
        """Run a DAG of functions as one transaction, and retry all of them together.

        ``dag(id)`` runs the functions once, by any means. The first function begins with
        ``step(id=id, name=...)``, and the others continue with tokens. ``dag`` has to raise the
        functions' errors, as the futures of `concurrent.futures` do.

        Either the last function commits, or ``dag`` returns ``Uncommitted(value, tokens)`` and this
        method commits. Only then, ``isolation`` is allowed, and the value is stored as `run` does.
        The other options are those of `run`. The first step needs ``remember``, too. If the last
        function commits, ``name`` is not stored, and ``fingerprint`` reaches only a first step in
        this process: give any other first step the ``fingerprint`` itself. If `finish` runs in another
        process, only its own `Result` tells whether a duplicate came first.

        An exception of ``dag`` is raised only if its reasons stand, as in `run`. For an exception
        between steps, this covers the id, and the reads of the steps that have run in this process.

        The id takes effect at most once. When a retry has committed, or the exception of ``dag`` was
        raised, an earlier try can no longer commit.
        """
        calls.check_function(dag)
        options = Options(
            id, scope, (), isolation, (), 0.0, retries, deadline, serializer, fingerprint, name
        )
        options.remember = remember
        options.name_type(returns)
        run = dags.run_dag(self._settings, self._driver.transport, renewing_partial(dag, dag), options)
        return self._driver.drive(_telemetry.traced("aft.run_dag", run))

    def resolve(
        self, what: str | OutcomeUnknown, *, deadline: float | None = None, scope: str | None = None
    ) -> Outcome:
        """Find the outcome of a transaction, given its ``OutcomeUnknown``, or its id and scope.

        The question itself decides an open id: if no attempt runs and there is no outcome, the outcome
        becomes ABORTED. While an attempt still runs there is no outcome; then ``OutcomeUnknown`` is
        raised when the deadline has passed.
        """
        return self._driver.drive(autocommit.resolve(self._settings, what, scope, deadline))

    def _run(self, function: Callable[[Transaction[V]], T], options: Options) -> Result[T]:
        driver, settings = self._driver, self._settings
        if nesting.open_blocks() and not runs.is_separate(settings, options):
            driver = client_override.driver_for(driver, driver.transport)
        options.has_tasks = driver.has_tasks
        last = runs.usual_attempt(settings, driver.transport, options)

        def call(attempt: Attempt) -> T:
            nonlocal last
            last = attempt
            return function(Transaction(driver, attempt, settings.codec))

        if last is None:
            result = driver.drive(runs.run(settings, driver.transport, call, options))
        elif isinstance(tried := self._try_without_flow(function, last), Result):
            result = tried
        else:
            run = runs.Run(settings, driver.transport, call, options)
            result = driver.drive(run.take_over(last, tried))
        if last is not None and last.callbacks is not None:
            driver.call_back(last.callbacks.take())
        return result

    def _try_without_flow(
        self, function: Callable[[Transaction[V]], T], attempt: Attempt
    ) -> Result[T] | runs.Unfinished:
        """Make the first try of a run, as far as all goes well."""
        settings = self._settings
        if attempt.once is not None and (rest := self._begin_without_flow(attempt)) is not None:
            return rest, None
        began, until = settings.clock(), attempt.waits_until or 0.0
        try:
            value = self._call_in_block(function, attempt)
            if (commit := runs.plain_end(attempt, value)) is None:
                return runs.run_and_commit(attempt, known(value), until), began
            until = max(until, settings.clock() + settings.commit_deadline_s)
            answer = self._answer(commit, outcome_wait_s(settings, until))
            if isinstance(answer, BaseException) or not committing.note_commit(attempt, answer):
                return runs.end_after(attempt, value, commit, answer, until), began
            runs.check_is_stored(attempt, value, answer)
            return runs.result_of(attempt, value, 1)
        except BaseException as error:
            return runs.run_and_commit(attempt, known(None, error), until), began

    def _begin_without_flow(self, attempt: Attempt) -> Flow[Any] | None:
        """Send the beginning. Gives the rest of it, unless it is a plain success."""
        request, within_s = attempt.beginning(DUPLICATE_WAIT_S), self._settings.deadline_s
        try:
            answer = self._answer(request, within_s + DUPLICATE_WAIT_S)
            return fast_path.note_beginning(attempt, request, answer, DUPLICATE_WAIT_S)
        except BaseException as error:
            return known(None, error)

    def _call_in_block(self, function: Callable[[Transaction[V]], T], attempt: Attempt) -> Any:
        """Call the function so that the calls in it can join its attempt."""
        driver = self._driver
        txn = Transaction(driver, attempt, self._settings.codec)
        block = Block(attempt, driver.transport.address)
        try:
            value = calls.call_function(partial(function, txn))
        except BaseException:
            block.close(has_failed=True)
            raise
        block.close(has_failed=False)
        if driver.has_tasks:
            driver.drive(endings.let_tasks_begin(attempt))
        return value

    def _answer(self, request: Encoded, within_s: float) -> Answer:
        try:
            return self._driver.transport.transact(request, within_s)
        except BaseException as error:
            return error
