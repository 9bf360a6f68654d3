"""A commit that is ready to be sent, also by another process."""

import contextlib
from typing import Any, NamedTuple

from .._protocol import wire
from .._protocol.backoff import OUTCOME_S
from .._protocol.errors import AlreadyCommitted, OutcomeUnknown, Refused, SidecarAway, TemporaryError
from .._protocol.try_summary import OTHER_ID
from .._sidecar.connection import Meanwhile
from .._sidecar.requests import END_S, Sidecar

#: The start of a stored result that only names another transaction id. No value of Cloudburst starts so.
FORWARD = b"\0aft forward "


class PreparedCommit(NamedTuple):
    """The last request of a transaction."""

    #: The transaction id. The reply may be lost, so the id must be known before.
    id: str
    #: The attempt that runs in the sidecar. Empty if the request begins its own.
    attempt: str
    request: bytes

    def send(self, sidecar: Sidecar, meanwhile: Meanwhile = None) -> bytes:
        """Commit, and return the session token."""
        try:
            response = sidecar.ask_serialized(self.request, OUTCOME_S, meanwhile)
        except SidecarAway as error:
            raise OutcomeUnknown(str(error)) from None
        check_replay(response)
        token: bytes = response.token
        return token

    def abort(self, sidecar: Sidecar) -> None:
        """End the attempt without effect, if the sidecar answers."""
        if self.attempt:
            request = wire.TransactRequest(attempt=self.attempt, keep_open=True)
            request.abort.SetInParent()
            with contextlib.suppress(TemporaryError, Refused):
                sidecar.ask(request, END_S)


def check_replay(response: Any) -> None:
    """Raise an error if a response says that the transaction id has taken effect before."""
    if not response.replayed:
        return
    if response.result.value.startswith(FORWARD):
        other_id = response.result.value[len(FORWARD) :].decode()
        raise TemporaryError("an earlier try may commit under another id", OTHER_ID, other_id)
    has_result = response.result.format == wire.RESULT_FORMAT_BYTES
    raise AlreadyCommitted(response.token, response.result.value if has_result else None)
