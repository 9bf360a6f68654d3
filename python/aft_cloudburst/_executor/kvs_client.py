"""The key-value store as Cloudburst's code sees it."""

import logging
import os
import sys
import time
import uuid
from importlib import import_module
from typing import (
    Any,
    Callable,
    Dict,
    Iterator,
    List,
    NamedTuple,
    Optional,
    Sequence,
    Tuple,
    TypeVar,
)

from .._protocol import wire
from .._protocol.backoff import retry
from .._protocol.errors import MissingReferences, Refused, TemporaryError, as_plain_errors
from .._protocol.future_keys import is_generated
from .._protocol.interruptions import is_interruption, suppress_own
from .._protocol.lattices import HIDDEN_SET, is_set
from .._protocol.try_summary import digest_of
from .._sidecar.requests import Sidecar, has_value
from .._transaction.sets.members import merge_lattice
from .._transaction.transaction import Transaction
from .._upstream.anna_failover import list_for_fill
from .._upstream.foreign_values import noting_key
from .handles import Gate
from .polling import Polling, Repeats

T = TypeVar("T")

#: The scheduler reads such keys every few seconds, and can do without them.
_ANNAS_OWN = "ANNA_METADATA"
#: Among the keys for which a function may wait, this stands for its messages. No key is empty.
_INBOX = ""
_log = logging.getLogger("aft_cloudburst")


class Outside(NamedTuple):
    """What works outside of transactions."""

    functions: Sequence[str] = ()
    prefixes: Tuple[str, ...] = ()


class _Run:
    """One run of a function."""

    def __init__(self, name: str, transactions: Sequence[Transaction], polling: Polling) -> None:
        self.name = name
        #: The calls that the function serves. A batch has several.
        self.transactions = transactions
        self.polling = polling
        self.repeats = Repeats()
        #: These count on beside puts, since a function that waits for a sibling may show that it lives.
        self.repeats_in_branch = Repeats()
        self.began_at = time.monotonic()
        self.is_in_child = False
        self.gate = Gate(name)
        #: The first error after which the call must not commit.
        self.failure: Optional[Exception] = None

    def call(self, work: Callable[[Gate], T]) -> T:
        """Do the work, and return when none of its threads can use the transactions any more."""
        try:
            return work(self.gate)
        finally:
            # A child has only one of its parent's threads.
            if not self.is_in_child:
                self.gate.close()


class NeedsOwnRun(Exception):
    """A function of a batch uses the store, and so must run once for each call."""


