"""One call of a function: what a platform carries to a worker, and what comes back."""

from __future__ import annotations

import contextvars
import hashlib
import pickle
import traceback
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, NoReturn

from aft import _user_functions
from aft.client import Client
from aft.dag import _tracing
from aft.dag._errors import FunctionFailed
from aft.dag._functions import AnyFunction, client_for, name_of
from aft.errors import AlreadyCommitted, InvalidRequest, OutcomeUnknown, TransactionAborted
from aft.ids import id_of_attempt
from aft.tokens import Token
from aft.transaction import Transaction

TRACEBACK_LENGTH_MAX = 20_000
"""How many characters of a traceback travel to the plan. The end is kept."""

is_in_function = contextvars.ContextVar("aft.dag.is_in_function", default=False)
"""Whether a function of a DAG runs. It can run in the thread of its plan."""


@dataclass(frozen=True)
class Reply:
    """What came of a task: a value and the token of its branch, or an error."""

    value: Any = None
    token: Token | None = None
    error: Exception | None = None

    traceback: str = ""
    """The traceback of ``error`` as text, since pickle and JSON lose the frames."""

    @classmethod
    def failed(cls, error: Exception) -> Reply:
        """Make the reply for an error."""
        text = "".join(traceback.format_exception(error))
        return cls(error=error, traceback=text[-TRACEBACK_LENGTH_MAX:])

    def __reduce__(self) -> tuple[Any, ...]:
        error = None if self.error is None else _picklable(self.error)
        return Reply, (self.value, self.token, error, self.traceback)


@dataclass(frozen=True)
class Task:
    """A function with its arguments, and the tokens of the branches that the function continues."""

    function: AnyFunction
    args: tuple[Any, ...]
    kwargs: Mapping[str, Any]
    tokens: tuple[Token, ...]

    number: int
    """The number of the call in its attempt, from 1 on."""

    timeout_s: float = 0.0
    """How long the plan waits for the reply, in seconds. Valid in the process of the plan."""

    branch: int = 0
    """The number of the first call in the chain of this call; 0 if the plan does not tell it.

    A call may write what an earlier call of its chain has read, so the node takes both for one branch.
    """

    @property
    def name(self) -> str:
        """The name of the function, with its module."""
        return name_of(self.function)

    @property
    def id(self) -> str | None:
        """The transaction id."""
        return self.tokens[0].id or id_of_attempt(self.tokens[0].attempt)

    def run(self, client: Client[Any] | None = None, *, may_repeat: bool = True) -> Reply:
        """Run the function on this machine. The reply holds the function's exception, if there is one.

        ``client`` names another sidecar than the function's own client. ``may_repeat`` says whether the
        platform can deliver a task twice. Then the task costs one more commit, and only its first
        delivery runs.
        """
        first, outer = self.tokens[0], is_in_function.set(True)
        try:
            with _tracing.span(self.name, first.traceparent):
                client = client_for(self.function, client)
                if may_repeat:
                    self._record_delivery(client)
                value, token = self._step(client)
        except Exception as error:
            return Reply.failed(error)
        finally:
            is_in_function.reset(outer)
        return Reply(value, replace(token, traceparent=first.traceparent))

    def _record_delivery(self, client: Client[Any]) -> None:
        """Commit an empty transaction under an id of this task, which succeeds once in the cluster.

        A second run would read the writes of the first, and add an amount twice, for example.
        """
        digest = hashlib.sha256(f"{self.tokens[0].attempt}/{self.number}".encode()).hexdigest()
        try:
            with client.transaction(f"aft-dag-{digest[:32]}", isolation="read-atomic"):
                pass
        except AlreadyCommitted:
            why = f"the platform has delivered a call of {self.name} twice"
            raise TransactionAborted(why, self.id) from None
        except OutcomeUnknown as unknown:
            why = f"the delivery of a call of {self.name} could not be recorded: {unknown.message}"
            raise TransactionAborted(why, self.id) from None

    def _step(self, client: Client[Any]) -> tuple[Any, Token]:
        failure: Exception | None = None
        try:
            with client.step(self.tokens) as txn:
                attempt = txn._attempt.attempt_id
                attempt.branch = self.branch or attempt.branch
                # The plan aborts, and not this block. Otherwise a parallel function could report the
                # abort first, and the plan would retry in place of raising the real error.
                try:
                    value = self._call(txn)
                except Exception as error:
                    failure = error
        except InvalidRequest:
            # The block refuses to end after a failed write. The write's own error says more.
            if failure is None:
                raise
        if failure is not None:
            raise failure
        return value, txn.token

    def _call(self, txn: Transaction[Any]) -> Any:
        def refuse(*_: object, **__: object) -> NoReturn:
            raise InvalidRequest(f"{self.name} may not commit a part of its DAG: run commits", txn.id)

        txn.commit = refuse  # type: ignore[method-assign]
        return _user_functions.call_function(lambda: self.function(txn, *self.args, **self.kwargs))


def _picklable(error: Exception) -> Exception:
    """Replace an exception that pickle cannot restore. It would break a whole pool of processes."""
    try:
        pickle.loads(pickle.dumps(error))
    except Exception:
        return FunctionFailed(f"{type(error).__name__}: {error}", kind=type(error).__name__)
    return error
