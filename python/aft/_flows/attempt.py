"""An attempt, as its client knows it: how it is continued, joined and ended."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from aft._flows import chain_step
from aft._flows.attempt_options import OF_BLOCK, AttemptOptions
from aft._flows.committing import Commit
from aft._flows.phases import COMMITTED, RUNNING, Phase
from aft._flows.sender import Sender
from aft._flows.session import Session
from aft._flows.settings import Settings
from aft._protocol.sidecar import (
    Sidecar,
)
from aft._wire import v1_pb2 as v1
from aft.errors import (
    AftError,
    AlreadyCommitted,
    InvalidRequest,
    quoted,
)
from aft.policy import Level
from aft.tokens import (
    Token,
    commits_of,
    session_of,
)

T = TypeVar("T")


class Attempt(Sender):
    """An attempt, with the flows that end it."""

    sessions: tuple[Token, ...] = ()
    """The sessions that the attempt reads."""
    commit: Commit | None = None
    """The commit, once it may have been sent."""
    objection: AftError | None = None
    """Why the failure or the abort of the function does not stand."""

    def __init__(
        self,
        settings: Settings,
        sidecar: Sidecar,
        isolation: Level,
        options: AttemptOptions = OF_BLOCK,
        after: tuple[Token, ...] = (),
    ) -> None:
        Sender.__init__(self, settings, sidecar, isolation, options)
        if after:
            self.sessions, self.after = (Token.merge(after),), commits_of(after)

    def lock(self, make: Callable[[], T]) -> T:
        """Give the lock by which the calls that write take turns. ``make`` makes one for the caller."""
        self.check_running()
        # Most attempts need none. Threads and tasks have different ones, and `setdefault` is atomic.
        locks = vars(self).setdefault("_locks", {})
        lock: T = locks.get(make) or locks.setdefault(make, make())
        return lock

    def raise_level(self, level: Level) -> None:
        """Let the attempt commit with at least this level."""
        self.isolation = max(self.isolation, level)

    def note_autonomous(self, session: Session, commit: bytes | None, checked_key: str) -> None:
        """Let a step see what a call in its context has committed or checked apart."""
        chain = self.chain
        if chain is None or chain.function is None or chain.commits is None or not self.is_running:
            return
        # Fresh reads can keep branches from agreeing. Only a plan cures that, by running serially.
        needs_fresh_reads = chain.function.call > 0
        if session is self.settings.session:
            if commit:
                chain.commits.note_commit(commit)
            elif checked_key and not chain.commits.note_check(checked_key):
                needs_fresh_reads = True
        if needs_fresh_reads and "fresh" in self.sidecar.features:
            self.read_fresh_from_now()

    def note_call(self) -> object:
        """Refuse to commit until `note_return`: a write that waits for its turn belongs to the work."""
        call = object()
        self.writes.doubtful[call] = None
        return call

    def note_return(self, call: object) -> None:
        """Note that a call of `note_call` has ended."""
        del self.writes.doubtful[call]

    @property
    def has_committed(self) -> bool:
        """Whether the transaction id has taken effect."""
        return self.phase is COMMITTED

    def give_up(self) -> None:
        """End the attempt of a function that has failed, so that a task of it begins nothing later."""
        if self.phase is RUNNING and not self.name:
            self.phase = Phase.ABORTED

    @property
    def token(self) -> Token:
        """The token for the next function, or the session after a commit."""
        if self.phase is Phase.HANDED_ON:
            return chain_step.token_to_hand_on(self)
        if self.phase is COMMITTED:
            own = session_of(b"" if self.commit is None else self.commit.token)
            return Token.merge((*self.sessions, own)) if self.sessions else own
        if self.phase is Phase.ABORTED and self.keeps_open:
            why = "this step has failed or was aborted, so there is nothing to hand on"
            raise InvalidRequest(why, self.id)
        if self.phase is RUNNING:
            why = "still runs here: take its token after the `with` block"
        else:
            why = f"{self.phase.value}, so there is nothing to hand on"
        raise InvalidRequest(f"the transaction {why}", self.id)

    def once_in_use(self) -> v1.Once:
        """Name the work by the id in use, which may be a successor of the chosen one."""
        once = self.once or v1.Once()
        return v1.Once(
            id=self.id,
            operation=once.operation,
            fingerprint=once.fingerprint,
            remember_ms=once.remember_ms,
        )

    def doubts(self) -> tuple[BaseException | None, ...]:
        """List the error of each write and nested call that has failed, or ``None`` while it runs."""
        calls = () if self.nested is None else self.nested.doubtful.values()
        return (*self.writes.doubtful.values(), *calls)

    def check_writes(self) -> None:
        """Raise if a write or a nested call has failed or is still in progress."""
        for error in self.doubts():
            if isinstance(error, AlreadyCommitted) and error.id == self.id:
                raise error
        if self.nested is not None and self.nested.interleaving is not None:
            raise self.nested.interleaving
        for error in self.writes.doubtful.values():
            why = error.message if isinstance(error, AftError) else error and quoted(error)
            why = why or "the write has not ended"
            raise InvalidRequest(
                f"a write failed, so the transaction cannot commit the others: {why}", self.id
            )
        for error in () if self.nested is None else self.nested.doubtful.values():
            why = f"failed after a write ({quoted(error)})" if error else "still runs"
            raise InvalidRequest(f"a nested call {why}, so the transaction cannot commit", self.id)
