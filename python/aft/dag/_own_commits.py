"""What a plan commits by itself, such as the input of a call. A plan has no transaction."""

from __future__ import annotations

from typing import Any

from aft._flows import nesting, stand_ins
from aft._flows.session import Session
from aft.client import Client
from aft.dag._tasks import is_in_function
from aft.tokens import Token, session_of_commit


class OwnCommits:
    """The commits of one try at a plan, in the plan's own context.

    Those of other threads stay out: a busy client would keep the branches from agreeing.
    """

    def __init__(self, client: Client[Any]) -> None:
        self._client = client
        self._session = Session()
        #: Whether the plan has relied on commits that no token names, as under a lock.
        self.needs_fresh_reads = False
        self._has_started_call = False
        self._has_commit_after_call = False
        self._has_foreign_commit = False

    def note(self, commit: bytes, session: Session) -> None:
        """Take a commit of any client, if it has written to the plan's store."""
        if is_in_function.get():
            return
        if session_of_commit(commit) is None:
            self.needs_fresh_reads = self.needs_fresh_reads or self._is_of_store(session)
            return
        if not self._is_of_store(session):
            self._has_foreign_commit = True
            return
        self._session.add_quietly(commit, False)
        self._has_commit_after_call |= self._has_started_call

    def _is_of_store(self, session: Session) -> bool:
        if session is self._client._settings.session:
            return True
        transport = session.transport()
        own = self._client._driver.transport
        return transport is not None and stand_ins.have_one_store(transport, own)

    def for_call(self, function_name: str) -> Token | None:
        """Give the commits that a call must see."""
        self._has_started_call = True
        self._warn_of_hidden_writes(function_name)
        commits = self._session.commits()
        return Token(commits=commits) if commits else None

    def _warn_of_hidden_writes(self, function_name: str) -> None:
        # Reads are repeatable and atomic, and only the tokens know the keys that were read.
        if self._has_commit_after_call:
            stand_ins.warn_once(
                "a plan has committed by itself before %s, which misses that commit if an earlier call "
                "has read one of its keys: write before the first call, to new keys, or in a function",
                function_name,
            )
        if self._has_foreign_commit:
            stand_ins.warn_once(
                "a plan has committed on another sidecar before %s, which may miss that commit even if "
                "the store is the same: write with the client of the plan",
                function_name,
            )
        around = [block.attempt for block in nesting.open_blocks() if block.concerns_caller()]
        # Only the sidecar knows what the tokens of earlier steps hold.
        if any(attempt._writes or attempt.earlier for attempt in around):
            stand_ins.warn_once(
                "%s sees no writes of the transaction around its plan, which the plan's maps "
                "and decorated functions join: run the plan after that transaction",
                function_name,
            )

    def warn_of_conflict(self, key: str | None) -> None:
        """Name the plan as the possible winner of its own conflict."""
        if self._has_commit_after_call:
            stand_ins.warn_once(
                "a plan has committed by itself, and has then lost a conflict on %r. If it has written "
                "that key, it does so again in each try: write the key in a function",
                key or "",
            )
