"""What `run_dag` and the steps in its process tell each other. Steps get only an id or a token."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from aft._flows.base.session import Session
from aft.policy import Level
from aft.results import Result
from aft.tokens import Token


@dataclass(eq=False)
class DagTry:
    """One try at the functions of a DAG."""

    id: str
    session: Session
    """The session that the first function must read."""
    level: Level | None
    """The level that the caller of `run_dag` has named. The first function begins with it."""
    attempt: str = ""
    """The attempt id. Empty if no step has run in this process."""
    tokens: dict[object, Token] = field(default_factory=dict)
    """The tokens that no step has continued."""
    is_over: bool = False
    """Whether a step has ended the attempt, so that no reads are left to confirm."""
    last_error: BaseException | None = None
    """Why the try before this one has failed."""
    may_run_serially: bool = False
    """Whether the next try could run the functions serially. Only a plan can do that."""
    fingerprint: bytes = b""
    """The digest of the fingerprint that the caller of `run_dag` has given."""
    replays: dict[str, bool] = field(default_factory=dict)
    """For each id that a `run` or `finish` of this try has ended: whether all of them were replays."""

    def note_beginning(self, attempt: str) -> None:
        """Take the attempt of a first step. It replaces an earlier attempt of this try."""
        self.attempt, self.tokens, self.is_over = attempt, {}, False

    def note_end(self, attempt: str, earlier: tuple[Token, ...], token: Token | None) -> None:
        """Take the end of a block after ``earlier``. ``token`` is ``None`` if nothing goes on."""
        if attempt != self.attempt:
            return
        if token is None:
            self.is_over = True
            return
        self.tokens[token.sealed] = token
        for one in earlier:
            self.tokens.pop(one.sealed, None)


of_dags: dict[DagTry, None] = {}
"""The tries that run in this process. Duplicates have the same id, so the id is not the key."""

_current: ContextVar[DagTry | None] = ContextVar("aft_dag_try", default=None)


@contextlib.contextmanager
def running(dag: DagTry) -> Iterator[None]:
    """Let the steps in this process find a try."""
    outer, of_dags[dag] = _current.get(), None
    _current.set(dag)
    try:
        yield
    finally:
        _current.set(outer)
        of_dags.pop(dag, None)


def current() -> DagTry | None:
    """Give the try whose function runs in this context."""
    return _current.get()


def with_id(id: str | None) -> list[DagTry]:  # noqa: A002
    """List the tries for which a function may begin an id. Only a thread of a pool can find several."""
    found = [dag for dag in of_dags.copy() if dag.id == id]
    return [dag for dag in found if dag is _current.get()] or found


def note_result(result: Result[Any]) -> Result[Any]:
    """Tell a try whether its function or a duplicate has committed. Returns the result."""
    if of_dags:
        own = _current.get()
        found = with_id(result.id) if own is None else [own]
        if len(found) == 1:
            replays = found[0].replays
            replays[result.id] = result.replayed and replays.get(result.id, True)
    return result


def of_attempt(attempt: str, id: str) -> DagTry | None:  # noqa: A002
    """Find the try whose attempt a step continues."""
    for dag in of_dags.copy():
        if dag.attempt == attempt:
            return dag
    found = with_id(id)
    if len(found) != 1 or found[0].attempt:
        return None
    # The first step has run in another process.
    found[0].note_beginning(attempt)
    return found[0]
