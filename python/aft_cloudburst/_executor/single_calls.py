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
from .._protocol.try_summary import TrySummary
from .._sidecar.read_cache import Copies
from .._sidecar.requests import Sidecar
from .._transaction.transaction import Transaction
from .._upstream.variants import Cloudburst
from .answers import Answer, Answers
from .commit import Commits, Origin
from .committer import Committer
from .earlier_commits import CommitsInProgress
from .functions import FUNCTION_ERRORS, Functions, describe, log_failure
from .recalls import Recalls
from .reference_waits import Wait, Waiting

_log = logging.getLogger("aft_cloudburst")


class SingleEnds:
    """Ends the tries that have not committed, in the executor or in its committer."""

    def __init__(self, cloudburst: Cloudburst, answers: Answers) -> None:
        self._messages = cloudburst.messages
        self._answers = answers

    def conclude(
        self, origin: Origin, context: CallContext, summary: TrySummary, error: BaseException
    ) -> None:
        """Do what the error of a function or of its commit calls for."""
        call = self._messages.FunctionCall.FromString(origin.message)
        label = _label(call, context)
        failed = context.with_orphaned(summary.merged_members)
        if isinstance(error, Recalled):
            self._answers.link.tell_returned(context)
        elif isinstance(error, AlreadyCommitted):
            _log.warning("%s finds that an earlier one has taken effect", label)
            self._answers.tell_replay(error.token)
            self._answers.tell_end(context)
        elif isinstance(error, Abandoned):
            _log.warning("%s gives no answer: %s", label, error)
        elif isinstance(error, TemporaryError):
            self._retry(call, origin, failed, summary._replace(causes=error.causes), str(error))
        else:
            log_failure(label, call.name, error)
            self.fail(call, failed, describe(error))

    def fail(self, call: Any, context: CallContext, text: str, code: Optional[int] = None) -> None:
        """Answer a call with an error."""
        _log.error("%s has failed, and the caller gets an error: %s", _label(call, context), text)
        error = self._answers.error(context, text, code)
        if error is not None:
            # A try in doubt may have written its result.
            self._answers.put(context, call.response_key, error, replaces=not context.retry.is_in_doubt)
            self._answers.tell_end(context)

    def _retry(
        self, call: Any, origin: Origin, failed: CallContext, summary: TrySummary, why: str
    ) -> None:
        """Hand the call back to its scheduler, or to its executor if the scheduler lacks the adapter."""
        label = _label(call, failed)
        try:
            context = self._answers.next_try(failed, summary, label, why)
        except Refused as last:
            self.fail(call, failed, str(last))
            return
        if context.ids.scheduler:
            self._answers.link.ask_for_retry(RETRY_FUNCTION, context, origin.message)
            return
        time.sleep(context.retry.pause_s)
        message = origin.message + Note(context).encode()
        self._answers.send(Answer(failed.ids.try_name, call.response_key, origin.endpoint, message))


class SingleCalls:
    """The calls of single functions on one executor."""

    def __init__(
        self,
        cloudburst: Cloudburst,
        sidecar: Sidecar,
        copies: Copies,
        functions: Functions,
        committer: Committer,
        answers: Answers,
        waiting: Waiting,
        recalls: Recalls,
        ip: str,
    ) -> None:
        self._recalls = recalls
        self._cloudburst = cloudburst
        self._sidecar, self._copies = sidecar, copies
        self._functions = functions
        self._committer = committer
        self._commits = Commits(sidecar, answers, committer)
        self._ends = SingleEnds(cloudburst, answers)
        self._answers = answers
        self._waiting = waiting
        self._ip = ip
        #: The port on which these calls arrive, once the first one has.
        self._endpoint = ""
        #: The calls that wait for references, by their names.
        self._waits: Dict[str, Wait] = {}

    def execute(self, socket: Any, _kvs: Any, library: Any, _cache: Any, _pinned: Any) -> None:
        """Replace Cloudburst's ``exec_function``."""
        if not self._endpoint:
            port = socket.getsockopt_string(zmq.LAST_ENDPOINT).rpartition(":")[2]
            self._endpoint = f"tcp://{self._ip}:{port}"
        origin = Origin(socket.recv(), self._endpoint)
        context, after = Note.of(origin.message)
        link = self._answers.link
        transaction = Transaction(
            self._sidecar,
            context,
            Handover(after=after),
            self._copies,
            link=link,
            earlier=CommitsInProgress(self._committer, link, after),
        )
        try:
            self._run(origin, transaction, library)
        except FUNCTION_ERRORS as error:
            transaction.end("abort")
            self._ends.conclude(origin, context, transaction.summary(), error)

    def _run(self, origin: Origin, transaction: Transaction, library: Any) -> None:
        call = self._cloudburst.messages.FunctionCall.FromString(origin.message)
        context = transaction.context
        name = _name_of(call, context)
        waited = self._waits.pop(name, None)
        if waited is None:
            self._recalls.check_first(context.ids.try_name)
        else:
            self._answers.resume(context)
            transaction.catch_up()
        try:
            self._answers.run_watched(context, self._try, call, origin, transaction, library)
        except MissingReferences as missing:
            transaction.end("abort")
            self._answers.suspend(transaction, missing.keys)
            # The call comes to this executor again when its references have values.
            wait = Wait(missing.keys, origin.endpoint, [origin.message])
            self._waiting.add(wait, waited)
            self._waits[name] = wait

    def _try(self, call: Any, origin: Origin, transaction: Transaction, library: Any) -> None:
        messages = self._cloudburst.messages
        if call.consistency != messages.NORMAL:
            raise Refused("transactions replace causal consistency; use the consistency NORMAL")
        function = self._functions.find(call.name, transaction.context.ids.registration, library)
        if function is None:
            why = f"no function has the name {call.name}"
            self._ends.fail(call, transaction.context, why, messages.FUNC_NOT_FOUND)
            return
        if transaction.context.ids.transaction_id:
            transaction.open()
        arguments = self._functions.load(call.arguments.values)
        result = self._functions.run(call.name, function, transaction, arguments, library)
        key, dumped = call.response_key, self._cloudburst.serializer.dump(result)
        transaction.check_members()
        self._commits.end_with_future(transaction, key, dumped, is_generated(key), origin)


def _name_of(call: Any, context: CallContext) -> str:
    """Name a try. One from a scheduler without the adapter has only the key of its future."""
    return context.ids.try_name or str(call.response_key)


def _label(call: Any, context: CallContext) -> str:
    return label_of(context, call.response_key, call.name)
