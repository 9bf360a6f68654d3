"""The flow behind each method of a client, for the blocking client and the asyncio client."""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from aft import _dag_runs, _flows, _nesting, _telemetry, _traceparent
from aft._abilities import SidecarInfo
from aft._attempt import Attempt, strongest
from aft._attempt_id import AttemptId, new_branch
from aft._effects import Flow, ask, call_function
from aft._flows import RunResult, Settings
from aft._isolation import Level
from aft._limits import WITHOUT_CALL, AskInfo
from aft._nesting import Block, Nested, checked_nested
from aft._requests import Tag
from aft._restarts import outlasting
from aft._stored_results import ResultStore, Serializer
from aft.codecs import Codec, checked_codec
from aft.errors import InvalidRequest, OutcomeUnknown, Unsupported, WrongType, quoted
from aft.ids import checked_id, id_of_attempt, new_id
from aft.policy import Retry, RetryPolicy
from aft.results import Outcome, Uncommitted
from aft.tokens import Token, Tokens, as_tuple, commits_of, tokens_of_one_transaction

DEADLINE_S = 5.0
"""Default wait for one answer, in seconds. The sidecar answers all but commits and aborts within 4 s."""

OUTCOME_S = 10.5
"""Shortest wait for the answer to a commit or an abort, in seconds. The sidecar answers within 10 s."""

COMMIT_DEADLINE_S = 15.0
"""How long a commit is repeated by default, in seconds. One answer may be lost, so this is longer than
``OUTCOME_S``."""

DEADLINE_MAX_S = 86_400.0
"""Longest wait for one answer, in seconds. Sockets do not accept every number as a time-out."""

RUN_DEADLINE_S = 30.0
"""How long ``run`` retries by default, in seconds."""

RESTART_DEADLINE_S = 30.0
"""How long a read or write without a transaction waits for a sidecar that restarts, in seconds."""


def settings_for(
    deadline: float,
    commit_deadline: float | None,
    isolation: str = "read-atomic",
    codec: Codec[Any] | None = None,
    nested: Nested = "join",
    on_retry: Callable[[Retry], object] | None = None,
    restart_deadline: float = RESTART_DEADLINE_S,
) -> Settings:
    """Check a client's options and make its settings."""
    _check_is_number(deadline)
    if commit_deadline is None:
        commit_deadline = max(COMMIT_DEADLINE_S, deadline)
    _check_is_number(commit_deadline)
    # Written so that NaN is refused, too.
    if not (deadline > 0 and commit_deadline > 0):
        raise InvalidRequest("a deadline must be longer than 0 seconds")
    deadline = min(deadline, DEADLINE_MAX_S)
    if on_retry is not None and (not callable(on_retry) or inspect.iscoroutinefunction(on_retry)):
        raise WrongType(f"on_retry must be a plain function, not {quoted(on_retry)}")
    return Settings(
        deadline,
        commit_deadline,
        max(deadline, OUTCOME_S),
        checked_deadline(restart_deadline),
        Level.parse(isolation),
        codec=checked_codec(codec),
        nested=checked_nested(nested),
        on_retry=on_retry,
    )


def info(settings: Settings) -> Flow[SidecarInfo]:
    """Ask the sidecar what it can do."""
    try:
        limits = yield from outlasting(settings, lambda: ask(AskInfo(), settings.deadline_s))
    except Unsupported:
        limits = WITHOUT_CALL
    return limits.info()


def begin(
    settings: Settings,
    id: str | None,  # noqa: A002
    after: Tokens,
    isolation: Level,
) -> Flow[Attempt]:
    """Begin a transaction that reads the commits of a session."""
    after = as_tuple(after)
    session = Token.merge(after)
    tag = yield from _flows.begin(settings, _checked_id(id), commits_of(after), isolation)
    return Attempt(settings, tag, session, isolation)


