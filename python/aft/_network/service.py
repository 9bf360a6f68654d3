"""What the gRPC port and the HTTP port of a sidecar have in common."""

from __future__ import annotations

import base64
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from typing import NamedTuple, Protocol

from aft._isolation import Level
from aft._lifetime import Lifetime
from aft._requests import Item, Limits, Page, Scan

REQUEST_HEADERS: ContextVar[tuple[tuple[str, str], ...]] = ContextVar("aft_headers", default=())
"""The headers that name the trace and the branch of the request in progress."""


class Refused(Exception):
    """The sidecar has answered with an error. ``code`` is one of those in docs/errors.md."""

    def __init__(self, code: str, detail: str, details: Mapping[str, str]) -> None:
        super().__init__(code, detail)
        self.code, self.detail = code, detail
        #: With ALREADY_COMMITTED: the id that has taken effect, and the token of its commit.
        self.id = details.get("id")
        self.token = commit_of(details.get("session_token"))


class Unanswered(Exception):
    """No answer of the sidecar has arrived. ``is_sent`` says whether the request may have arrived."""

    def __init__(self, why: str, *, is_sent: bool) -> None:
        super().__init__(why)
        self.is_sent = is_sent


class Started(NamedTuple):
    """A new attempt. ``id`` is the requested id, one of its successors, or a new id."""

    id: str
    attempt: str
    node: str


class Service(Protocol):
    """The calls of one port, for any number of threads.

    Each call waits until the monotonic clock shows ``until``, and raises `Refused` or `Unanswered`. A
    commit is a serialized session token, which may be empty.
    """

    def start(self, id: str | None, after: Sequence[bytes], until: float) -> Started:  # noqa: A002
        """Begin an attempt that reads the commits ``after``."""
        ...

    def migrate(self, attempt: str, upstream: str, until: float) -> str:
        """Continue an attempt here. Returns the address of this node."""
        ...

    def get(self, attempt: str | None, keys: Sequence[str], until: float) -> dict[str, Item]:
        """Read keys."""
        ...

    def put(
        self, attempt: str | None, values: Mapping[str, bytes], lifetime: Lifetime, until: float
    ) -> None:
        """Write or delete keys."""

    def scan(self, scan: Scan, until: float) -> Page:
        """List one page of keys."""
        ...

    def commit(self, attempt: str, nodes: Sequence[str], isolation: Level, until: float) -> bytes:
        """Commit an attempt. Returns the commit."""
        ...

    def abort(self, attempt: str, until: float) -> bytes | None:
        """Abort an attempt. Returns the commit, if its id has committed before."""
        ...

    def outcome(self, id: str, keep_open: bool, until: float) -> bytes | None:  # noqa: A002
        """Find the commit of an id or of one of its successors."""
        ...

    def limits(self, until: float) -> Limits:
        """Ask what the sidecar can do."""
        ...

    def close(self) -> None:
        """Close all connections. No call is in progress."""

    def release_after_fork(self) -> None:
        """Release, in a forked process, what would keep the parent's connections open."""


def commit_of(token: str | None) -> bytes:
    """Decode a session token of the network protocols."""
    return base64.urlsafe_b64decode(token + "=" * (-len(token) % 4)) if token else b""
