"""The end of a call: its commit, and what the caller gets."""

import logging
from typing import Optional

from ._errors import OutcomeUnknown, Refused, TemporaryError
from ._link import Link
from ._plan import Plan
from ._session import encode
from ._sidecar import Sidecar
from ._transaction import Transaction
from ._variants import Cloudburst

_log = logging.getLogger("aft_cloudburst")


class Answers:
    """Lets no caller learn of a commit before the schedulers do."""

    def __init__(self, cloudburst: Cloudburst, sidecar: Sidecar, link: Link) -> None:
        self._cloudburst = cloudburst
        self._sidecar = sidecar
        self._link = link

    def commit_future(self, transaction: Transaction, key: str, result: bytes, is_new: bool) -> None:
        """Commit a call with the value of its future. ``is_new``: no other call can have this key."""
        has_other_writes = transaction.has_written
        if is_new and not (has_other_writes or transaction.plan.transaction_id):
            self._put_alone(transaction.plan, key, result)
            transaction.end("commit")
            return
        transaction.put(key, result)
        name, token = self._link.announce(), b""
        try:
            transaction.prepare()
            # The caller finds a future in the store, maybe before this executor knows the outcome.
            self._link.wait_until_noted(name)
            # Only a caller who repeats the call can ask for the result under another key.
            stored = result if transaction.plan.fingerprint else b""
            token = transaction.commit(stored, key, has_other_writes)
        finally:
            self._link.tell_outcome(name, token)

    def _put_alone(self, plan: Plan, key: str, result: bytes) -> None:
        """Write the future of a call without writes. A new try could give it a second value."""
        try:
            self._link.tell_commit(self._sidecar.put_future(key, result))
        except TemporaryError as error:
            self._put_elsewhere(plan, key, result, error)

    def _put_elsewhere(self, plan: Plan, key: str, value: bytes, error: Exception) -> None:
        if isinstance(error, Refused) or not self._link.put_elsewhere(plan.scheduler, key, value):
            _log.error("the caller gets no answer, because %r cannot be written: %s", key, error)

    def commit_for_message(self, transaction: Transaction, result: bytes) -> None:
        """Commit a call whose result goes into a message."""
        is_stored = bool(transaction.plan.transaction_id)
        # The announcement travels while the sidecar commits.
        name, token = self._link.announce(), b""
        try:
            token = transaction.commit(result, "", transaction.has_written)
        except OutcomeUnknown:
            if not is_stored:
                transaction.plan = transaction.plan._replace(unsent_result=encode(result))
            raise
        finally:
            self._link.tell_outcome(name, token)
        self._link.wait_until_noted(name)

    def put(self, plan: Plan, key: str, value: bytes) -> None:
        """Write the value of a future on its own. Without a sidecar, another executor does that."""
        try:
            self._link.tell_commit(self._sidecar.put(key, value).token)
        except (TemporaryError, Refused) as error:
            self._put_elsewhere(plan, key, value, error)

    def error(self, plan: Plan, text: str, code: Optional[int] = None) -> bytes:
        """Serialize the tuple by which Cloudburst reports an error to a caller."""
        messages = self._cloudburst.messages
        text += "; the call may have taken effect" if plan.is_in_doubt else ""
        response = messages.GenericResponse(error=messages.EXECUTION_ERROR if code is None else code)
        result: bytes = self._cloudburst.serializer.dump(
            (f"ERROR: {text}", response.SerializeToString())
        )
        return result

    def call_again(self, plan: Plan, port: int, call: bytes) -> bool:
        """Let the scheduler place the next try. Returns whether it has not refused."""
        if not plan.scheduler:
            return False
        response = self._link.call_again(plan.scheduler, port, call)
        return not response or bool(
            self._cloudburst.messages.GenericResponse.FromString(response).success
        )

    def tell_end(self, plan: Plan, call_id: str) -> None:
        """Let the next duplicate of a call start."""
        if plan.fingerprint:
            self._link.tell_end(plan.transaction_id, call_id)

    def tell_replay(self, token: bytes) -> None:
        """Let later calls read the commit of an earlier try."""
        self._link.tell_commit(token)