def join(settings: Settings, tokens: Tokens, isolation: Level) -> Flow[Attempt]:
    """Continue a transaction, given the token of one function or the tokens of several branches."""
    given = tokens_of_one_transaction(tokens)
    isolation = strongest(isolation, given)
    session = Token.merge(Token(commits=token.commits) for token in given)
    yield from _flows.catch_up(settings, commits_of(given))
    attempt = AttemptId(given[0].attempt, given[0].id or id_of_attempt(given[0].attempt))
    attempt.traceparent = _traceparent.after(given[0].traceparent)
    attempt.branch = new_branch()
    first, *others = dict.fromkeys(token.node for token in given)
    tag = yield from _flows.continue_attempt(settings, attempt, first, isolation)
    for node in others:
        tag = yield from _flows.continue_attempt(settings, attempt, node, isolation)
    return Attempt(settings, tag, session, isolation)


def step(
    settings: Settings,
    tokens: Tokens | None,
    id: str | None,  # noqa: A002
    after: Tokens,
    isolation: Level,
) -> Flow[Attempt]:
    """Begin a transaction, or continue one if there are tokens."""
    if tokens is None:
        return begin(settings, id, after, isolation)
    if id is not None or as_tuple(after):
        raise InvalidRequest("`id` and `after` belong to the first step; later ones take its token only")
    return join(settings, tokens, isolation)


def resolve(settings: Settings, what: str | OutcomeUnknown, deadline: float | None) -> Flow[Outcome]:
    """Find the outcome of a transaction, given its id or its ``OutcomeUnknown``."""
    until = None if deadline is None else settings.clock() + checked_deadline(deadline)
    if isinstance(what, str):
        return _flows.resolve_id(settings, checked_id(what), until)
    if not isinstance(what, OutcomeUnknown):
        raise WrongType(f"resolve takes an id or an OutcomeUnknown, not {quoted(what)}")
    if what.attempt is not None:
        attempt = AttemptId(what.attempt, what.id)
        return _resolve_attempt(settings, attempt, until, what.is_repeatable)
    if what.id is None:
        raise InvalidRequest("this write was not part of a transaction with an id: read the key")
    return _flows.resolve_id(settings, checked_id(what.id), until)


def _resolve_attempt(
    settings: Settings, attempt: AttemptId, until: float | None, is_repeatable: bool
) -> Flow[Outcome]:
    outcome = yield from _flows.resolve(settings, attempt, until, is_repeatable=is_repeatable)
    if outcome is Outcome.ABORTED and attempt.transaction_id is not None:
        # Somebody may have run the transaction again.
        outcome = yield from _flows.resolve_successors(settings, attempt.transaction_id, until)
    return outcome


@dataclass(eq=False, repr=False)
class RunOptions:
    """The options of `run` and `run_dag`, which explain them."""

    retries: int | RetryPolicy | None = None
    id: str | None = None
    after: Tokens = ()
    deadline: float = RUN_DEADLINE_S
    isolation: str | None = None
    serializer: Serializer | None = "auto"
    fingerprint: str | bytes | None = None
    nested: Nested | None = "separate"

    def policy(self, settings: Settings) -> RetryPolicy:
        """Give the retry policy of the call or of the client."""
        if self.retries is None:
            return settings.policy
        if isinstance(self.retries, RetryPolicy):
            return self.retries
        if not isinstance(self.retries, int):
            raise WrongType(f"retries must be an int or a RetryPolicy, not {quoted(self.retries)}")
        return RetryPolicy(self.retries)

    def results(self) -> ResultStore | None:
        """Give the store for the function's value. Without an id, no replay can ask for the value."""
        if self.id is None and self.fingerprint is not None:
            raise InvalidRequest(
                "fingerprint needs an id: it tells whether the id was used for other work"
            )
        store = ResultStore(self.serializer, self.fingerprint)
        return None if self.id is None else store


