"""Loads and runs the functions of users."""

import gc
import logging
import uuid
from typing import Any, Callable, Iterable, List, Optional, Sequence, Set

from .._protocol.errors import MissingReferences, Refused
from .._protocol.versions import for_users
from .._transaction.transaction import Transaction
from .._upstream.patches import AFT_SUPPORT
from .._upstream.variants import Cloudburst
from .function_cache import RegisteredCode
from .handles import handle_class
from .kvs_client import NeedsOwnRun, Store
from .loading import loaded, naming_causes
from .references import References

#: What a function may raise without ending the executor.
FUNCTION_ERRORS = (Exception, SystemExit)
#: The traceback has the whole text of an error.
_LOGGED_CHARACTERS_MAX = 200
_log = logging.getLogger("aft_cloudburst")


class Functions:
    """The functions of users on one executor."""

    def __init__(self, cloudburst: Cloudburst, store: Store, before_code: Callable[[], None]) -> None:
        #: Called before any code of users, which may crash the process. That includes unpickling.
        self._before_code = before_code
        self._cloudburst = cloudburst
        self._store = store
        retrieve = naming_causes(cloudburst.executor_utils.retrieve_function)
        self._code = RegisteredCode(retrieve, store, is_committed=cloudburst.variant == AFT_SUPPORT)
        self.references = References(store, cloudburst.serializer)
        #: The arguments that aft-support demands after those of master.
        self._tags = [store.start()] if cloudburst.variant == AFT_SUPPORT else []
        self._handle_class = handle_class(cloudburst.server.CloudburstUserLibrary)
        #: The batching functions that have used the store.
        self._unbatched: Set[str] = set()

    def find(self, name: str, registration: str, library: Any) -> Any:
        """Give the function of a single call, or ``None``. Does not wait for a sidecar."""
        self._before_code()
        self._tag(library)
        return self._code.find(name, registration, library)

    def find_for_pin(self, name: str, _kvs: Any, library: Any, *_more: Any, **_options: Any) -> Any:
        """Replace Cloudburst's ``retrieve_function``. Pins and single calls share a class's instance."""
        # An unknown mark makes the executor compare its code with the store.
        return self.find(name, uuid.uuid4().hex, library)

    def forget(self, name: str) -> None:
        """Drop the code of a deployed function, and the kept values that may be of its classes."""
        self._code.forget(name)
        self.references.forget()
        # A function and its globals refer to each other, and may hold much memory.
        gc.collect()

    def load(self, arguments: Iterable[Any]) -> List[Any]:
        """Decode the arguments of a run."""
        self._before_code()
        return [self._cloudburst.serializer.load(argument) for argument in arguments]

    def run(
        self, name: str, function: Any, transaction: Transaction, arguments: List[Any], library: Any
    ) -> Any:
        """Call a function, and return its result."""
        execute = self._cloudburst.call._exec_func_normal
        self._tag(library)
        function = loaded(function)
        try:
            return self._store.run_inside(
                for_users(name),
                (transaction,),
                lambda gate: execute(
                    self._store, function, arguments, self._handle_class(library, gate), {}, *self._tags
                ),
            )
        except MissingReferences:
            raise
        except FUNCTION_ERRORS:
            self.references.forget()
            raise
        finally:
            self.references.forget_written(transaction.has_put)

    def run_in_batch_of_one(
        self, name: str, function: Any, transaction: Transaction, arguments: List[Any], library: Any
    ) -> Any:
        """Call a batching function for one call."""
        results = _listed(self.run(name, function, transaction, [[one] for one in arguments], library))
        if not results:
            raise Refused("a batching function must return one result for each call")
        return results[0]

    def run_batch(
        self,
        name: str,
        function: Any,
        transactions: Sequence[Transaction],
        arguments: Iterable[List[Any]],
        library: Any,
    ) -> Optional[List[Any]]:
        """Call a batching function once for several calls, or return ``None`` if each needs its own run.

        No get or put can be given to one of the calls, and no failure either.
        """
        if name in self._unbatched:
            return None
        try:
            rows = [
                self.run_in_batch_of_one(name, _row_of, transaction, own, library)
                for transaction, own in zip(transactions, arguments)
            ]
            # Columns would drop the arguments that only some of the calls have.
            if len(set(map(len, rows))) > 1:
                return None
            columns = list(map(list, zip(*rows)))
            function = loaded(function)
            results = _listed(
                self._store.run_inside(
                    name,
                    transactions,
                    lambda gate: function(self._handle_class(library, gate), *columns),
                )
            )
        except NeedsOwnRun:
            self._unbatched.add(name)
            self.references.forget()
            return None
        except MissingReferences:
            return None
        except FUNCTION_ERRORS:
            self.references.forget()
            return None
        return results if len(results) == len(rows) else None

    def _tag(self, library: Any) -> None:
        for tag in self._tags:
            library.set_txn(tag)


def describe(error: BaseException) -> str:
    """Give the text of an error for the caller."""
    try:
        return str(error) if isinstance(error, Exception) and str(error) else repr(error)
    except Exception:
        # The class of the error is the user's, and a fault in it must not end the executor.
        return type(error).__name__


def log_failure(label: str, name: str, error: BaseException) -> None:
    """Log the error of a function. Python raises for some tracebacks that it cannot print."""
    text = "%s has failed in the function %r: %r"
    try:
        _log.error(text, label, name, describe(error)[:_LOGGED_CHARACTERS_MAX], exc_info=error)
    except Exception:
        _log.error(text, label, name, describe(error))


def _row_of(_library: Any, *columns: List[Any]) -> List[Any]:
    """Stand in for a batching function, to get the arguments of a call with their references read."""
    return [[column[0] for column in columns]]


def _listed(results: Any) -> List[Any]:
    return results if isinstance(results, list) else [results]
