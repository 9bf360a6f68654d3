"""Runs the call of a single function as one transaction."""

import logging
import time
from typing import Any, Dict, Optional

import zmq

from .._protocol.call_context import CallContext, Handover, Note
from .._protocol.errors import Abandoned, AlreadyCommitted, MissingReferences, Refused, TemporaryError
from .._protocol.future_keys import is_generated
from .._sidecar.read_cache import Copies
from .._transaction.transaction import Transaction
from .._upstream.variants import Cloudburst
from .commit import Answers
from .functions import FUNCTION_ERRORS, Functions, describe, log_failure
from .kvs_client import Store
from .reference_waits import Wait, Waiting

_log = logging.getLogger("aft_cloudburst")


class SingleCalls:
    """The calls of single functions on one executor."""

    def __init__(
        self,
        cloudburst: Cloudburst,
        store: Store,
        copies: Copies,
        functions: Functions,
        answers: Answers,
        waiting: Waiting,
        ip: str,
    ) -> None:
        self._cloudburst = cloudburst
        self._store, self._copies = store, copies
        self._functions = functions
        self._answers = answers
        self._waiting = waiting
        self._ip = ip
        #: The calls that wait for references, by the keys of their futures.
        self._waits: Dict[str, Wait] = {}

    def execute(self, socket: Any, _kvs: Any, library: Any, _cache: Any, _pinned: Any) -> None:
        """Replace Cloudburst's ``exec_function``."""
        message = socket.recv()
        call = self._cloudburst.messages.FunctionCall.FromString(message)
        context, after = Note.of(message)
        waited = self._waits.pop(call.response_key, None)
        next_try: Optional[CallContext] = context
        while next_try is not None:
            transaction = Transaction(self._store.sidecar, next_try, Handover(after=after), self._copies)
            next_try = None
            if waited is not None:
                transaction.catch_up()
            try:
                try:
                    self._answers.run_watched(transaction.context, self._try, call, transaction, library)
                except MissingReferences as missing:
                    transaction.end("abort")
                    self._answers.suspend(transaction)
                    self._wait(socket, call, Note(transaction.context, after), missing, waited)
            except AlreadyCommitted as replay:
                _log.warning("an earlier try of the function %s has taken effect", call.name)
                self._answers.tell_replay(replay.token)
                transaction.end("abort")
                self._answers.tell_end(context)
            except Abandoned:
                transaction.end("abort")
            except TemporaryError as error:
                transaction.end("abort")
                next_try = self._retry(call, transaction, error)
            except FUNCTION_ERRORS as error:
                transaction.end("abort")
                log_failure(call.name, error)
                failed = transaction.context.with_orphaned(transaction.summary().merged_members)
                self._fail(call, failed, describe(error))

    def _try(self, call: Any, transaction: Transaction, library: Any) -> None:
        messages = self._cloudburst.messages
        if call.consistency != messages.NORMAL:
            raise Refused("transactions replace causal consistency; use the consistency NORMAL")
        function = self._functions.find(call.name, transaction.context.registration, library)
        if function is None:
            why = f"no function has the name {call.name}"
            self._fail(call, transaction.context, why, messages.FUNC_NOT_FOUND)
            return
        if transaction.context.transaction_id:
            transaction.open()
        arguments = self._functions.load(call.arguments.values)
        result = self._functions.run(call.name, function, transaction, arguments, library)
        key, dumped = call.response_key, self._cloudburst.serializer.dump(result)
        transaction.check_members()
        self._answers.commit_future(transaction, key, dumped, is_generated(key))

    def _wait(
        self, socket: Any, call: Any, note: Note, missing: MissingReferences, waited: Optional[Wait]
    ) -> None:
        """Suspend a call. It comes to ``socket`` again when its references have values."""
        port = socket.getsockopt_string(zmq.LAST_ENDPOINT).rpartition(":")[2]
        wait = Wait(missing.keys, f"tcp://{self._ip}:{port}", [call.SerializeToString() + note.encode()])
        self._waiting.add(wait, waited)
        self._waits[call.response_key] = wait

    def _retry(
        self, call: Any, transaction: Transaction, error: TemporaryError
    ) -> Optional[CallContext]:
        """Hand the call back to the scheduler. Returns the next try if it must run here."""
        failed = transaction.context.with_orphaned(transaction.summary().merged_members)
        why = str(error)
        context = failed.after_failure(transaction.summary(error), self._store.deadline_s)
        if context is None:
            self._fail(call, failed, failed.giving_up(why))
            return None
        _log.warning("try %d of the function %s has failed: %s", context.failures, call.name, why)
        again = call.SerializeToString() + Note(context).encode()
        if self._answers.call_again(context, self._cloudburst.ports.FUNC_CALL_PORT, again):
            return None
        time.sleep(context.pause_s)
        return context

    def _fail(self, call: Any, context: CallContext, text: str, code: Optional[int] = None) -> None:
        error = self._answers.error(context, text, code)
        if error is not None:
            # A try in doubt may have written its result.
            self._answers.put(context, call.response_key, error, replaces=not context.is_in_doubt)
            self._answers.tell_end(context)