def run(
    settings: Settings, address: object, call: Callable[[Attempt], Any], options: RunOptions
) -> Flow[RunResult]:
    """Run a function in the enclosing transaction on the sidecar ``address``, or in a new one."""
    nested = settings.nested if options.nested is None else checked_nested(options.nested)
    # An id names a transaction, so a call with an id cannot be a part of another transaction.
    is_separate = nested == "separate" or (nested == "join" and options.id is not None)
    outer = None if is_separate else _nesting.enclosing(address)
    if outer is None:
        return _telemetry.traced("aft.run", _run_new(settings, address, call, options))
    if nested == "refuse":
        raise InvalidRequest("a transaction runs already, and this call has nested='refuse'", outer.id)
    return _run_joined(settings, outer, call, options)


def _run_joined(
    settings: Settings, outer: Attempt, call: Callable[[Attempt], Any], options: RunOptions
) -> Flow[RunResult]:
    """Run a function once. Retries and the commit belong to the enclosing transaction."""
    # Wrong options are errors here, too.
    options.results()
    level, after = settings.level(options.isolation), as_tuple(options.after)
    value = yield from outer.nest(call_function(lambda: call(outer)), level, after)
    return RunResult(outer.id, value, False, 1, None, joined=True)


def _in_block(attempt: Attempt, address: object, call: Callable[[Attempt], Any]) -> Flow[Any]:
    """Call a function so that the calls in it can join its attempt."""
    block = Block(attempt, address)
    try:
        value = yield from call_function(lambda: call(attempt))
    except BaseException:
        block.close(has_failed=True)
        raise
    block.close(has_failed=False)
    return value


def _run_new(
    settings: Settings, address: object, call: Callable[[Attempt], Any], options: RunOptions
) -> Flow[RunResult]:
    """Run a function in a transaction, and retry until the transaction has committed."""
    until = settings.clock() + checked_deadline(options.deadline)
    level, results = settings.level(options.isolation), options.results()
    after = as_tuple(options.after)
    session = Token.merge(after)

    def run_once(tag: Tag) -> Flow[tuple[Any, Token | None]]:
        attempt = Attempt(settings, tag, session, level)
        return attempt.run(_in_block(attempt, address, call), until, results)

    id, policy = _checked_id(options.id), options.policy(settings)  # noqa: A001
    done = yield from _flows.run(settings, policy, id, commits_of(after), until, level, run_once)
    return done if results is None else (yield from results.add_to(settings, done, until))


def run_dag(settings: Settings, call: Callable[[str], Any], options: RunOptions) -> Flow[RunResult]:
    """Run a DAG, and retry until its transaction has committed."""
    return _telemetry.traced("aft.run_dag", _run_dag(settings, call, options))


def _run_dag(settings: Settings, call: Callable[[str], Any], options: RunOptions) -> Flow[RunResult]:
    until = settings.clock() + checked_deadline(options.deadline)
    level, results = settings.level(options.isolation), options.results()

    def commit_dag(dag: Uncommitted[Any]) -> Flow[RunResult]:
        attempt = yield from join(settings, dag.tokens, level)
        token = yield from attempt.finish(dag.value, until, results)
        return RunResult(attempt.id, dag.value, False, 1, token)

    id, policy = _checked_id(options.id) or new_id(), options.policy(settings)  # noqa: A001
    must_commit = options.isolation is not None
    done = yield from _dag_runs.run_dag(settings, policy, id, until, call, commit_dag, must_commit)
    return done if results is None else (yield from results.add_to(settings, done, until))


def checked_deadline(deadline: float) -> float:
    """Refuse NaN: such a deadline would never pass. A deadline in the past is allowed."""
    _check_is_number(deadline)
    if math.isnan(deadline):
        raise InvalidRequest("a deadline must be a number of seconds")
    return deadline


def _check_is_number(deadline: object) -> None:
    if not isinstance(deadline, (int, float)):
        raise WrongType(f"a deadline must be a number of seconds, not {quoted(deadline)}")


def _checked_id(id: str | None) -> str | None:  # noqa: A002
    return None if id is None else checked_id(id)
