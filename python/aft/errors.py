"""The exceptions of this package. Each class stands for what the caller should do next."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from aft.results import Result
    from aft.tokens import Token

__all__ = [
    "AccessDenied",
    "AftError",
    "AlreadyCommitted",
    "Conflict",
    "DuplicateStep",
    "IdReused",
    "InvalidRequest",
    "InvalidToken",
    "LockHeld",
    "LockLost",
    "OutOfRange",
    "OutcomeUnknown",
    "ParallelWrites",
    "RetryableError",
    "SidecarAway",
    "SidecarUnavailable",
    "StoreUnavailable",
    "TokenExpired",
    "TransactionAborted",
    "UnexpectedValue",
    "Unsupported",
    "WrongType",
]

E = TypeVar("E", bound="AftError")


QUOTED_LENGTH_MAX = 100
"""How many characters of a key, an id or another input an error message shows."""


def quoted(given: object) -> str:
    """Quote an input for an error message, shortened if it is long."""
    if not isinstance(given, (str, bytes)):
        return shortened(repr(given))
    if len(given) <= QUOTED_LENGTH_MAX:
        return repr(given)
    unit = "characters" if isinstance(given, str) else "bytes"
    return f"{given[:QUOTED_LENGTH_MAX]!r}... ({len(given)} {unit})"


def shortened(text: str) -> str:
    """Shorten a text of another library, which can contain a whole value."""
    length_max = 2 * QUOTED_LENGTH_MAX
    return text if len(text) <= length_max else f"{text[:length_max]}... ({len(text)} characters)"


def about_key(error: E, key: str) -> E:
    """Note the key that an error concerns."""
    error.key = key
    return error


def _printable(id: str) -> str:  # noqa: A002
    return id if id.isprintable() and len(id) <= QUOTED_LENGTH_MAX else quoted(id)


class AftError(RuntimeError):
    """Base class of this package's exceptions.

    It is a ``RuntimeError`` because users of Cloudburst's client catch that class.
    """

    code: str = "INTERNAL"
    """Names the error for programs and metrics. gRPC and HTTP have the same codes, and a few more: their
    ``TOO_LARGE``, for example, is ``INVALID`` here."""

    reason: str = ""
    """Tells the causes of one code apart, such as ``"draining"``. Empty if the sidecar names none."""
    hint: str = "see the message and the sidecar's log"
    """What the caller should do."""

    key: str | None = None
    """The key that the error concerns, if the client knows one."""

    step: str | None = None
    """The name of the step that has caused a conflict or an abort, if the sidecar knows one."""

    attempts: int | None = None
    """Number of tries, if ``run`` or ``run_dag`` has raised the error."""

    is_restart: bool = False
    """Whether the sidecar is shutting down, or has ended and is expected back."""

    _culprit: int | None = None
    """Set if the tokens can never commit: the number of the plan's call that is the cause, or 0."""

    _advice: tuple[float, float] | None = None
    """The sidecar's pause before the next try, and that try's wait for a duplicate, in seconds."""

    def __init__(self, message: str, id: str | None = None) -> None:  # noqa: A002
        super().__init__(message, id)
        self.message = message
        """What has happened, without the id and the hint."""
        self.id = id
        """The transaction id; ``None`` if the error concerns no transaction."""

    def __str__(self) -> str:
        about = f" [transaction {_printable(self.id)}]" if self.id else ""
        tries = f" after {self.attempts} tries" if self.attempts and self.attempts > 1 else ""
        return f"{self.message}{about}{tries} ({self.hint})"


class RetryableError(AftError):
    """The transaction took no effect. A retry may succeed."""

    code = "ABORTED"
    hint = "nothing took effect: run the transaction again, as Client.run does"


class TransactionAborted(RetryableError):
    """The attempt was aborted, timed out, was fenced by a newer one, or was lost in a restart."""


class Conflict(TransactionAborted):
    """Another transaction has changed a key on which this one relied, and isolation forbids to commit.

    The next attempt reads the new value.
    """

    code = "CONFLICT"


class ParallelWrites(Conflict):
    """Parallel steps have used one key, and an update would be lost. Each retry would end alike.

    Only named steps and ``finish`` raise this class. Other calls raise ``Conflict`` with the reason
    ``parallel_writes``.
    """


class DuplicateStep(Conflict):
    """The tokens descend from two parallel runs of one step, so that step would count twice.

    These tokens never commit together. Only named steps and ``finish`` raise this class. Other calls
    raise ``Conflict`` with the reason ``duplicate_step``.
    """


class StoreUnavailable(RetryableError):
    """The sidecar could not reach its store, or begins no transactions now.

    The code is ``STORE_TIMEOUT`` if the store did not answer in time, ``OVERLOADED`` if the sidecar is
    full, and ``SIDECAR_UNAVAILABLE`` if it drains.
    """

    code = "STORE_UNAVAILABLE"
    hint = "nothing took effect: run the transaction again a little later, as Client.run does"


