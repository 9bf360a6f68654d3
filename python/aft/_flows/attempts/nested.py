"""The calls that have joined an attempt, and the callbacks for its commit."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, TypeVar

from aft._flows.attempts.key_uses import KeyUses
from aft._flows.attempts.precedence import Use
from aft._flows.attempts.turns import Turns, nested_calls
from aft._protocol.flow import Flow, Request
from aft.errors import InvalidRequest, TransactionAborted, quoted
from aft.policy import Level
from aft.tokens import Token, commits_of

if TYPE_CHECKING:
    from aft._flows.attempts.attempt import Attempt

T = TypeVar("T")


class NestedCalls:
    """The nested calls of an attempt. Most attempts have none."""

    def __init__(self) -> None:
        self.turns = Turns()
        #: The calls that run, with ``None``, and those that have failed after a write.
        self.doubtful: dict[object, BaseException | None] = {}
        #: The keys that the function has used since `record_uses`.
        self.uses: KeyUses | None = None
        #: Why the attempt cannot commit, if its calls have overlapped.
        self.interleaving: TransactionAborted | None = None

    def note_use(
        self, keys: Collection[str], kind: Use, relies_on_sum: bool
    ) -> TransactionAborted | None:
        """Note a use of keys. Gives an error at the first use that no order of the calls explains."""
        if self.uses is not None:
            self.uses.note(keys, kind)
        if self.interleaving is not None:
            return None
        key = self.turns.note_uses(keys, Use.WRITE if relies_on_sum else kind)
        if key is None:
            return None
        why = (
            "two nested calls of one transaction have overlapped, and each depends on the other "
            f"(at the key {quoted(key)})"
        )
        # With the id, the error would say that the sidecar has ended the attempt.
        self.interleaving = TransactionAborted(why)
        return self.interleaving


class Callbacks:
    """The callbacks of `on_commit`. Those of a nested call that has failed do not run."""

    def __init__(self) -> None:
        #: Each callback with the nested calls that have added it.
        self.added: list[tuple[Callable[[], object], tuple[object, ...]]] = []
        self.failed_calls: set[object] = set()
        #: Whether this very attempt has committed, and nobody has taken the callbacks.
        self.are_due = False

    def take(self) -> list[Callable[[], object]]:
        """Give the callbacks, once, after the commit."""
        if not self.are_due:
            return []
        self.are_due = False
        return [callback for callback, calls in self.added if self.failed_calls.isdisjoint(calls)]


def _calls_of(attempt: Attempt) -> NestedCalls:
    # Threads may share the attempt, and `setdefault` is atomic.
    calls: NestedCalls = attempt.nested or vars(attempt).setdefault("nested", NestedCalls())
    return calls


def record_uses(attempt: Attempt) -> KeyUses:
    """Keep each further use of a key. With nested calls, no operation takes the fast path past that."""
    uses = _calls_of(attempt).uses = KeyUses()
    return uses


def nest(attempt: Attempt, call: Flow[T], isolation: Level | None, after: tuple[Token, ...]) -> Flow[T]:
    """Run a nested function as a part of this attempt, after the earlier ones beside it.

    The sidecar cannot take back a part of an attempt. So the attempt does not commit while the
    function runs, or if the function has failed after a write.
    """
    attempt.raise_level(isolation)
    calls = _calls_of(attempt)
    this = calls.turns.line_up()
    outer_calls = nested_calls.get()
    writes_before = None
    calls.doubtful[this] = None
    nested_calls.set((*outer_calls, this))
    try:
        yield from calls.turns.wait(this, attempt.options.turn_timeout_s)
        writes_before = attempt.writes.count
        if commits := commits_of(after):
            yield from attempt.send([Request(after=commits).SerializeToString()])
        attempt.sessions = (Token.merge((*attempt.sessions, *after)),)
        value = yield from call
    except BaseException as error:
        calls.doubtful[this] = error
        if writes_before in (None, attempt.writes.count):
            del calls.doubtful[this]
        if attempt.callbacks is not None:
            attempt.callbacks.failed_calls.add(this)
        raise
    finally:
        calls.turns.leave(this)
        nested_calls.set(outer_calls)
    del calls.doubtful[this]
    if not attempt.is_running:
        why = f"the transaction that the nested call has joined {attempt.phase.value}"
        raise InvalidRequest(f"{why}: let the outermost function end it", attempt.id)
    return value


def on_commit(attempt: Attempt, callback: Callable[[], object]) -> None:
    """Keep a callback until the commit."""
    attempt.check_running()
    if attempt.options.hands_on:
        why = "a callback cannot travel to the function that commits: use emit, or on_commit there"
        raise InvalidRequest(why, attempt.id or None)
    callbacks = attempt.callbacks or vars(attempt).setdefault("callbacks", Callbacks())
    callbacks.added.append((callback, nested_calls.get()))
