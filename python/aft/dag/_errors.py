"""The exceptions that only DAGs have."""

from __future__ import annotations

from aft.errors import AftError, InvalidRequest, TransactionAborted


class UnjoinedBranch(InvalidRequest):
    """The plan has called a function and has not used its branch. Nothing took effect."""

    hint = "return the branch from the plan, or give it to gather or to another call"


class FunctionLost(TransactionAborted):
    """A function gave no reply: its worker died, could not be reached, or took too long."""

    hint = "nothing took effect: run the DAG again, as aft.dag.run does"


class FunctionFailed(AftError):
    """A function has raised an exception that cannot travel to the plan as an object."""

    code = "FUNCTION_FAILED"
    hint = "nothing took effect"

    def __init__(self, message: str, id: str | None = None, kind: str = "") -> None:  # noqa: A002
        super().__init__(message, id)
        self.args = (message, id, kind)
        #: The name of the class of the function's exception, such as ``"KeyError"``.
        self.kind = kind


class RemoteTraceback(Exception):
    """The cause of an exception from another process. Its text is the traceback in that process."""
