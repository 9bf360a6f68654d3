"""Runs the call of a single function as one transaction."""

import logging
import time
from typing import Any, Dict, Optional

import zmq

from .._protocol.call_context import CallContext, Handover, Note
from .._protocol.control import RETRY_FUNCTION
from .._protocol.errors import (
    Abandoned,
    AlreadyCommitted,
    MissingReferences,
    Recalled,
    Refused,
    TemporaryError,
)
from .._protocol.future_keys import is_generated
from .._protocol.retry_policy import label_of
from .._sidecar.read_cache import Copies
from .._transaction.transaction import Transaction
from .._upstream.variants import Cloudburst
from .commit import Answers
from .functions import FUNCTION_ERRORS, Functions, describe, log_failure
from .kvs_client import Store
from .recalls import Recalls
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
        recalls: Recalls,
        ip: str,
    ) -> None:
        self._recalls = recalls
        self._cloudburst = cloudburst
        self._store, self._copies = store, copies
        self._functions = functions
        self._answers = answers
        self._waiting = waiting
        self._ip = ip
        #: The calls that wait for references, by their names.
        self._waits: Dict[str, Wait] = {}

    def execute(self, socket: Any, _kvs: Any, library: Any, _cache: Any, _pinned: Any) -> None:
        """Replace Cloudburst's ``exec_function``."""
        message = socket.recv()
        call = self._cloudburst.messages.FunctionCall.FromString(message)
        context, after = Note.of(message)
        waited = self._waits.pop(_name_of(call, context), None)
        next_try: Optional[CallContext] = context
        while next_try is not None:
            next_try = self._run(socket, call, Note(next_try, after), waited, library)

    def _run(
        self, socket: Any, call: Any, note: Note, waited: Optional[Wait], library: Any
    ) -> Optional[CallContext]:
        """Run one try. Returns the next one if it must run here."""
        link = self._answers.link
        before = Handover(after=note.after)
        transaction = Transaction(self._store.sidecar, note.context, before, self._copies, link=link)
        try:
            if waited is None:
                self._recalls.check_first(note.context.ids.try_name)
            else:
                self._answers.resume(note.context)
                transaction.catch_up()
            try:
                self._answers.run_watched(transaction.context, self._try, call, transaction, library)
            except MissingReferences as missing:
                transaction.end("abort")
                self._answers.suspend(transaction, missing.keys)
                self._wait(socket, call, Note(transaction.context, note.after), missing, waited)
        except Recalled:
            link.tell_returned(note.context)
        except AlreadyCommitted as replay:
            _log.warning("%s finds that an earlier one has taken effect", _label(call, note.context))
            self._answers.tell_replay(replay.token)
            transaction.end("abort")
            self._answers.tell_end(note.context)
        except Abandoned as error:
            _log.warning("%s gives no answer: %s", _label(call, note.context), error)
            transaction.end("abort")
        except TemporaryError as error:
            transaction.end("abort")
            return self._retry(call, transaction, error)
        except FUNCTION_ERRORS as error:
            transaction.end("abort")
            log_failure(_label(call, note.context), call.name, error)
            failed = transaction.context.with_orphaned(transaction.summary().merged_members)
            self._fail(call, failed, describe(error))
        return None

    def _try(self, call: Any, transaction: Transaction, library: Any) -> None:
        messages = self._cloudburst.messages
        if call.consistency != messages.NORMAL:
            raise Refused("transactions replace causal consistency; use the consistency NORMAL")
        function = self._functions.find(call.name, transaction.context.ids.registration, library)
        if function is None:
            why = f"no function has the name {call.name}"
            self._fail(call, transaction.context, why, messages.FUNC_NOT_FOUND)
            return
        if transaction.context.ids.transaction_id:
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
        self._waits[_name_of(call, note.context)] = wait

    def _retry(
        self, call: Any, transaction: Transaction, error: TemporaryError
    ) -> Optional[CallContext]:
        """Hand the call back to the scheduler. Returns the next try if it must run here."""
        summary = transaction.summary(error)
        failed = transaction.context.with_orphaned(summary.merged_members)
        try:
            context = self._answers.next_try(failed, summary, _label(call, failed), str(error))
        except Refused as last:
            self._fail(call, failed, str(last))
            return None
        if context.ids.scheduler:
            self._answers.link.ask_for_retry(RETRY_FUNCTION, context, call.SerializeToString())
            return None
        time.sleep(context.retry.pause_s)
        return context

    def _fail(self, call: Any, context: CallContext, text: str, code: Optional[int] = None) -> None:
        _log.error("%s has failed, and the caller gets an error: %s", _label(call, context), text)
        error = self._answers.error(context, text, code)
        if error is not None:
            # A try in doubt may have written its result.
            self._answers.put(context, call.response_key, error, replaces=not context.retry.is_in_doubt)
            self._answers.tell_end(context)


def _name_of(call: Any, context: CallContext) -> str:
    """Name a try. One from a scheduler without the adapter has only the key of its future."""
    return context.ids.try_name or str(call.response_key)


def _label(call: Any, context: CallContext) -> str:
    return label_of(context, call.response_key, call.name)
