"""The end of a call: its commit, and what the caller gets."""

import logging
from typing import Callable, Optional

from .._protocol.branch_status import SiblingNews
from .._protocol.control import ABANDONED, GRANTED, PUT, PUT_IF_MISSING, YIELD, Intent
from .._protocol.errors import Abandoned, OutcomeUnknown, Refused, TemporaryError, as_plain_errors
from .._protocol.future_keys import may_be_plain
from .._protocol.history import CONFLICT
from .._protocol.plan import Plan
from .._protocol.session_tokens import encode
from .._sidecar.requests import Sidecar
from .._transaction.transaction import Transaction
from .._upstream.variants import Cloudburst, error_tuple
from .scheduler_link import Link

#: The largest direct response that an announcement has, for the case that this executor dies.
_RESPONSE_BYTES_MAX = 1 << 10
_log = logging.getLogger("aft_cloudburst")


class Answers:
    """Lets no caller learn of a commit before the schedulers do."""

    def __init__(self, cloudburst: Cloudburst, sidecar: Sidecar, link: Link) -> None:
        self._cloudburst = cloudburst
        self._sidecar = sidecar
        self._link = link

    def commit_future(self, transaction: Transaction, key: str, result: bytes, is_new: bool) -> None:
        """End a call with the value of its future. ``is_new``: no other call can have this key."""
        has_other_writes = transaction.has_written
        needs_commit = has_other_writes or transaction.plan.transaction_id
        if is_new and may_be_plain(key) and not needs_commit:
            transaction.merge_members()
            self._put_alone(transaction.plan, key, result)
            transaction.end("commit")
            self.tell_end(transaction.plan)
            return
        # The call may have read a key that its caller has chosen for the result.
        is_guarded = (has_other_writes or not is_new) and self._sidecar.has_isolation()
        if transaction.has_result_in_set:
            key = ""
        else:
            transaction.put(key, result)
        name = self._announce(transaction, transaction.prepare(), is_guarded)
        token = b""
        ended_try = ""
        try:
            # The caller finds a future in the store, maybe before this executor knows the outcome.
            self._wait_for_permission(transaction, name)
            transaction.merge_members()
            # Only a caller who repeats the call can ask for the result under another key.
            stored = result if transaction.plan.fingerprint else b""
            token = transaction.commit(stored, key, has_other_writes, is_guarded)
            ended_try = transaction.plan.try_name
        finally:
            self._link.tell_outcome(name, token, ended_try)

    def _announce(
        self, transaction: Transaction, commit_id: str, takes_turns: bool, response: Optional[str] = None
    ) -> bytes:
        plan = transaction.plan
        written = list(transaction.history().written) if takes_turns else []
        at_stake = transaction.at_stake()
        return self._link.announce(
            Intent(
                plan.try_name,
                commit_id,
                written,
                plan.first_lost_at,
                response,
                at_stake,
            )
        )

    def _wait_for_permission(self, transaction: Transaction, name: bytes) -> None:
        """Return when no other try of the call can take effect beside this commit."""
        plan = transaction.plan
        decisions = self._link.wait_until_noted(name)
        if ABANDONED in decisions:
            raise Abandoned
        if YIELD in decisions:
            raise TemporaryError("another call updates one of the same keys", CONFLICT)
        is_id_known = GRANTED in decisions or plan.transaction_id
        if plan.scheduler and not is_id_known:
            transaction.forward_successor()

    def _put_alone(self, plan: Plan, key: str, result: bytes) -> None:
        """Write the future of a call without writes. A new try could give it a second value."""
        try:
            self._link.tell_commit(self._sidecar.put_future(key, result))
        except TemporaryError as error:
            self._put_elsewhere(plan, key, result, error)

    def _put_elsewhere(
        self, plan: Plan, key: str, value: bytes, error: Exception, kind: bytes = PUT
    ) -> None:
        if isinstance(error, Refused) or not self._link.put_elsewhere(plan.scheduler, key, value, kind):
            _log.error("the caller gets no answer, because %r cannot be written: %s", key, error)

    def commit_for_message(
        self, transaction: Transaction, result: bytes, send: Callable[[], None]
    ) -> None:
        """End a call whose result goes into a message."""
        is_stored = bool(transaction.plan.transaction_id)
        is_announced = not is_stored and len(result) <= _RESPONSE_BYTES_MAX
        asks_first = transaction.plan.asks_first
        is_guarded = transaction.has_written and self._sidecar.has_isolation()
        commit_id = transaction.prepare()
        name = b""
        token = b""
        ended_try = ""

        def announce() -> None:
            nonlocal name
            response = encode(result) if is_announced else None
            name = self._announce(transaction, commit_id, is_guarded and asks_first, response)

        try:
            if asks_first:
                announce()
                self._wait_for_permission(transaction, name)
            transaction.merge_members()
            # A commit that needs no permission is announced while the sidecar works, which saves a trip.
            meanwhile = None if asks_first else announce
            token = transaction.commit(result, "", transaction.has_written, is_guarded, meanwhile)
            if not asks_first and ABANDONED in self._link.wait_until_noted(name):
                raise Abandoned
            # The answer may overtake the token, since the announcement makes new calls wait for that.
            send()
            ended_try = transaction.plan.try_name
        except OutcomeUnknown:
            if not is_stored:
                transaction.plan = transaction.plan._replace(unsent_result=encode(result))
            raise
        finally:
            if name:
                self._link.tell_outcome(name, token, ended_try)

    def put(self, plan: Plan, key: str, value: bytes, replaces: bool = True) -> None:
        """Write the value of a future on its own. Without a sidecar, another executor does that."""
        try:
            after = self._link.ask_for_session()
            self._link.tell_commit(self._sidecar.put(key, value, after, replaces).token)
        except (TemporaryError, Refused) as error:
            self._put_elsewhere(plan, key, value, error, PUT if replaces else PUT_IF_MISSING)

    def error(self, plan: Plan, text: str, code: Optional[int] = None) -> Optional[bytes]:
        """Keep the call from running again, and give its error tuple. ``None`` if that is too late."""
        name = self._link.announce(Intent(plan.try_name))
        self._link.tell_outcome(name, b"")
        if ABANDONED in self._link.wait_until_noted(name):
            return None
        # A scheduler that this executor cannot reach may give the call to another one.
        if self._link.is_silent(plan.scheduler):
            plan = plan._replace(is_in_doubt=True)
        return error_tuple(self._cloudburst, plan, text, code)

    def call_again(self, plan: Plan, port: int, call: bytes) -> bool:
        """Let the scheduler place the next try. Returns whether it has not refused."""
        if not plan.scheduler:
            return False
        response = self._link.call_again(plan.scheduler, port, call)
        return not response or bool(
            self._cloudburst.messages.GenericResponse.FromString(response).success
        )

    def tell_end(self, plan: Plan) -> None:
        """Let the scheduler forget a call that has its answer, and start those that wait for it."""
        self._link.tell_end(plan.try_name)

    def step_aside(self, transaction: Transaction) -> None:
        """Before a wait for a reference: withhold nothing that its producer may need."""
        transaction.merge_members()
        if transaction.plan.hot_keys:
            self._link.tell_aside(transaction.plan.try_name)

    def tell_siblings(self, plan: Plan, news: SiblingNews) -> None:
        """After a function: leave news for a parallel one that may wait for it."""
        if plan.has_branches:
            self._link.tell_news(plan.try_name, news)

    def run_watched(self, plan: Plan, work: Callable[..., None], *arguments: object) -> None:
        """After a death, let the schedulers know whether this try runs at the next one."""
        if plan.deaths:
            self._link.tell_running(plan.try_name)
        is_dying = False
        try:
            # The user's code also runs while its values are encoded.
            with as_plain_errors():
                work(*arguments)
        except KeyboardInterrupt:
            is_dying = True
            raise
        finally:
            if plan.deaths and not is_dying:
                self._link.tell_running("")

    def tell_replay(self, token: bytes) -> None:
        """Let later calls read the commit of an earlier try."""
        self._link.tell_commit(token)
