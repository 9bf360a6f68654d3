"""Runs the last function of a chain, until the chain has committed or its tokens are useless."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from aft import results
from aft._flows.attempts import chain_step, hand_over
from aft._flows.attempts.attempt import Attempt
from aft._flows.base import outcomes, retries
from aft._flows.base.options import Options
from aft._flows.base.settings import Settings
from aft._flows.base.steps import Step
from aft._flows.running import blocks, nesting
from aft._flows.running.runs import Run
from aft._protocol.flow import Flow, Reply
from aft._protocol.sidecar import Sidecar
from aft._wire import v1_pb2 as v1
from aft.errors import AftError, AlreadyCommitted, InvalidRequest, quoted
from aft.ids import name_of_attempt
from aft.policy import Level, Retry
from aft.results import Result
from aft.tokens import Token, commits_of, session_of_commit


class Finish(Run):
    """A run whose attempts go on from tokens. A failed attempt leaves the tokens good for the next."""

    def __init__(
        self,
        settings: Settings,
        sidecar: Sidecar,
        call: Callable[[Attempt], Any],
        options: Options,
        tokens: tuple[Token, ...],
        name: str,
    ) -> None:
        super().__init__(settings, sidecar, call, options)
        self._tokens = tokens
        self._step = Step(name, is_alone=True)
        _check_no_step_is_open(tokens[0])

    def _stores_result(self) -> bool:
        return True

    def _try(self, attempt: Attempt) -> Flow[Any]:
        options = self._options
        # The tokens have the id, and what the first step has said about it.
        attempt.once = None
        attempt.keeps_open = True
        yield from retries.outlasting(
            self._settings, lambda: chain_step.join(attempt, self._tokens, self._step), self._until
        )
        blocks.adopt_dag(attempt)
        # Earlier steps have read without the fence, so an earlier holder may have changed their keys.
        if options.fence:
            attempt.raise_level(Level.SERIALIZABLE)
        if self._is_fresh:
            attempt.read_fresh_from_now()
        yield from attempt.begin(self._keys, fence=options.fence)
        value = yield from self._run_function(attempt)
        chain_step.tell_dag(attempt)
        return value

    def _after_failure(
        self, attempt: Attempt, error: BaseException, has_run: bool, took_s: float
    ) -> Flow[Result[Any] | Retry]:
        decision = yield from super()._after_failure(attempt, error, has_run, took_s)
        # The next attempt does not fence this one: both are runs of a function.
        yield from self._abort_last()
        self._last = None
        return decision

    def _retry_after(
        self, attempt: Attempt, error: BaseException, has_run: bool, took_s: float
    ) -> Retry | None:
        if any(map(_needs_new_tokens, retries.single_errors(error))):
            return None
        return super()._retry_after(attempt, error, has_run, took_s)

    def _replay(self, done: AlreadyCommitted, reply: Reply | None, tries: int) -> Flow[Result[Any]]:
        options = self._options
        if reply is None:
            # The refusal of a read or a write has no result. The answer to the tokens has it.
            request = hand_over.resume_request(self._settings, self._sidecar, self._tokens, self._step)
            once = v1.Once(id=done.id)
            reply = yield from outcomes.find_replay(self._settings, once, self._until, done, by=request)
        if reply is None:
            raise done
        id = done.id or reply.id  # noqa: A001
        has_value, value = results.loaded(reply.result, options.serializer, id, options.returns)
        session = Token(commits=commits_of(self._tokens)) | (session_of_commit(reply.token) or Token())
        return Result(id, value, True, tries, session, has_value=has_value)


def _check_no_step_is_open(token: Token) -> None:
    """No token has the writes of a block that has not ended."""
    for block in nesting.open_blocks():
        step = block.attempt.function
        is_step = step is not None and step.is_named and not block.attempt.options.stores_result
        if (
            is_step
            and block.is_open
            and name_of_attempt(block.attempt.first) == name_of_attempt(token.attempt)
        ):
            raise InvalidRequest(
                f"finish would commit without the step {quoted(step and step.name)}, so it has not "
                "run: call it after that block, with that step's token",
                block.attempt.id,
            )


def _needs_new_tokens(error: BaseException) -> bool:
    return isinstance(error, AftError) and error._culprit is not None
