"""Begins or continues the transaction of a ``with`` block."""

from __future__ import annotations

from aft import _telemetry
from aft._flows.attempt import Attempt
from aft._flows.options import Options, checked_wait
from aft._flows.settings import Settings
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
)
from aft.tokens import Tokens, tokens_of_one_transaction


def begin(settings: Settings, sidecar: Sidecar, level: Level, options: Options) -> Flow[Attempt]:
    """Begin a transaction now, so that the block does not run if its id has taken effect."""
    attempt = Attempt(settings, sidecar, level, options.session())
    attempt.traceparent = _telemetry.traceparent()
    attempt.once, attempt.after = options.once(), (*options.brought(), *attempt.after)
    yield from options.mend_id(settings, attempt.once)
    wait_s = checked_wait(options.wait)
    yield from attempt.begin(distinct_keys(options.keys), 0.0 if options.id is None else wait_s)
    return attempt


def enter(
    settings: Settings, sidecar: Sidecar, level: Level, options: Options | None, tokens: Tokens
) -> Flow[Attempt]:
    """Begin the transaction of a ``with`` block, or continue one if there are tokens."""
    if tokens is None:
        return begin(settings, sidecar, level, options or Options())
    if options is not None and (options.id is not None or options.scope is not None or options.after):
        raise InvalidRequest("`id` and `after` belong to the first step; later ones take its token only")
    return join(settings, sidecar, level, tokens)


def join(settings: Settings, sidecar: Sidecar, level: Level, tokens: Tokens) -> Flow[Attempt]:
    """Continue a transaction, given the token of one function or the tokens of several branches."""
    attempt = Attempt(settings, sidecar, level)
    yield from attempt.join(tokens_of_one_transaction(tokens))
    return attempt
