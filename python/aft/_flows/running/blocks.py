"""Begins or continues the transaction of a ``with`` block."""

from __future__ import annotations

from aft import _telemetry
from aft._flows.attempts import chain_step
from aft._flows.attempts.attempt import Attempt
from aft._flows.attempts.attempt_options import OF_BLOCK, AttemptOptions
from aft._flows.base import dag_tries
from aft._flows.base.options import Options, checked_wait
from aft._flows.base.settings import Settings
from aft._flows.base.steps import JOIN, Step
from aft._protocol.arguments import (
    distinct_keys,
)
from aft._protocol.flow import Flow
from aft._protocol.sidecar import Sidecar
from aft.errors import (
    InvalidRequest,
)
from aft.policy import (
    Level,
    strongest_named,
)
from aft.tokens import Tokens, as_tuple, tokens_of_one_transaction

_DEFAULTS = Options()


def begin(
    settings: Settings,
    sidecar: Sidecar,
    level: Level | None,
    options: Options,
    step: Step | None,
    ending: AttemptOptions,
) -> Flow[Attempt]:
    """Begin a transaction now, so that the block does not run if its id has taken effect."""
    tries = dag_tries.with_id(options.id)
    level = strongest_named(level, *(dag.level for dag in tries))
    attempt = Attempt(settings, sidecar, level, ending, options.session())
    attempt.traceparent, attempt.once = _telemetry.traceparent(), options.once()
    chain_step.run_step(attempt, step)
    hands_on = step is not None
    is_named = step is not None and step.is_named
    if is_named and len(tries) == 1 and attempt.once is not None:
        # `finish` may commit in place of `run_dag`, and knows only what its tokens carry.
        attempt.once.fingerprint = attempt.once.fingerprint or tries[0].fingerprint
    brought = options.brought()
    attempt.after = (*(brought or ()), *attempt.after)
    # The caller of `run_dag` in another process has commits that its first function must see.
    has_unknown_caller = hands_on and options.id is not None and brought is None
    attempt.is_fresh = settings.is_fresh(options.fresh) or has_unknown_caller
    yield from options.mend_id(settings, attempt.once)
    wait_s = checked_wait(options.wait)
    yield from attempt.begin(distinct_keys(options.keys), 0.0 if options.id is None else wait_s)
    if len(tries) == 1 and (hands_on or not tries[0].attempt):
        chain_step.of(attempt).dag = tries[0]
        tries[0].note_beginning(attempt.name)
    return attempt


def enter(
    settings: Settings,
    sidecar: Sidecar,
    level: Level | None,
    options: Options | None,
    tokens: Tokens,
    step: Step | None,
    keeps_open: bool,
    ending: AttemptOptions,
) -> Flow[Attempt]:
    """Begin the transaction of a ``with`` block, or continue one if there are tokens."""
    options = options or _DEFAULTS
    if step is None or tokens is None:
        return (yield from begin(settings, sidecar, level, options, step, ending))
    if options.id is not None or options.scope is not None or options.after:
        raise InvalidRequest("`id` and `after` belong to the first step; later ones take its token only")
    # This refuses the other options that need an id.
    options.once()
    attempt = yield from join(settings, sidecar, level, tokens, step, keeps_open, ending)
    adopt_dag(attempt)
    if settings.is_fresh(options.fresh):
        attempt.read_fresh_from_now()
    return attempt


def adopt_dag(attempt: Attempt) -> None:
    """Connect a later function with its `run_dag`, if that runs in this process."""
    dag = dag_tries.of_attempt(attempt.first, attempt.id) if dag_tries.of_dags else None
    if dag is not None:
        chain_step.of(attempt).dag = dag
        attempt.name_level(dag.level)


def join(
    settings: Settings,
    sidecar: Sidecar,
    level: Level | None,
    tokens: Tokens,
    step: Step = JOIN,
    keeps_open: bool = False,
    ending: AttemptOptions = OF_BLOCK,
) -> Flow[Attempt]:
    """Continue a transaction, given the token of one function or the tokens of several branches."""
    attempt = Attempt(settings, sidecar, level, ending)
    attempt.keeps_open = keeps_open
    # A named step has checked its tokens by its own rules.
    checked = as_tuple(tokens) if step.is_named else tokens_of_one_transaction(tokens)
    yield from chain_step.join(attempt, checked, step)
    return attempt
