"""What a plan or a function commits beside its transaction. The later calls of the plan must see it."""

from __future__ import annotations

from typing import Any

from aft._flows.base.session import Session
from aft._flows.running import client_override
from aft.client import Client
from aft.tokens import Token, session_of_commit


class AutonomousCommits:
    """The commits in one context, on the store of a client.

    Those of other threads stay out: a busy client would keep the branches from agreeing.
    """

    def __init__(self, client: Client[Any]) -> None:
        self._client = client
        self._session = Session()
        #: Whether the code has relied on commits that no token names, as by a write without a change.
        self.needs_fresh_reads = False

    def note(self, commit: bytes | None, session: Session) -> None:
        """Take a commit or a check of any client."""
        if commit is None or session_of_commit(commit) is None:
            self.needs_fresh_reads = True
        elif self._is_of_store(session):
            self._session.add_quietly(commit, False)

    def add(self, after: Token | None, needs_fresh_reads: bool) -> None:
        """Take what a function has noted, maybe in another process. The client sees it, too."""
        self.needs_fresh_reads = self.needs_fresh_reads or needs_fresh_reads
        for commit in after.commits if after else ():
            self._session.add_quietly(commit, False)
            self._client._settings.session.add_quietly(commit, False)

    def token(self) -> Token | None:
        """Give the session token of the commits, if there are any."""
        commits = self._session.commits()
        return Token(commits=commits) if commits else None

    def _is_of_store(self, session: Session) -> bool:
        """Whether the client of a session is known to have the same store."""
        if session is self._client._settings.session:
            return True
        transport = session.transport()
        own = self._client._driver.transport
        return transport is not None and client_override.have_one_store(transport, own)
