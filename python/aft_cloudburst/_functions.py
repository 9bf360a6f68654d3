"""Runs one function of a user inside an attempt."""

import logging
import time
from typing import Any, Callable, Dict, Iterable, List, Optional, TypeVar

from ._errors import Refused, TemporaryError
from ._retries import retry
from ._sidecar import Attempt, Write
from ._store import Store
from ._variants import AFT_SUPPORT, Cloudburst

T = TypeVar("T")

#: What a function may raise without ending the executor.
FUNCTION_ERRORS = (Exception, SystemExit)

_POLL_S = 0.005
#: How long a new function may need to reach this node from the scheduler's node.
_FUNCTION_ARRIVES_S = 3.0
#: How long an error waits for the sidecar. The call's own deadline may be over, or be short.
_ERROR_DEADLINE_S = 60.0
_log = logging.getLogger("aft_cloudburst")


class Functions:
    """The functions of users on one executor."""

    def __init__(self, cloudburst: Cloudburst, store: Store) -> None:
        self._cloudburst = cloudburst
        self._store = store

    def find(self, name: str, library: Any) -> Any:
        """Load a registered function. Returns ``None`` if there is none."""
        self._tag(library)
        retrieve = self._cloudburst.executor_utils.retrieve_function
        wait_s = min(_FUNCTION_ARRIVES_S, self._store.deadline_s)
        return _poll(lambda: retrieve(name, self._store, library), wait_s)

    def run(self, attempt: Attempt, function: Any, arguments: Iterable[Any], library: Any) -> Any:
        """Call a function with serialized arguments, and return its result."""
        loaded = [self._cloudburst.serializer.load(argument) for argument in arguments]
        execute = self._cloudburst.call._exec_func_normal
        with self._store.inside(attempt):
            return execute(self._store, function, loaded, library, {}, *self._tag(library))

    def resolve_references(self, references: List[Any], *_: Any) -> Dict[str, Any]:
        """Read references in the attempt. Cloudburst's own cache outlives transactions."""
        keys = [reference.key for reference in references]
        found: Dict[str, Any] = {}

        def is_complete() -> bool:
            found.update(self._store.get([key for key in keys if found.get(key) is None]))
            return all(value is not None for value in found.values())

        if not _poll(is_complete, self._store.deadline_s):
            missing = next(key for key in keys if found[key] is None)
            raise Refused(f"the reference {missing!r} has no value after {self._store.deadline_s:g} s")
        load = self._cloudburst.serializer.load_lattice
        return {
            one.key: load(found[one.key]) if one.deserialize else found[one.key].reveal()
            for one in references
        }

    def error_result(self, text: str, code: Optional[int] = None) -> bytes:
        """Serialize the tuple by which Cloudburst reports an error to a caller."""
        messages = self._cloudburst.messages
        response = messages.GenericResponse(error=messages.EXECUTION_ERROR if code is None else code)
        result: bytes = self._cloudburst.serializer.dump(
            (f"ERROR: {text}", response.SerializeToString())
        )
        return result

    def store_error(self, key: str, result: bytes) -> None:
        """Write an error where the caller waits for the result. Waits for a sidecar that restarts."""
        try:
            retry(lambda: self._store.sidecar.put([Write(key, result)], None), _ERROR_DEADLINE_S)
        except (TemporaryError, Refused) as error:
            _log.error("the caller gets no answer, because %r cannot be written: %s", key, error)

    def _tag(self, library: Any) -> List[Any]:
        """Give the library of aft-support the tag that it demands. Returns the tag as an argument."""
        if self._cloudburst.variant != AFT_SUPPORT:
            return []
        tag = self._store.start()
        library.set_txn(tag)
        return [tag]


def describe(error: BaseException) -> str:
    """Give the text of an error for the caller."""
    return str(error) if isinstance(error, Exception) and str(error) else repr(error)


def _poll(look: Callable[[], T], within_s: float) -> T:
    """Return the first true result of ``look``, or the last result when the time is over."""
    until = time.monotonic() + within_s
    while True:
        found = look()
        if found or time.monotonic() >= until:
            return found
        time.sleep(_POLL_S)
