"""The options of one call, and their checks."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from aft import results
from aft._flows import outcomes
from aft._flows.session import IdInSession
from aft._flows.settings import Settings, checked_deadline
from aft._protocol.arguments import (
    checked_name,
    checked_operation,
)
from aft._protocol.flow import Flow
from aft._wire import v1_pb2 as v1
from aft.errors import (
    InvalidRequest,
    WrongType,
    quoted,
)
from aft.ids import checked_id, sha256
from aft.policy import (
    DUPLICATE_WAIT_S,
    RUN_DEADLINE_S,
    Nested,
    RetryPolicy,
)
from aft.results import Serializer
from aft.tokens import Token, Tokens, as_tuple

WAIT_MAX_S = 60.0
"""The longest wait for a running attempt that a sidecar takes, in seconds."""


def checked_wait(wait: float) -> float:
    """Return the longest wait for a duplicate, or raise."""
    if not 0 <= checked_deadline(wait) <= WAIT_MAX_S:
        raise InvalidRequest(f"wait is {wait:g} s, and must be from 0 to {WAIT_MAX_S:g} s")
    return wait


@dataclass(eq=False, repr=False)
class Options:
    """The options of `transaction`, `run` and their relatives, which explain them."""

    id: str | None = None
    scope: str | None = None
    after: Tokens = ()
    isolation: str | None = None
    keys: Iterable[str] = ()
    wait: float = DUPLICATE_WAIT_S
    retries: int | RetryPolicy | None = None
    deadline: float = RUN_DEADLINE_S
    serializer: Serializer | None = "auto"
    fingerprint: str | bytes | None = None
    name: str | None = None
    nested: Nested | None = "separate"

    def policy(self, settings: Settings) -> RetryPolicy:
        """Give the retry policy of the call or of the client."""
        if self.retries is None:
            return settings.policy
        if isinstance(self.retries, RetryPolicy):
            return self.retries
        if not isinstance(self.retries, int):
            raise WrongType(f"retries must be an int or a RetryPolicy, not {quoted(self.retries)}")
        return RetryPolicy(self.retries)

    def once(self) -> v1.Once | None:
        """Check what names the work, and give it. ``None`` if the caller has no id."""
        results.checked_serializer(self.serializer)
        if self.id is None:
            if self.fingerprint is not None:
                raise InvalidRequest(
                    "fingerprint needs an id: it tells whether the id was used for other work"
                )
            if self.scope is not None:
                raise InvalidRequest("scope needs an id: the same id takes effect once in each scope")
            return None
        once = v1.Once(id=checked_id(self.id))
        if self.scope is not None:
            once.scope = checked_name(self.scope, "scope")
        if self.name is not None:
            once.operation = checked_operation(self.name)
        if self.fingerprint is not None:
            once.fingerprint = _digest(self.fingerprint)
        return once

    def mend_id(self, settings: Settings, once: v1.Once | None) -> Flow[None]:
        """Replace an attempt id by its transaction id. In a scope, each id is plain text."""
        if once is not None and self.id is not None and "." in once.id and not once.scope:
            once.id = yield from outcomes.meant_id(settings, self.id)

    @property
    def needs_no_answer(self) -> bool:
        """Whether a block may run before the sidecar has heard of its transaction."""
        return self.id is None and self.scope is None and not self.keys

    def session(self) -> tuple[Token, ...]:
        """Give the sessions that the transaction reads."""
        return () if self.after == () else as_tuple(self.after)

    def brought(self) -> tuple[bytes, ...]:
        """Give the commits that the id has brought from the caller of `run_dag`."""
        return self.id.commits if isinstance(self.id, IdInSession) else ()


def _digest(fingerprint: str | bytes) -> bytes:
    if not isinstance(fingerprint, (str, bytes)):
        raise WrongType(f"fingerprint must be str or bytes, not {type(fingerprint).__name__}")
    text = fingerprint.encode() if isinstance(fingerprint, str) else fingerprint
    return sha256(text)
