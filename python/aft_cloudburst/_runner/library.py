"""The first argument of each function and of each constructor."""

import threading
from typing import Any, Callable, Dict, List, Optional, Tuple, TypeVar

from .._code import pickles, values
from .._protocol.stored import Stored
from .options import Options
from .outside_store import OutsideStore
from .store import Store
from .task_store import Closed, TaskStore

T = TypeVar("T")


class Shared:
    """What all libraries of a process have in common."""

    def __init__(self, options: Options, outside: OutsideStore) -> None:
        self.options = options
        self.outside = outside
        #: The thread on which all functions run.
        self.thread = threading.get_ident()
        #: The store of the function that runs now, and the classes of its code.
        self.running: Optional[Tuple[TaskStore, Any]] = None
        #: Cloudburst has one library for all calls, so functions keep attributes of their own on it.
        self.attributes: Dict[str, Any] = {
            "executor_ip": options.ip,
            "executor_tid": options.thread_id,
        }


class Library:
    """Has the methods of Cloudburst's user library, with the same names of their parameters.

    Each run of a function gets a new one, so that a thread which outlives it cannot write into the next
    call. They are all equal, for programs that cache by the library.
    """

    __slots__ = ("__dict__", "__weakref__", "_aft_classes", "_aft_shared", "_aft_store")

    def __init__(self, shared: Shared, store: Optional[TaskStore], classes: Any) -> None:
        """Make the library of a task, or without a store, that of a constructor."""
        self.__dict__ = shared.attributes
        self._aft_shared = shared
        self._aft_store = store
        self._aft_classes = classes

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Library)

    def __hash__(self) -> int:
        return hash(Library)

    def __reduce__(self) -> Any:
        raise TypeError("the library cannot be pickled; a forked child can use the one that it inherits")

    def get(self, ref: Any, deserialize: bool = True) -> Any:
        """Give the value of a key, or a dict for a list of keys. A missing key has ``None``."""
        if isinstance(ref, str):
            found, classes = self._aft_use(_read, [ref])
            return values.value_of(ref, found[ref], deserialize, classes)
        keys = _keys_of(ref)
        found, classes = self._aft_use(_read, keys)
        return {key: values.value_of(key, found[key], deserialize, classes) for key in keys}

    def put(self, ref: str, value: Any) -> Dict[str, bool]:
        """Write the value of one key, or add the members of a ``set``."""
        if not isinstance(ref, str):
            raise TypeError(f"a put takes one key, which is a string, and not {ref!r:.100}")
        self._aft_use(_put, ref, value)
        return {ref: True}

    def delete(self, keys: Any) -> None:
        """Remove the value of one key, or of each key in a list."""
        self._aft_use(_delete, _keys_of(keys))

    def getid(self) -> Tuple[str, int]:
        """Give the executor's address and thread id."""
        options = self._aft_shared.options
        return options.ip, options.thread_id

    def send(self, dest: Any, bytestr: Any) -> None:
        """Send a value to the executor with this address and thread id."""
        ip, thread_id = dest
        self._aft_use(_send, f"{ip}:{thread_id}", (self.getid(), bytestr))

    def recv(self) -> List[Any]:
        """List the values that have arrived, each in a pair after the `getid` of its sender."""
        return self._aft_use(_receive)

    def _aft_use(self, action: Callable[..., T], *arguments: Any) -> T:
        """Call an action with the right store, and the classes for its values."""
        shared = self._aft_shared
        running = shared.running
        store = self._aft_store
        if store is None:
            return _use_for_constructor(shared, self._aft_classes, action, arguments)
        classes = self._aft_classes
        # Programs keep their library, so on this thread it follows the function that runs now.
        if running is not None and threading.get_ident() == shared.thread:
            store, classes = running
        try:
            return action(store, classes, *arguments)
        except Closed:
            store.log_late_use()
            raise


def _use_for_constructor(
    shared: Shared, classes: Any, action: Callable[..., T], arguments: Tuple[Any, ...]
) -> T:
    """On any thread, this library belongs to the call that runs, and between calls to none."""
    running = shared.running
    if running is not None:
        try:
            return action(running[0], classes, *arguments)
        except Closed:
            # That function has ended in this moment.
            pass
    return action(shared.outside, classes, *arguments)


def _read(store: Store, classes: Any, keys: List[str]) -> Tuple[Dict[str, Stored], Any]:
    return store.read(keys), classes


def _put(store: Store, classes: Any, key: str, value: Any) -> None:
    if isinstance(value, set):
        store.add(key, values.to_members(value, classes))
    else:
        store.write({key: values.to_stored(value, classes)})


def _delete(store: Store, _classes: Any, keys: List[str]) -> None:
    store.write(dict.fromkeys(keys))


def _send(store: Store, classes: Any, to: str, message: Any) -> None:
    store.send(to, pickles.dumps(message, classes))


def _receive(store: Store, classes: Any) -> List[Any]:
    return [pickles.loads(message, classes) for message in store.receive()]


def _keys_of(one_or_many: Any) -> List[str]:
    if isinstance(one_or_many, str):
        return [one_or_many]
    if isinstance(one_or_many, list) and all(isinstance(key, str) for key in one_or_many):
        return list(dict.fromkeys(one_or_many))
    raise TypeError(f"expected a string or a list of strings as keys, and not {one_or_many!r:.100}")
