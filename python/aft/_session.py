"""The session of a client: the commits that its later transactions must see, on any node.

The session names its latest commits one by one, so that a node can fetch them at once. One *cumulative
token* stands for all earlier commits of an incarnation. So the session is bounded.

There is no lock, which a fork could copy while a thread holds it. Each change is one operation of a
``dict``, and an entry is removed only after the entry that replaces it was added.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from typing import Any

from aft._wire import aft_pb2 as wire

RECENT_MAX = 12
"""The most commits that the session names one by one."""

RECENT_S = 2.0
"""After this time, all nodes know a commit by gossip or a log scan: a cumulative token costs no wait."""

INCARNATIONS_MAX = 8
"""The most incarnations with a cumulative token. The one that has been unused longest is left out."""

CUMULATIVE = 2
"""The timestamp in a cumulative token: see docs/calls.md."""


class Session:
    """The commits that a client has made, or has been told of."""

    def __init__(
        self, recent: Iterable[bytes] = (), earlier: Mapping[tuple[str, int], bytes] | None = None
    ) -> None:
        #: The latest commits with the times of their answers, oldest first.
        self._recent = dict.fromkeys(recent, time.monotonic())
        #: Cumulative tokens by incarnation and number.
        self._earlier = dict(earlier or {})

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without the times, which hold on this machine only."""
        self._shorten()
        return Session, (tuple(self._recent.copy()), self._earlier.copy())

    def add(self, commit: bytes) -> None:
        """Note a commit. An empty token names none."""
        if commit:
            self._recent.setdefault(commit, time.monotonic())
            if len(self._recent) > 4 * RECENT_MAX:
                self._shorten()

    def commits(self) -> tuple[bytes, ...]:
        """Give the tokens for a start."""
        recent = self._recent.copy()
        if len(recent) > RECENT_MAX or (recent and min(recent.values()) < time.monotonic() - RECENT_S):
            self._shorten()
            recent = self._recent.copy()
        # In this order, a commit that another thread moves meanwhile is in at least one of both.
        return (*self._earlier.copy().values(), *recent)

    def _shorten(self) -> None:
        recent, old_s = list(self._recent.copy().items()), time.monotonic() - RECENT_S
        # Several commits leave at once, so most transactions pay nothing here.
        surplus = len(recent) - RECENT_MAX // 2
        leaving = [commit for at, (commit, at_s) in enumerate(recent) if at < surplus or at_s < old_s]
        if leaving:
            self._add_to_earlier(leaving)
        for commit in leaving:
            self._recent.pop(commit, None)

    def _add_to_earlier(self, commits: list[bytes]) -> None:
        tokens = sorted(map(wire.CommitToken.FromString, commits), key=lambda token: token.number)
        # The token of a replay may not tell where its commit was made.
        for token in {token.incarnation: token for token in tokens if token.node}.values():
            token.timestamp = CUMULATIVE
            self._earlier[token.incarnation, token.number] = token.SerializeToString()
        places = list(self._earlier.copy())
        greatest = dict(sorted(places))
        kept = [place for place in places if greatest[place[0]] == place[1]][-INCARNATIONS_MAX:]
        for place in places:
            if place not in kept:
                self._earlier.pop(place, None)


class IdInSession(str):
    """A transaction id that brings a session to the client that begins the transaction."""

    commits: tuple[bytes, ...] = ()


def in_session(id: str, session: Session) -> str:  # noqa: A002
    """Attach a session to an id. The result keeps the session when it is pickled."""
    commits = session.commits()
    if not commits:
        return id
    carrier = IdInSession(id)
    carrier.commits = commits
    return carrier
