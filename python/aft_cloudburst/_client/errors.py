"""The exceptions of the client. The class of each one says whether its request has taken effect.

Error:
├── CallFailed: Conflict, Cancelled, IdReused
├── Refused: NotFound, AlreadyExists
├── Timeout: Unavailable
├── OutcomeUnknown
├── ResultLost
├── UnknownFuture
└── MissingKey
"""

from typing import Any, Dict, Optional, Type

from . import messages


class Error(RuntimeError):
    """The base class of the client's exceptions."""

    #: The id of the call, if the error is that of a call and the client knows its id.
    call_id: Optional[str] = None
    # A traceback should show the name under which a program can catch the exception.
    __module__ = "aft_cloudburst"

    def __init_subclass__(cls, is_public: bool = True) -> None:
        if is_public and cls.__module__ == __name__:
            cls.__module__ = Error.__module__


class CallFailed(Error):
    """A call has ended with an error, and its DAG has committed nothing."""

    #: These three describe the exception of a function. They are ``None`` after any other failure.
    function: Optional[str] = None
    class_name: Optional[str] = None
    traceback: Optional[str] = None
    #: The DAG that has failed is a continuation, so the DAGs before it have taken effect.
    is_continuation = False


class Conflict(CallFailed):
    """Other transactions have kept changing the call's keys until the scheduler's deadline."""


class Cancelled(CallFailed):
    """Somebody has cancelled the call."""


class IdReused(CallFailed):
    """A call with other arguments has taken effect under the same ``client_id``."""


class Refused(Error):
    """The scheduler or the store has refused a request, which has had no effect."""


class NotFound(Refused):
    """There is no DAG, function or call with this name."""


class AlreadyExists(Refused):
    """A DAG with this name is already registered."""


class Timeout(Error, TimeoutError):
    """The time limit has passed. The call or the write continues, and may take effect."""


class Unavailable(Timeout):
    """No scheduler has accepted the request within the time limit, so it has had no effect."""


class OutcomeUnknown(Error):
    """The request may have taken effect, for example because its scheduler has died."""


class ResultLost(Error):
    """The call has taken effect, but its result is not available."""


class UnknownFuture(Error):
    """The future has expired, or has never existed."""


class MissingKey(Error, KeyError):
    """The key has no value."""


class ForeignScheduler(Refused, is_public=False):
    """The scheduler is Cloudburst's own, or that of an older release."""


class FunctionTraceback(Exception):
    """The cause of a ``CallFailed``, with which Python prints the function's traceback."""


#: The scheduler has only these words for a change of DAGs whose commit has had no clear reply.
_CHANGE_IN_DOUBT = "the change may have been stored"
_OF_FAULTS: Dict[int, Type[Error]] = {
    messages.CONFLICT: Conflict,
    messages.CANCELLED: Cancelled,
    messages.ID_REUSED: IdReused,
    messages.IN_DOUBT: OutcomeUnknown,
    messages.RESULT_LOST: ResultLost,
}
_OF_REFUSALS: Dict[int, Type[Error]] = {
    messages.FUNCTION_NOT_FOUND: NotFound,
    messages.NO_SUCH_DAG: NotFound,
    messages.DAG_ALREADY_EXISTS: AlreadyExists,
}


def of_call(fault: Any, call_id: str) -> Error:
    """Make the exception for the ``Fault`` of a call that has ended."""
    text = f"{fault.text} ({fault.class_name})" if fault.class_name else fault.text
    error = _OF_FAULTS.get(fault.kind, CallFailed)(text)
    error.call_id = call_id or None
    if isinstance(error, CallFailed):
        error.function = fault.function or None
        error.class_name = fault.class_name or None
        error.traceback = fault.traceback or None
        error.is_continuation = fault.is_continuation
    if fault.traceback:
        error.__cause__ = FunctionTraceback("\n" + fault.traceback.rstrip())
    return error


def of_refusal(reply: Any, subject: str) -> Error:
    """Make the exception for a ``CommandReply`` that has failed."""
    if _CHANGE_IN_DOUBT in reply.text:
        return OutcomeUnknown(subject + reply.text)
    return _OF_REFUSALS.get(reply.error, Refused)(subject + reply.text)
