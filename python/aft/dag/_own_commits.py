"""What a plan commits by itself, such as the input of a call. A plan has no transaction."""

from __future__ import annotations

from typing import Any

from aft._flows import stand_ins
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
        self._has_started_call = False
        self._has_commit_after_call = False

    def note(self, commit: bytes, session: Session, sidecar: Any) -> None:
        """Take a commit of any client, if it has written to the plan's store."""
        if is_in_function.get() or session_of_commit(commit) is None:
            return
        is_of_store = session is self._client._settings.session or (
            sidecar is not None and stand_ins.have_one_store(sidecar, self._client._driver.transport)
        )
        if is_of_store:
            self._session.add(commit)
            self._has_commit_after_call |= self._has_started_call

    def for_call(self, function_name: str) -> Token | None:
        """Give the commits that a call must see."""
        self._has_started_call = True
        # Reads are repeatable and atomic, and only the tokens know the keys that were read.
        if self._has_commit_after_call:
            stand_ins.warn_once(
                "a plan has committed by itself before %s, which misses that commit if an earlier call "
                "has read one of its keys: write before the first call, to new keys, or in a function",
                function_name,
            )
        commits = self._session.commits()
        return Token(commits=commits) if commits else None

    def warn_of_conflict(self, key: str | None) -> None:
        """Name the plan as the possible winner of its own conflict."""
        if self._has_commit_after_call:
            stand_ins.warn_once(
                "a plan has committed by itself, and has then lost a conflict on %r. If it has written "
                "that key, it does so again in each try: write the key in a function",
                key or "",
            )
