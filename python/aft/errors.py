"""The exceptions of this package. Each class stands for what the caller should do next."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

if TYPE_CHECKING:
    from aft.tokens import Token

__all__ = [
    "AccessDenied",
    "AftError",
    "AlreadyCommitted",
    "Conflict",
    "InvalidRequest",
    "OutcomeUnknown",
    "RetryableError",
    "SidecarUnavailable",
    "StoreUnavailable",
    "TransactionAborted",
    "UnexpectedValue",
    "Unsupported",
]


QUOTED_LENGTH_MAX = 100
"""How many characters of a key, an id or another input an error message shows."""


def quoted(given: object) -> str:
    """Quote an input for an error message, shortened if it is long."""
    if not isinstance(given, (str, bytes)) or len(given) <= QUOTED_LENGTH_MAX:
        return repr(given)
    unit = "characters" if isinstance(given, str) else "bytes"
    return f"{given[:QUOTED_LENGTH_MAX]!r}... ({len(given)} {unit})"


def _printable(id: str) -> str:  # noqa: A002
    return id if id.isprintable() and len(id) <= QUOTED_LENGTH_MAX else quoted(id)


class AftError(RuntimeError):
    """Base class of this package's exceptions.

    It is a ``RuntimeError`` because users of Cloudburst's client catch that class.
    """

    hint: ClassVar[str] = ""
    """What the caller should do."""

    def __init__(self, message: str, id: str | None = None) -> None:  # noqa: A002
        super().__init__(message, id)
        self.message = message
        #: The transaction id; ``None`` if the error concerns no transaction.
        self.id = id

    def __str__(self) -> str:
        about = f" [transaction {_printable(self.id)}]" if self.id else ""
        hint = f" ({self.hint})" if self.hint else ""
        return f"{self.message}{about}{hint}"


class RetryableError(AftError):
    """The transaction took no effect. A retry may succeed."""

    hint = "nothing took effect: run the transaction again, as Client.run does"


class TransactionAborted(RetryableError):
    """The attempt was aborted, timed out, was fenced by a newer one, or was lost in a restart."""


class Conflict(TransactionAborted):
    """Another transaction has changed a key on which this one relied, and isolation forbids to commit.

    The next attempt reads the new value.
    """


class StoreUnavailable(RetryableError):
    """The sidecar could not reach its store in time."""

    hint = "nothing took effect: run the transaction again a little later, as Client.run does"


class InvalidRequest(AftError):
    """The call is wrong. A retry cannot succeed."""

    hint = "correct the call: repeating it cannot help"


class Unsupported(InvalidRequest):
    """The sidecar or its store cannot do this."""

    hint = "do without it, or use a newer sidecar or another store"


class AccessDenied(InvalidRequest):
    """The sidecar does not know the client's token, or the token does not allow the request."""

    hint = "give the client a token with the right for this request: aft.Credentials(token=...)"


class UnexpectedValue(AftError):
    """A key does not have the value that a write expected."""

    hint = "read the key, and decide again"


class OutcomeUnknown(AftError):
    """The commit was sent, and its outcome is not known yet."""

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
        #: The attempt id of the commit; ``None`` if only the transaction id is known.
        self.attempt = attempt
        #: Whether the attempt id is enough to repeat the commit. It is not if the commit named branches
        #: on other nodes or an isolation level.
        self.is_repeatable = is_repeatable


class SidecarUnavailable(AftError):
    """No sidecar answers in the IPC directory."""

    hint = "start `aft sidecar` with the same --ipc-dir, or set AFT_IPC_DIR to its directory"

    def __init__(self, message: str, id: str | None = None, sent: bool = False) -> None:  # noqa: A002
        super().__init__(message, id)
        self.args = (message, id, sent)
        #: Whether the sidecar may have received the request. If not, the request has no effect.
        self.sent = sent


class AlreadyCommitted(AftError):
    """The transaction id has taken effect already, perhaps in an attempt whose caller crashed."""

    hint = "do not run the transaction again: read its results from the store"

    def __init__(
        self,
        message: str,
        id: str | None = None,  # noqa: A002
        token: Token | None = None,
    ) -> None:
        super().__init__(message, id)
        self.args = (message, id, token)
        #: The session token of the commit, to read its writes on any node; ``None`` if not known.
        self.token = token