class Store:
    """Replaces Cloudburst's ``AnnaIpcClient``.

    An executor runs one function at a time. While a function runs, its gets and puts belong to its
    transaction. At other times, each get or put is a transaction of its own.
    """

    def __init__(self, sidecar: Sidecar, deadline_s: float, outside: Outside) -> None:
        self.sidecar = sidecar
        self.deadline_s = deadline_s
        self._outside = outside
        #: Called with the session token of each put that a function makes outside of its transaction.
        self.on_commit: Callable[[bytes], None] = lambda _: None
        #: Gives the session tokens that such a put must follow, for the digest of its key.
        self.session: Callable[[Sequence[int]], Sequence[str]] = lambda _: ()
        #: Whether a polled key is the future of a call that can end.
        self.is_coming: Callable[[str], bool] = lambda _: False
        #: Called from time to time while a function waits for another one.
        self.on_wait: Callable[[], None] = lambda: None
        self._run: Optional[_Run] = None
        #: The ``txn_id`` of the last get that failed outside of a function.
        self._unread: Optional[str] = None

    def run_inside(self, name: str, transactions: Sequence[Transaction], work: Callable[[Gate], T]) -> T:
        """Send gets and puts to a transaction. Raises their failure, even if the function caught it."""
        run = self._run = _Run(
            name, transactions, Polling(name, self.deadline_s, self._exists, self.is_coming)
        )
        try:
            with as_plain_errors():
                result = run.call(work)
            if run.is_in_child:
                sys.exit(0)
            return result
        except MissingReferences:
            raise
        except (Exception, SystemExit) as error:
            if run.is_in_child:
                _end_child(error)
            # Members stay after an error, unless the function runs again.
            if len(transactions) == 1 and not isinstance(run.failure, TemporaryError):
                transactions[0].sets.after_error()
            raise
        finally:
            self._run = None
            if run.failure is not None:
                raise run.failure

    def running(self) -> Sequence[Transaction]:
        """List the transactions of the function that runs now."""
        run = self._run
        return run.transactions if run else ()

    def get(self, keys: Any, txn_id: Optional[str] = None) -> Dict[str, Any]:
        """Read one key or a list of keys. ``None`` stands for a missing key."""
        wanted = _as_list(keys)
        if self._run is not None:
            return self._in_run(TemporaryError, lambda run: self._get_inside(run, wanted))
        try:
            deadline_s = 0 if all(key.startswith(_ANNAS_OWN) for key in wanted) else self.deadline_s
            return {
                one.key: lattice_of(one) for one in retry(lambda: self.sidecar.get(wanted), deadline_s)
            }
        except (TemporaryError, Refused) as error:
            # An exception would end the process. Cloudburst's own client returns None, too.
            _log.error("cannot read %s: %s", wanted, error)
            self._unread = txn_id
            return dict.fromkeys(wanted)

    def entries(self, keys: Sequence[str], known: Dict[str, int]) -> Dict[str, Any]:
        """Read keys for the function that runs. An entry of the version in ``known`` has no value."""
        return self._in_run(TemporaryError, lambda run: self._read(run, keys, known))

    def references(self, keys: Sequence[str], known: Dict[str, int]) -> Dict[str, Any]:
        """Like `entries`, before the function has begun."""
        entries = self.entries(keys, known)
        transaction = self._in_run(TemporaryError, _only)
        if not transaction.is_behind(entries):
            return entries
        # A moment earlier, the function would have waited for this value. It reads as if it had.
        transaction.start_over()
        transaction.catch_up()
        return self.entries(keys, known)

    def put(self, keys: Any, values: Any, txn_id: Optional[str] = None) -> Dict[str, bool]:
        """Write one lattice value or a list of them. The result says which keys were written."""
        names, lattices = _as_list(keys), _as_list(values)
        if self._run is not None:
            self._in_run(Exception, lambda run: self._write(run, names, lattices))
            return dict.fromkeys(names, True)
        try:
            # A scheduler would replace its list of functions after it has failed to read the list.
            if txn_id is not None and txn_id == self._unread:
                raise Refused("the read before this write has failed")
            for key, lattice in _pairs(names, lattices):
                self._put_alone(key, lattice)
        except (TemporaryError, Refused) as error:
            _log.error("cannot write %s: %s", names, error)
            return dict.fromkeys(names, False)
        return dict.fromkeys(names, True)

    def delete(self, keys: Any) -> None:
        """Remove the value or the set of one key, or of each key in a list."""
        names = _as_list(keys)
        if self._run is not None:
            self._in_run(Exception, lambda run: self._delete_inside(run, names))
            return
        for key in names:
            self._delete_alone(key)

    def start(self) -> Any:
        """Give a tag to the branch aft-support. Its own transactions do not reach the sidecar."""
        return wire.TransactionTag(id=uuid.uuid4().hex)

    def commit(self, tag: Any) -> None:
        """Do nothing, because each put outside of a function has committed by itself."""

    def noting_sends(self, send: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap the library's ``send``. In a serial run, the receiver might wait for ever."""

        def send_after_members(library: Any, *given: Any, **named: Any) -> Any:
            for transaction in self.running():
                transaction.note_side_effect()
                if transaction.sets.buffered:
                    self._in_run(Exception, _merge_members)
            return send(library, *given, **named)

        return send_after_members

    def noting_waits(self, recv: Callable[[Any], Any]) -> Callable[[Any], Any]:
        """Wrap the library's ``recv``."""

        def recv_or_note(library: Any) -> Any:
            messages = recv(library)
            if not messages:
                self._note_questions([_INBOX])
            return messages

        return recv_or_note

    def sharing_transactions(self, fork: Callable[[], int]) -> Callable[[], int]:
        """Wrap ``os.fork``, so that the children of functions can use their library."""

        def fork_in_transaction() -> int:
            run = self._run
            # The function learns of a failure at its end. A child may need no library at all.
            if run is not None and run.failure is None:
                with suppress_own(Exception):
                    self._in_run(Exception, lambda run: _only(run).before_fork())
            pid = fork()
            if pid == 0 and run is not None:
                run.is_in_child = True
                run.transactions[0].in_child()
            return pid

        return fork_in_transaction

    def _in_run(self, fatal: type, action: Callable[[_Run], T]) -> T:
        run = self._run
        if run is None:
            raise Refused("the function has ended")
        if run.failure is not None:
            raise run.failure
        try:
            return action(run)
        except Exception as error:
            # The function may catch the error of its own signal handler, and go on.
            is_own = isinstance(error, (TemporaryError, Refused)) or not is_interruption(error)
            if is_own and isinstance(error, (fatal, NeedsOwnRun)):
                run.failure = error
            raise

    def _get_inside(self, run: _Run, keys: Sequence[str]) -> Dict[str, Any]:
        entries = self._read(run, keys, {})
        transaction = run.transactions[0]
        if transaction.context.shape.has_branches:
            transaction.follow_new_keys(entries)
        found = {key: lattice_of(entries[key]) for key in keys}
        missing = [key for key in keys if found[key] is None]
        if missing or run.polling.has_misses:
            self._follow_polling(run, missing, [key for key in keys if found[key] is not None])
        changeable = self._changeable(run, found)
        if changeable:
            self._note_questions(changeable)
        return found

    def _follow_polling(self, run: _Run, missing: Sequence[str], present: Sequence[str]) -> None:
        if run.polling.has_missed(present):
            _only(run).catch_up()
        run.polling.note(missing, present)
        run.polling.check([key for key in missing if not self._is_outside(run, key)])

    def _changeable(self, run: _Run, found: Dict[str, Any]) -> List[str]:
        """List the keys for which a later get of the same try can give another answer."""
        has_outside = any(self._outside)
        return [
            key
            for key, lattice in found.items()
            if not _is_last_writer_wins(lattice) or (has_outside and self._is_outside(run, key))
        ]

    def _note_questions(self, subjects: Sequence[str]) -> None:
        """Let a function that waits withhold nothing that the awaited function may need."""
        run = self._run
        if run is None:
            return
        context = run.transactions[0].context
        if context.shape.has_branches and run.repeats_in_branch.seems_to_wait(
            subjects, context.retry.conflicts
        ):
            self._in_run(Exception, lambda run: self._wait_for_siblings(run, subjects))
        if run.repeats.seems_to_wait(subjects, context.retry.conflicts):
            self._in_run(Exception, _merge_members)
            self.on_wait()

    def _wait_for_siblings(self, run: _Run, keys: Sequence[str]) -> None:
        transaction = run.transactions[0]
        # A conditional branch may give the result although another one has failed.
        may_go_on = (
            transaction.context.shape.conditional and time.monotonic() < run.began_at + self.deadline_s
        )
        if transaction.is_branch and transaction.sets.wait_for_siblings(keys) and not may_go_on:
            raise TemporaryError("a parallel branch has failed")

    def _exists(self, key: str) -> bool:
        return has_value(self.sidecar.get([key])[0])

    def _is_outside(self, run: _Run, key: str) -> bool:
        return run.name in self._outside.functions or key.startswith(self._outside.prefixes)

    def _read(self, run: _Run, keys: Sequence[str], known: Dict[str, int]) -> Dict[str, Any]:
        transaction = _only(run)
        # A branch prefers the versions from the start of its try. But the call of a future may have
        # ended since then. Before a later try, it has.
        context = transaction.context
        if context.shape.has_branches and not context.retry.failures and any(map(is_generated, keys)):
            transaction.catch_up()
        outside = [key for key in keys if self._is_outside(run, key)] if any(self._outside) else []
        if not outside:
            return transaction.get(keys, known)
        found = transaction.get([key for key in keys if not self._is_outside(run, key)], known)
        transaction.follow_commits(outside)
        versions = [known.get(key, 0) for key in outside]
        is_fresh = run.polling.is_eager(outside)
        entries = retry(
            lambda: self.sidecar.get(outside, transaction.after, versions, is_fresh), self.deadline_s
        )
        found.update(zip(outside, entries))
        return found

    def _write(self, run: _Run, keys: List[str], lattices: List[Any]) -> None:
        transaction = _only(run)
        for key, lattice in _pairs(keys, lattices):
            is_outside = self._is_outside(run, key)
            if is_outside:
                # A reader of this put may expect the earlier puts.
                transaction.merge_members()
            if is_set(lattice):
                self._prepare_set(transaction, key, lattice)
            elif transaction.has_read_set(key) and _is_last_writer_wins(lattice):
                # A get gives a set as a list, so a function easily puts a list back.
                _log.warning("%s", HIDDEN_SET.format(key))
            if is_set(lattice) and not is_outside:
                if transaction.sets.put(key, lattice.reveal()):
                    run.repeats.note_progress()
            elif not _is_last_writer_wins(lattice):
                transaction.note_side_effect()
                transaction.must_read(self._merge_alone(key, lattice))
            elif is_outside:
                transaction.note_side_effect()
                transaction.must_read(self._put_alone(key, lattice))
            else:
                transaction.put(key, lattice.reveal())
        # A function that reads its own put has not waited for the key.
        run.polling.note((), keys)

    def _delete_inside(self, run: _Run, keys: List[str]) -> None:
        transaction = _only(run)
        for key in keys:
            if self._is_outside(run, key):
                transaction.merge_members()
                transaction.note_side_effect()
                transaction.must_read(self._delete_alone(key))
            else:
                transaction.delete(key)

    def _delete_alone(self, key: str) -> bytes:
        token = retry(lambda: self.sidecar.delete(key, self.session([digest_of(key)])), self.deadline_s)
        self.on_commit(token)
        return token

    def _prepare_set(self, transaction: Transaction, key: str, lattice: Any) -> None:
        # The commit would hide the set from functions, and Anna would hide the commit from clients.
        if transaction.has_just_put(key):
            raise Refused(f"cannot write a set to {key!r}, which has another kind of value")
        # One commit cannot both end a set and begin the next one.
        if transaction.has_deleted(key):
            raise Refused(
                f"cannot write a set to {key!r}, because this call has deleted that key; "
                "add the members in a later call, or keep them in a list or a frozenset"
            )
        # A commit that is still in progress may have put such a value, too.
        transaction.follow_commits([key])
        # Only the list tells an empty set from a missing key.
        if not lattice.reveal():
            list_for_fill(self._put_alone, key)

    def _merge_alone(self, key: str, lattice: Any) -> bytes:
        token = merge_lattice(self.sidecar, key, lattice)
        self.on_commit(token)
        return token

    def _put_alone(self, key: str, lattice: Any) -> bytes:
        """Write a key at once, and return the session token."""
        if not _is_last_writer_wins(lattice):
            return retry(lambda: self._merge_alone(key, lattice), self.deadline_s)
        value = lattice.reveal()
        digests = [digest_of(key)]
        response = retry(lambda: self.sidecar.put(key, value, self.session(digests)), self.deadline_s)
        token: bytes = response.token
        self.on_commit(token)
        return token


def lattice_of(entry: Any) -> Any:
    """Make Anna's lattice of an ``Entry``. Returns ``None`` for an entry without a value."""
    if not entry.HasField("value"):
        return None
    if not entry.lattice:
        lattice = sys.modules["anna.lattices"].LWWPairLattice(entry.timestamp_ns, entry.value)
        return noting_key(lattice, entry.key)
    stored = wire.KeyTuple(lattice_type=entry.lattice, payload=entry.value)
    return import_module("anna.base_client").BaseAnnaClient._deserialize(None, stored)


def _end_child(error: BaseException) -> None:
    """End a forked child that has left the function. It would go on as a second executor."""
    if isinstance(error, SystemExit) and isinstance(error.code or 0, int):
        os._exit(int(error.code or 0))
    _log.error("the child of a function has failed", exc_info=error)
    os._exit(1)


def _only(run: _Run) -> Transaction:
    if len(run.transactions) > 1:
        raise NeedsOwnRun
    return run.transactions[0]


def _merge_members(run: _Run) -> None:
    for transaction in run.transactions:
        transaction.merge_members()


def _as_list(one_or_many: Any) -> List[Any]:
    return one_or_many if isinstance(one_or_many, list) else [one_or_many]


def _pairs(keys: List[str], lattices: List[Any]) -> Iterator[Tuple[str, Any]]:
    if len(keys) != len(lattices):
        raise Refused(f"a put has {len(keys)} keys and {len(lattices)} values")
    return zip(keys, lattices)


def _is_last_writer_wins(lattice: Any) -> bool:
    return isinstance(lattice, sys.modules["anna.lattices"].LWWPairLattice)
