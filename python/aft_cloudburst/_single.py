"""Runs the call of a single function as one transaction."""

import logging
from typing import Any, Dict, Optional

from ._errors import AlreadyCommitted, Refused
from ._functions import FUNCTION_ERRORS, Functions, describe
from ._plan import transaction_id
from ._retries import retry
from ._sidecar import Write
from ._store import Store
from ._variants import Cloudburst

_log = logging.getLogger("aft_cloudburst")


class SingleCalls:
    """The calls of single functions on one executor."""

    def __init__(self, cloudburst: Cloudburst, store: Store, functions: Functions) -> None:
        self._cloudburst = cloudburst
        self._store = store
        self._functions = functions

    def execute(self, socket: Any, _kvs: Any, library: Any, _cache: Any, loaded: Dict[str, Any]) -> None:
        """Replace Cloudburst's ``exec_function``."""
        messages = self._cloudburst.messages
        call = messages.FunctionCall.FromString(socket.recv())
        try:
            if call.consistency != messages.NORMAL:
                raise Refused("transactions replace causal consistency; use the consistency NORMAL")
            function = loaded.get(call.name) or self._functions.find(call.name, library)
            if function is None:
                self._fail(call, f"no function has the name {call.name}", messages.FUNC_NOT_FOUND)
                return
            loaded[call.name] = function
            retry(lambda: self._try(call, function, library), self._store.deadline_s)
        except AlreadyCommitted:
            _log.info("the call with the result %s has taken effect before", call.response_key)
        except FUNCTION_ERRORS as error:
            _log.exception("the function %s has failed", call.name)
            self._fail(call, describe(error))

    def _try(self, call: Any, function: Any, library: Any) -> None:
        sidecar = self._store.sidecar
        attempt = sidecar.begin(transaction_id("function", call.name, call.response_key))
        try:
            result = self._functions.run(attempt, function, call.arguments.values, library)
            sidecar.put([Write(call.response_key, self._cloudburst.serializer.dump(result))], attempt)
        except BaseException:
            sidecar.abort(attempt)
            raise
        sidecar.commit(attempt, self._store.deadline_s)

    def _fail(self, call: Any, text: str, code: Optional[int] = None) -> None:
        self._functions.store_error(call.response_key, self._functions.error_result(text, code))
