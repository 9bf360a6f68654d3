"""The key-value store as Cloudburst's code sees it."""

import contextlib
import logging
import sys
import types
import uuid
from importlib import import_module
from typing import Any, Dict, Iterator, List, Optional

from . import _messages as wire
from ._errors import Refused, TemporaryError
from ._retries import retry
from ._sidecar import Attempt, Sidecar, Write

_log = logging.getLogger("aft_cloudburst")


class Store:
    """Replaces Cloudburst's ``AnnaIpcClient``.

    An executor runs one function at a time. While a function runs, all gets and puts belong to its
    attempt. At other times, each get or put is a transaction of its own.
    """

    def __init__(self, sidecar: Sidecar, deadline_s: float) -> None:
        self.sidecar = sidecar
        self.deadline_s = deadline_s
        self._attempt: Optional[Attempt] = None
        #: The first error after which the attempt must not commit.
        self._failure: Optional[Exception] = None
        #: The ``txn_id`` of the last get that failed outside of a function.
        self._unread: Optional[str] = None

    @contextlib.contextmanager
    def inside(self, attempt: Attempt) -> Iterator[None]:
        """Send gets and puts to an attempt. Raises their failure, even if the function has caught it."""
        self._attempt, self._failure = attempt, None
        try:
            yield
        finally:
            self._attempt = None
            self._raise_failure()

    def get(self, keys: Any, txn_id: Optional[str] = None) -> Dict[str, Any]:
        """Read one key or a list of keys. ``None`` stands for a missing key."""
        wanted = _as_list(keys)
        if self._attempt is not None:
            with self._noting(TemporaryError):
                return _lattices(self.sidecar.get(wanted, self._attempt))
        try:
            return _lattices(retry(lambda: self.sidecar.get(wanted, None), self.deadline_s))
        except (TemporaryError, Refused) as error:
            # An exception would end the process. Cloudburst's own client returns None, too.
            _log.error("cannot read %s: %s", wanted, error)
            self._unread = txn_id
            return dict.fromkeys(wanted)

    def put(self, keys: Any, values: Any, txn_id: Optional[str] = None) -> Dict[str, bool]:
        """Write one lattice value or a list of them. The result says which keys were written."""
        names, lattices = _as_list(keys), _as_list(values)
        if self._attempt is not None:
            with self._noting(Exception):
                self.sidecar.put(_writes(names, lattices), self._attempt)
            return dict.fromkeys(names, True)
        try:
            # A scheduler would replace its list of functions after it has failed to read the list.
            if txn_id is not None and txn_id == self._unread:
                raise Refused("the read before this write has failed")
            retry(lambda: self.sidecar.put(_writes(names, lattices), None), self.deadline_s)
        except (TemporaryError, Refused) as error:
            _log.error("cannot write %s: %s", names, error)
            return dict.fromkeys(names, False)
        return dict.fromkeys(names, True)

    def start(self) -> Any:
        """Give a tag to the branch aft-support. Its own transactions do not reach the sidecar."""
        return wire.TransactionTag(id=uuid.uuid4().hex)

    def commit(self, tag: Any) -> None:
        """Do nothing, because each put outside of a function has committed by itself."""

    @contextlib.contextmanager
    def _noting(self, fatal: type) -> Iterator[None]:
        self._raise_failure()
        try:
            yield
        except Exception as error:
            if isinstance(error, fatal):
                self._failure = error
            raise

    def _raise_failure(self) -> None:
        if self._failure is not None:
            raise self._failure


def replace_ipc_client(store: Store) -> None:
    """Make Cloudburst import ``store`` as its client. In aft-support, its own file does not parse."""
    module = types.ModuleType("cloudburst.shared.anna_ipc_client")
    vars(module)["AnnaIpcClient"] = lambda *_: store
    sys.modules[module.__name__] = module


def _as_list(one_or_many: Any) -> List[Any]:
    return one_or_many if isinstance(one_or_many, list) else [one_or_many]


def _lattice_class() -> Any:
    return import_module("anna.lattices").LWWPairLattice


def _lattices(values: Dict[str, Any]) -> Dict[str, Any]:
    lattice = _lattice_class()
    return {
        key: None if found is None else lattice(found.timestamp, found.value)
        for key, found in values.items()
    }


def _writes(keys: List[str], lattices: List[Any]) -> List[Write]:
    if len(keys) != len(lattices):
        raise Refused(f"a put has {len(keys)} keys and {len(lattices)} values")
    for key, lattice in zip(keys, lattices):
        if not isinstance(lattice, _lattice_class()):
            raise Refused(
                f"a transaction cannot write a {type(lattice).__name__} to {key!r}; use a list for a set"
            )
    return [Write(key, lattice.reveal()) for key, lattice in zip(keys, lattices)]
