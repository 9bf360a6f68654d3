"""The session of a client: the commits that its later transactions must see, on any node.

The session names its latest commits one by one, so that a node can fetch them at once. One *cumulative
token* stands for all earlier commits of an incarnation. So the session is bounded.

The node that has made the commits needs none of them one by one. It gets only cumulative tokens.

There is no lock, which a fork could copy while a thread holds it. Each change is one operation of a
``dict``, and an entry is removed only after the entry that replaces it was added.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import ContextVar
from typing import Any, TypeAlias

from aft._flows.base import context
from aft._moved import pickled_in
from aft._protocol.encoding import AFTER, field
from aft._wire import aft_pb2 as wire
from aft._wire import v1_pb2 as v1

Place: TypeAlias = tuple[str, int]
"""The incarnation of a commit, and its number there."""

RECENT_MAX = 12
"""The most commits that the session names one by one."""

RECENT_S = 2.0
"""After this time, all nodes know a commit by gossip or a log scan: a cumulative token costs no wait."""

INCARNATIONS_MAX = 8
"""The most incarnations with a cumulative token. The one that has been unused longest is left out."""

TIMES_MAX = 512
"""The most commits whose timestamps a step tells."""

CUMULATIVE = 2
"""The timestamp in a cumulative token: see docs/api.md."""

_AS_CUMULATIVE = wire.CommitToken(timestamp=CUMULATIVE).SerializeToString()
"""Makes a token cumulative if it is appended: the last value of a field counts."""


Listener: TypeAlias = Callable[[bytes | None, "Session"], None]
"""Takes a commit that a client has made or found, and the session of that client.

``None`` stands for a check: see `Session.note_check`.
"""

_listeners: ContextVar[tuple[Listener, ...]] = ContextVar("aft_commit_listeners", default=())


@contextlib.contextmanager
def telling(listener: Listener) -> Iterator[None]:
    """Tell the commits of this context to a listener."""
    outer = _listeners.set((*_listeners.get(), listener))
    try:
        yield
    finally:
        _listeners.reset(outer)


@pickled_in("aft._flows.session")
class Session:
    """The commits that a client has made, or has been told of."""

    def __init__(
        self, recent: Iterable[bytes] = (), earlier: Mapping[Place, bytes] | None = None
    ) -> None:
        #: The latest commits with the times of their answers, oldest first.
        self._recent: dict[bytes, float] = {}
        #: Cumulative tokens for the commits that have left `_recent`.
        self._earlier = dict(earlier or {})
        #: Cumulative tokens for all commits, as fields of a request.
        self._all = {place: field(AFTER, token) for place, token in self._earlier.items()}
        self._last: Place = ("", 0)
        #: When the last commit was added that another node may have made.
        self._foreign_at_s = float("-inf")
        #: A new object after each commit that the client's own node may not know.
        self.news = object()
        #: The `news` that the own node has caught up with. Calls then need not name the session.
        self.seen = None if self._earlier else self.news
        #: A new object after each commit.
        self.version = object()
        #: The timestamps of the latest commits, and a time that no other commit exceeds.
        self._times_ns: dict[int, None] = {}
        self._others_up_to_ns = time.time_ns() if self._earlier else 0
        #: Gives the transport of the client, if that is known. It must not keep a child alive.
        self.transport: Callable[[], Any] = lambda: None
        for commit in filter(None, recent):
            self.add_quietly(commit, False)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without the times, which hold on this machine only."""
        self._shorten()
        return Session, (tuple(self._recent.copy()), self._earlier.copy())

    def add(self, commit: bytes, is_local: bool = False) -> None:
        """Note a commit. An empty token names none. ``is_local``: the client's own node has made it."""
        self._tell(commit)
        if commit:
            self.add_quietly(commit, is_local)

    def note_check(self, key: str = "") -> None:
        """Note a call that rests on others' commits: a failed condition on a key, or a granted lock."""
        self._tell(None, key)

    def _tell(self, commit: bytes | None, checked_key: str = "") -> None:
        for listener in _listeners.get():
            listener(commit, self)
        for block in context.blocks.get():
            block.attempt.note_autonomous(self, commit, checked_key)

    def add_quietly(self, commit: bytes, is_local: bool) -> None:
        """Note a commit, and tell no listener: it is a copy from another session."""
        now_s = time.monotonic()
        token = wire.CommitToken.FromString(commit)
        place = (token.incarnation, token.number) if token.node else None
        if token.timestamp == CUMULATIVE:
            self._others_up_to_ns = max(self._others_up_to_ns, time.time_ns())
        self._times_ns[token.timestamp] = None
        if len(self._times_ns) > TIMES_MAX:
            self._drop_older_times()
        self._recent.setdefault(commit, now_s)
        is_foreign = not (is_local and place)
        if is_foreign:
            self._foreign_at_s = now_s
        if place:
            self._all[place] = field(AFTER, commit + _AS_CUMULATIVE)
            last, self._last = self._last, place
            if last[0] == place[0] and last < place and len(self._all) <= 1 + INCARNATIONS_MAX:
                self._all.pop(last, None)
            else:
                _keep_greatest(self._all)
        if is_foreign:
            self.news = object()
        self.version = object()
        if len(self._recent) > 4 * RECENT_MAX:
            self._shorten()

    def fields(self, is_local: bool) -> bytes:
        """Give the field ``after`` of a start. ``is_local``: the transaction stays on the own node."""
        if is_local and time.monotonic() > self._foreign_at_s + RECENT_S:
            return b"".join(self._all.copy().values())
        return b"".join([field(AFTER, commit) for commit in self.commits()])

    def commits(self) -> tuple[bytes, ...]:
        """Give the tokens for a start."""
        recent = self._recent.copy()
        if len(recent) > RECENT_MAX or (recent and min(recent.values()) < time.monotonic() - RECENT_S):
            self._shorten()
            recent = self._recent.copy()
        # In this order, a commit that another thread moves meanwhile is in at least one of both.
        return (*self._earlier.copy().values(), *recent)

    def tell_times(self, times: v1.SessionTimes) -> None:
        """Let the sidecar tell this client's commits from the others behind a cumulative token."""
        # In this order, a time that another thread drops meanwhile is in at least one of both.
        times.latest_ns.extend(self._times_ns.copy())
        times.others_up_to_ns = self._others_up_to_ns

    def _drop_older_times(self) -> None:
        older = sorted(self._times_ns.copy())[: -TIMES_MAX // 2]
        self._others_up_to_ns = max([self._others_up_to_ns, *older[-1:]])
        for time_ns in older:
            self._times_ns.pop(time_ns, None)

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
        _keep_greatest(self._earlier)


def _keep_greatest(tokens: dict[Place, bytes]) -> None:
    """Keep one cumulative token for each of the latest incarnations."""
    places = list(tokens.copy())
    greatest = dict(sorted(places))
    kept = [place for place in places if greatest[place[0]] == place[1]][-INCARNATIONS_MAX:]
    for place in places:
        if place not in kept:
            tokens.pop(place, None)


class IdInSession(str):
    """An id in a pickle of 0.3.0, which brings the session of `run_dag` to the first function."""

    commits: tuple[bytes, ...] = ()
