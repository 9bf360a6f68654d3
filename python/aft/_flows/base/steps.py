"""What a step tells the sidecar about itself, and the checks of a named step's arguments."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from aft._protocol.arguments import checked_name
from aft._wire import v1_pb2 as v1
from aft.errors import InvalidRequest, InvalidToken, quoted
from aft.ids import name_of_attempt
from aft.tokens import Token, TokensOrTexts, is_sealed

NAME_BYTES_MAX = 200
"""The longest name of a step."""


class Step(NamedTuple):
    """One function of a chain."""

    name: str = ""
    call: int = 0
    """The number of the call in its plan, from 1. 0 outside of a plan."""
    has_siblings: bool = False
    """Whether the reads prefer the versions on which parallel functions agree."""
    is_alone: bool = False
    """Whether it is known that no function runs in parallel."""

    @property
    def is_named(self) -> bool:
        """Whether the rules of named steps hold. In a plan, a name only labels errors."""
        return bool(self.name) and not self.call

    def message(self) -> v1.Function:
        """Give the field ``function`` of a request."""
        return v1.Function(name=self.name, call=self.call, has_siblings=self.has_siblings)


UNNAMED = Step()
"""A step that runs no function of the user: the beginning of a plan, or a merge of its branches."""

JOIN = Step(is_alone=True)
"""The step in which `run_dag` commits, or confirms an error."""


def checked_step_name(name: str) -> str:
    """Return the name of a step, or raise. A cut name could be that of a parallel step."""
    size = len(checked_name(name, "name").encode())
    if size > NAME_BYTES_MAX:
        raise InvalidRequest(
            f"a step's name has at most {NAME_BYTES_MAX} bytes, and this one has {size}"
        )
    return name


def label_of(function_name: str) -> str:
    """Make a step's name from the end of a function's name."""
    return function_name.encode(errors="replace")[-NAME_BYTES_MAX:].decode(errors="ignore")


def checked_tokens(given: TokensOrTexts, name: str) -> tuple[Token, ...]:
    """Read the tokens of the step ``name``, or raise ``InvalidToken``."""
    listed: Iterable[object] = (
        given if isinstance(given, Iterable) and not isinstance(given, (str, bytes)) else (given,)
    )
    tokens = tuple(_checked_token(token, name) for token in listed)
    if not tokens:
        raise _invalid(name, "an empty list of tokens")
    for token in tokens[1:]:
        # Two attempts at one id are two runs of the first step. The sidecar knows that step's name.
        if name_of_attempt(token.attempt) != name_of_attempt(tokens[0].attempt):
            raise _invalid(name, f"tokens of two transactions, {tokens[0].attempt} and {token.attempt}")
    return tokens


def _checked_token(given: object, name: str) -> Token:
    if given is None:
        raise _invalid(name, "no token; only a first step needs none, and it needs an id")
    try:
        token = Token.parse(given) if isinstance(given, (str, bytes)) else given
    except InvalidRequest:
        token = None
    if not isinstance(token, Token):
        raise _invalid(name, f"{quoted(given)}, which is not a token")
    if not token.attempt:
        raise _invalid(name, "a session token, which holds no running transaction")
    if not is_sealed(token):
        raise _invalid(name, "a token without the transaction's reads and writes")
    return token


def _invalid(name: str, what: str) -> InvalidToken:
    error = InvalidToken(f"the step {quoted(name)} has got {what}")
    error.reason = "token"
    return error
