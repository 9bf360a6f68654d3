"""What a plan commits by itself, such as the input of a call. A plan has no transaction."""

from __future__ import annotations

from typing import Any

from aft._flows import nesting, stand_ins
from aft._flows.session import Session
from aft.client import Client
from aft.dag._side_commits import SideCommits
from aft.dag._tasks import Reply, is_in_function
from aft.tokens import Token, session_of_commit

_OF_CHECK = (
    "the plan %s has taken a lock, or has lost a put_if_absent. A plan commits after its end, and may "
    "run again: hold the lock around dag.run, and let id= make the work take effect once"
)
_OF_OTHER_SIDECAR = (
    "the plan %s has committed on another sidecar, and its calls may miss that commit even if the store "
    "is the same: write with the client of the plan"
)
_OF_LATE_COMMIT = (
    "the plan %s has committed by itself after a call. If a call uses one of these keys, it may keep "
    "the old value, overwrite the new one, or conflict in each try: write before the first call, to new "
    "keys, or in a function"
)
_OF_RERUN = (
    "the plan %s runs again, and finds what it has committed by itself. If that was a claim, the plan "
    "takes its work for done: let id= make the work take effect once"
)
_OF_RERUN_OF_FUNCTION = (
    "the plan %s runs again, and one of its functions finds what it has committed beside its txn. If "
    "that was a claim, the function takes its work for done: make the claim through txn"
)
_OF_OUTER_WRITES = (
    "the calls of %s see no writes of the transaction around the plan, which the plan's maps and "
    "decorated functions join: run the plan after that transaction"
)


class OwnCommits:
    """The side commits of one try at a plan, with the warnings for those that its calls may miss."""

    def __init__(self, client: Client[Any], plan_name: str) -> None:
        self._client = client
        self._plan_name = plan_name
        self._commits = SideCommits(client)
        self._has_committed = False
        self._has_function_committed = False
        self._has_started_call = False

    @property
    def needs_fresh_reads(self) -> bool:
        """See `SideCommits.needs_fresh_reads`."""
        return self._commits.needs_fresh_reads

    def note(self, commit: bytes | None, session: Session) -> None:
        """Take a commit or a check of any client."""
        if is_in_function.get():
            return
        self._commits.note(commit, session)
        if commit is None:
            self._warn(_OF_CHECK)
            return
        # A transaction without writes can be a claim, too: by its id.
        self._has_committed = True
        if session_of_commit(commit) is None:
            return
        if not self._commits.is_of_store(session):
            self._warn(_OF_OTHER_SIDECAR)
        # Only the tokens know the keys that the calls have used.
        elif self._has_started_call:
            self._warn(_OF_LATE_COMMIT)

    def note_reply(self, reply: Reply) -> None:
        """Show the side commits of a function to the later calls, and to the plan's client."""
        self._commits.add(reply._after, reply._fresh)
        for commit in reply._after.commits if reply._after else ():
            self._client._settings.session.add_quietly(commit, False)
        self._has_function_committed = self._has_function_committed or reply._after is not None

    def for_call(self) -> Token | None:
        """Give the commits that a call must see."""
        self._has_started_call = True
        around = [block.attempt for block in nesting.open_blocks() if block.concerns_caller()]
        # Only the sidecar knows what the tokens of earlier steps hold.
        if any(attempt._writes or attempt.earlier for attempt in around):
            self._warn(_OF_OUTER_WRITES)
        return self._commits.token()

    def note_rerun(self) -> None:
        """Note that a further try follows this one."""
        if self._has_committed:
            self._warn(_OF_RERUN)
        if self._has_function_committed:
            self._warn(_OF_RERUN_OF_FUNCTION)

    def _warn(self, text: str) -> None:
        stand_ins.warn_once(text, self._plan_name)
