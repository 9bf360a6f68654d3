"""What a client does beside a running step. The step and the later ones must see that."""

from __future__ import annotations

from aft._flows.base.session import Session
from aft._flows.base.steps import Step
from aft._wire import v1_pb2 as v1

CHECKED_KEYS_MAX = 1024
"""The most checked keys that a sidecar takes."""


class StepCommits:
    """Gives the field ``side_commits`` of a step's requests."""

    def __init__(self, session: Session, step: Step, is_first: bool) -> None:
        #: Other steps read the newest versions of their node anyway.
        self._may_read_old = not (is_first or step.is_alone)
        self._session = session
        self._version = self._session.version
        self._checked_keys: set[str] = set()

    def note_check(self, key: str) -> bool:
        """Take the key of a condition that has failed beside the step. Returns whether it has room."""
        has_room = len(self._checked_keys) < CHECKED_KEYS_MAX
        if has_room and self._may_read_old:
            self._checked_keys.add(key)
        return has_room

    @property
    def concern_reads(self) -> bool:
        """Whether a read of the step needs the field."""
        return self._may_read_old and self._has_any

    @property
    def _has_any(self) -> bool:
        return self._session.version is not self._version or bool(self._checked_keys)

    def field(self) -> bytes:
        """Give the field, unless it would say nothing."""
        if not self._has_any:
            return b""
        told = v1.SideCommits(session=self._session.commits(), checked_keys=self._checked_keys.copy())
        if self._may_read_old:
            self._session.tell_times(told.session_times)
        return v1.TransactRequest(side_commits=told).SerializeToString()
