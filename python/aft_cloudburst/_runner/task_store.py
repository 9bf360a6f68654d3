"""The store as one task sees it. Its threads and its forked children share the transaction."""

import contextlib
import threading
from typing import Any, Dict, Iterable, List, Optional, Set, Tuple

from .._code.interruptions import is_interruption
from .._protocol.futures import is_future
from .._protocol.stored import SET, Stored
from . import log
from .options import Options
from .polling import Polling
from .sidecar import Connection, Sidecar
from .stops import CallEnded, ChildNote, Reason, Stop, TaskEnded
from .store import Refused, Store, stored_in
from .writes import Changes, Writes

#: Among the keys for which a function may wait, this stands for its messages. No key is empty.
_INBOX = ""
_POLLING_LOGGED_AFTER_S = 2.0
_CLOSED = (
    "a thread has used the library of a function that has ended, and its get or put has no effect; let "
    "each function wait for its threads, and give them the library that this call of the function has "
    "got, not one that was kept from an earlier call"
)
_IN_BATCH = Stop(Reason.NEEDS_STORE, "a batch has no transaction, so each call runs by itself")


class Closed(RuntimeError):
    """The function has ended."""


class TaskStore(Store):
    """Keeps writes for the report while it can, so that a put costs no request."""

    def __init__(self, sidecar: Sidecar, connection: Connection, options: Options, task: Any) -> None:
        super().__init__(sidecar, connection)
        self._options = options
        # The task itself would keep its arguments in memory for as long as the library is kept.
        self._task: int = task.number
        self._function: str = task.function
        #: Set for a task that serves several calls.
        self.is_batch = False
        #: The beginnings of the keys that are outside of the transaction.
        is_outside = self._function in options.outside_functions
        self._outside = ("",) if is_outside else tuple(options.outside_prefixes)
        #: The thread on which the function runs. ``None`` in a child.
        self._thread: Optional[int] = threading.get_ident()
        self._is_closed = False
        self._has_logged_late_use = False
        #: Exists once the function has forked.
        self._child_note: Optional[ChildNote] = None
        self._polling = Polling()
        self._has_logged_polling = False
        #: The keys to which this task has put a set, with or without members.
        self._sets: Set[str] = set()
        self.waiting = Writes()
        #: Once set, this stays.
        self.stop: Optional[Stop] = None

    def read(self, keys: List[str]) -> Dict[str, Stored]:
        found: Dict[str, Stored] = self._exclusively(self._read, keys)
        if self._polling.misses or None in found.values():
            self._follow_polling(found)
        return found

    def read_entries(self, keys: List[str], known: Dict[str, int]) -> Dict[str, Any]:
        """Read references. An ``Entry`` of the version in ``known`` has no value."""
        return dict(self._exclusively(self._entries, keys, known))

    def write(self, changes: Changes) -> None:
        self._exclusively(self._write, changes)

    def add(self, key: str, members: Set[bytes]) -> None:
        self._exclusively(self._add, key, members, key.startswith(self._outside))

    def add_to_output(self, key: str, members: Set[bytes]) -> None:
        """Add the function's result to a set. It commits with the call, whatever the options say."""
        self._exclusively(self._add, key, members, False)

    def has_set(self, key: str) -> bool:
        """Whether a key has a set. Calls that ask this and then add to it do not conflict."""
        return self._exclusively(self._has_set, key)

    def send(self, to: str, body: bytes) -> None:
        self._exclusively(self._send, to, body)

    def receive(self) -> List[bytes]:
        messages: List[bytes] = self._exclusively(self._receive)
        if messages:
            self._polling.forget([_INBOX])
        else:
            self._polling.note_misses([_INBOX])
        return messages

    def share(self) -> None:
        """Before a fork: from now on, the sidecar has each write, so that all processes see it."""
        if self._child_note is None:
            self._child_note = ChildNote()
        # The task learns of a stop at its end, and the child may need no library at all.
        if self.waiting.changes or self.waiting.members:
            with contextlib.suppress(TaskEnded, CallEnded, Refused, RuntimeError):
                self._exclusively(self._flush)

    def follow_fork(self) -> None:
        super().follow_fork()
        self._thread = None
        self.waiting = Writes()

    def close(self) -> None:
        """Refuse further gets and puts, and return when the connection is free."""
        self._is_closed = True
        with self._lock:
            while self._unfinished is not None:
                try:
                    self._finish(self._unfinished)
                except Exception as error:
                    # The function may have left a timer running.
                    if not is_interruption(error):
                        raise
        if self._child_note is not None and self.stop is None:
            self.stop = self._child_note.read()

    def log_late_use(self) -> None:
        """Log the error `Closed` once, because a pool keeps it in a future that nobody reads."""
        if not self._has_logged_late_use:
            self._has_logged_late_use = True
            log.say(f"in the function {self._function!r}, {_CLOSED}")

    def _read(self, keys: List[str]) -> Dict[str, Stored]:
        found: Dict[str, Stored] = {}
        wanted = []
        waiting = self.waiting
        for key in keys:
            if key in waiting.changes and key not in waiting.members:
                value = waiting.changes[key]
                found[key] = None if value is None else (0, value)
            else:
                wanted.append(key)
        if wanted:
            for key, entry in self._entries(wanted, None):
                found[key] = stored_in(entry)
        return found

    def _entries(self, keys: List[str], known: Optional[Dict[str, int]]) -> Iterable[Tuple[str, Any]]:
        if not self._outside:
            return zip(keys, self._get(keys, known, False))
        entries: List[Tuple[str, Any]] = []
        for is_outside in (False, True):
            part = [key for key in keys if key.startswith(self._outside) == is_outside]
            if part:
                entries += zip(part, self._get(part, known, is_outside))
        return entries

    def _get(self, keys: List[str], known: Optional[Dict[str, int]], is_outside: bool) -> Any:
        request = self._connected().new_access(self._task)
        access = request.access
        access.keys.extend(keys)
        if known:
            access.known_versions.extend(known.get(key, 0) for key in keys)
        if is_outside:
            access.is_outside = True
        # Only the sidecar can show a set together with its new members.
        elif self.waiting.members and not self.waiting.members.keys().isdisjoint(keys):
            return self._ask_with_writes(request).read.entries
        return self._ask(request, is_large=False).read.entries

    def _write(self, changes: Changes) -> None:
        if self._outside:
            outside = Writes()
            outside.change({key: changes[key] for key in changes if key.startswith(self._outside)})
            if outside.changes:
                self._commit(outside)
            changes = {key: changes[key] for key in changes if key not in outside.changes}
        self.waiting.change(changes)
        if self._polling.misses:
            self._polling.forget(changes)
        if self._sets:
            self._sets.difference_update(changes)
        self._flush_if_due()

    def _add(self, key: str, members: Set[bytes], is_outside: bool) -> None:
        if is_outside:
            outside = Writes()
            outside.add(key, members)
            self._commit(outside)
        else:
            self.waiting.add(key, members)
            self._flush_if_due()
        self._sets.add(key)

    def _has_set(self, key: str) -> bool:
        if key in self._sets:
            return True
        if key in self.waiting.changes:
            return False
        (entry,) = self._get([key], None, is_outside=True)
        # An earlier function of the call may have begun the set, which only the transaction shows.
        if not (entry.lattice or entry.HasField("value")):
            (entry,) = self._get([key], None, is_outside=False)
        return bool(entry.lattice == SET)

    def _send(self, to: str, body: bytes) -> None:
        request = self._connected().new_access(self._task)
        request.access.send.to = to
        request.access.send.body = body
        self._ask(request, is_large=True)

    def _receive(self) -> List[bytes]:
        request = self._connected().new_access(self._task)
        request.access.receives = True
        return list(self._ask(request, is_large=False).inbox.messages)

    def _commit(self, writes: Writes) -> None:
        request = self._connected().new_access(self._task)
        request.access.is_outside = True
        writes.fill(request.access)
        self._ask(request, writes.is_full)

    def _flush_if_due(self) -> None:
        # A fork in C has left no note, but its child, too, makes no report.
        if self.waiting.is_full or self._child_note is not None or self._thread is None:
            self._flush()

    def _flush(self) -> None:
        self._ask_with_writes(self._connected().new_access(self._task))

    def _ask_with_writes(self, request: Any) -> Any:
        self.waiting.fill(request.access)
        reply = self._ask(request, self.waiting.is_full)
        # After an interruption before this line, the same writes are sent again, which is harmless.
        self.waiting = Writes()
        return reply

    def _ask(self, request: Any, is_large: bool) -> Any:
        reply = self._exchange(request, is_large)
        if self.stop is not None:
            raise self._error_of(self.stop)
        return reply

    def _note(self, reply: Any) -> None:
        if reply.HasField("ended"):
            self._halt(Stop(Reason.ENDED, reply.ended))
        elif reply.HasField("refusal"):
            self._halt(Stop(Reason.REFUSED, reply.refusal))

    def _halt(self, stop: Stop) -> Stop:
        self.stop = self.stop or stop
        # The sidecar itself tells the parent that the task has ended.
        is_for_parent = self._thread is None and stop.reason != Reason.ENDED
        if is_for_parent and self._child_note is not None:
            self._child_note.write(stop)
        return self.stop

    def _raise_if_over(self) -> None:
        if self._is_closed:
            raise Closed(_CLOSED)
        if self.is_batch:
            self._halt(_IN_BATCH)
        if self.stop is not None:
            raise self._error_of(self.stop)

    def _error_of(self, stop: Stop) -> BaseException:
        if stop.reason == Reason.REFUSED:
            return Refused(stop.text)
        text = (
            f"the call waits for the key {stop.text!r}" if stop.reason == Reason.MISSING else stop.text
        )
        return TaskEnded(text) if threading.get_ident() == self._thread else CallEnded(text)

    def _follow_polling(self, found: Dict[str, Stored]) -> None:
        self._polling.forget(key for key in found if found[key] is not None)
        polled = self._polling.note_misses([key for key in found if found[key] is None])
        # Outside of the transaction, a function may wait for as long as it likes.
        if polled is not None and not polled[0].startswith(self._outside):
            self._exclusively(self._check_wait, *polled)

    def _check_wait(self, key: str, waited_s: float) -> None:
        is_overdue = waited_s >= self._options.deadline_s
        # Only the scheduler knows whether the call of a future is still at work.
        if is_overdue and is_future(key):
            raise self._error_of(self._halt(Stop(Reason.MISSING, key)))
        if not self._has_logged_polling and (is_overdue or waited_s >= _POLLING_LOGGED_AFTER_S):
            self._has_logged_polling = True
            log.say(_advice(self._function, key, waited_s))
        if is_overdue:
            raise RuntimeError(_advice(self._function, key, waited_s))


def _advice(function: str, key: str, waited_s: float) -> str:
    return (
        f"the function {function} has polled the missing key {key!r} for {waited_s:.1f} s. A put is "
        "visible only after its call has ended. If running functions must see each other's puts, start "
        f"the executors with --outside-function {function} or --outside-prefix PREFIX"
    )