class InvalidRequest(AftError):
    """The call is wrong. A retry cannot succeed."""

    code = "INVALID"
    hint = "correct the call: repeating it cannot help"


class WrongType(InvalidRequest, TypeError):
    """An argument has the wrong type."""


class InvalidToken(InvalidRequest):
    """A named step or ``finish`` has got no token, a changed one, or one of another store."""

    hint = "hand on what `txn.token` gave, unchanged, to a client of the same store"


class TokenExpired(InvalidRequest):
    """The token is older than the store's memory of ids. Its transaction may have taken effect.

    Only named steps and ``finish`` raise this class. Other calls raise ``InvalidRequest`` with the
    reason ``token_expired``.
    """

    hint = "the transaction may have taken effect: look at its keys before you run it again"


class Unsupported(InvalidRequest):
    """The sidecar or its store cannot do this."""

    code = "UNSUPPORTED"
    hint = "use the option or the update that the message calls for; otherwise do without this feature"


class AccessDenied(InvalidRequest):
    """The sidecar does not know the client's token, or the token does not allow the request.

    The code is ``UNAUTHENTICATED`` for a missing or unknown token.
    """

    code = "FORBIDDEN"
    hint = "give the client a token with the right for this request: aft.Credentials(token=...)"


class IdReused(InvalidRequest):
    """The transaction id has taken effect as another operation, or with another fingerprint."""

    code = "ID_REUSED"
    hint = (
        "the id has taken effect, and this call has not: give each handler of one event its own scope=, "
        "or a renamed function its earlier name="
    )


class UnexpectedValue(AftError):
    """A key does not have the value that a write expected."""

    code = "PRECONDITION_FAILED"
    hint = "read the key, and decide again"


class OutOfRange(AftError):
    """The sum of an addition would leave its bounds, so nothing has committed. `key` names the key."""

    code = "PRECONDITION_FAILED"
    hint = "nothing took effect: after the key has changed, run all functions again"


class OutcomeUnknown(AftError):
    """The commit was sent, and its outcome is not known yet."""

    code = "OUTCOME_UNKNOWN"
    hint = "ask later with Client.resolve: do not run the transaction again under another id"

    def __init__(
        self,
        message: str,
        id: str | None = None,  # noqa: A002
        attempt: str | None = None,
        is_repeatable: bool = True,
    ) -> None:
        super().__init__(message, id)
        self.args = (message, id, attempt, is_repeatable)
        self.attempt = attempt
        """The attempt id of the commit; ``None`` if only the transaction id is known."""
        self.is_repeatable = is_repeatable
        """Whether the attempt id is enough to repeat the commit. It is not if the commit carried more,
        such as writes, a result, branches or an isolation level."""


class SidecarUnavailable(AftError):
    """No sidecar answers in the IPC directory, or at the URL."""

    code = "SIDECAR_UNAVAILABLE"
    hint = "start `aft sidecar` with the same --ipc-dir, or set AFT_IPC_DIR to its directory"

    def __init__(self, message: str, id: str | None = None, sent: bool = False) -> None:  # noqa: A002
        super().__init__(message, id)
        self.args = (message, id, sent)
        self.sent = sent
        """Whether the sidecar may have received the request. If not, the request has no effect."""


class SidecarAway(SidecarUnavailable, RetryableError):
    """No sidecar answers, and nothing took effect.

    A plain ``SidecarUnavailable`` remains for requests that may have taken effect, such as a write
    without a transaction that got no answer.
    """


class AlreadyCommitted(AftError):
    """The transaction id has taken effect already, perhaps in an attempt whose caller crashed."""

    code = "ALREADY_COMMITTED"
    hint = "do not run the transaction again: read its results from the store"

    _stored: bytes | None = None
    """The encoded result of the commit, if the sidecar has sent it."""

    def __init__(
        self,
        message: str,
        id: str | None = None,  # noqa: A002
        token: Token | None = None,
    ) -> None:
        super().__init__(message, id)
        self.args = (message, id, token)
        self.token = token
        """The session token of the commit, to read its writes on any node; ``None`` if not known."""

    @functools.cached_property
    def result(self) -> Result[Any] | None:
        """The result of the run that has committed; ``None`` if the sidecar has not sent it.

        A step that begins after the commit gets it. Its ``has_value`` is ``False`` for a pickle and for
        a typed result, because only a call that names the serializer or the type loads those.
        """
        # The module of results imports this one.
        from aft.results import result_of_replay

        return (
            None if self._stored is None else result_of_replay(self.id or "", self._stored, self.token)
        )


class UsedAfterCommit(AlreadyCommitted, InvalidRequest):
    """A read, a write or a step came after the transaction id had taken effect."""


class LockHeld(AftError):
    """Another holder had the lock until the wait ended."""

    code = "LOCK_HELD"
    hint = "wait longer for the lock, or do without it"


class LockLost(AftError):
    """The lock has a later holder, or was released. The transaction took no effect."""

    code = "LOCK_LOST"
    hint = "nothing took effect: stop the work, or take the lock again"
