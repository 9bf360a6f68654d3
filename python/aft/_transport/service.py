"""What the gRPC port and the HTTP port have in common."""

from __future__ import annotations

from typing import Protocol

from aft._protocol.flow import Reply


class Refused(Exception):
    """The port has answered with an error. ``code`` is one of those in docs/errors.md."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(code, detail)
        self.code = code
        self.detail = detail


class Unanswered(Exception):
    """No answer of the sidecar has arrived. ``is_sent`` says whether the request may have arrived."""

    def __init__(self, why: str, *, is_sent: bool) -> None:
        super().__init__(why)
        self.is_sent = is_sent


class Service(Protocol):
    """One port, for any number of threads."""

    def transact(self, message: bytes, until: float) -> Reply:
        """Wait for a reply until the monotonic time ``until``. Raises `Refused` or `Unanswered`."""
        ...

    def interrupt(self) -> None: ...

    def close(self) -> None: ...

    def release_after_fork(self) -> None: ...
