"""The options of one call, and their checks."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from aft import results
from aft._flows.base import dag_tries, outcomes
from aft._flows.base.session import IdInSession
from aft._flows.base.settings import Settings, checked_deadline
from aft._functions import typed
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


REMEMBER_MAX_S = 366 * 86_400
"""The longest time for which a sidecar remembers an id, in seconds."""


def _remember_ms(remember: float | timedelta) -> int:
    seconds = remember.total_seconds() if isinstance(remember, timedelta) else remember
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)):
        raise WrongType(f"remember must be a number of seconds or a timedelta, not {quoted(remember)}")
    # Written so that NaN is refused, too.
    if not 0 < seconds <= REMEMBER_MAX_S:
        raise InvalidRequest(f"remember is {seconds} s, and must be more than 0 s and at most 366 days")
    return math.ceil(seconds * 1000)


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
    fresh: bool | None = None
    remember: float | timedelta | None = None
    returns: typed.Returns | None = None
    has_tasks: bool = False
    """Whether the function runs in an event loop."""
    fence: bytes = b""
    """The step that binds the commit to a lock."""

    def name_type(self, returns: Any) -> None:
        """Take the option ``returns``."""
        if returns is None:
            return
        if self.serializer != "auto":
            raise InvalidRequest(f"returns needs serializer='auto', not {quoted(self.serializer)}")
        self.returns = typed.named(returns)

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
            if self.remember is not None:
                raise InvalidRequest("remember needs an id: it says how long that id protects")
            return None
        once = v1.Once(id=checked_id(self.id))
        if self.scope is not None:
            once.scope = checked_name(self.scope, "scope")
        if self.name is not None:
            once.operation = checked_operation(self.name)
        if self.fingerprint is not None:
            once.fingerprint = _digest(self.fingerprint)
        if self.remember is not None:
            once.remember_ms = _remember_ms(self.remember)
        return once

    def mend_id(self, settings: Settings, once: v1.Once | None) -> Flow[None]:
        """Replace an attempt id by its transaction id. In a scope, each id is plain text."""
        if once is not None and self.id is not None and "." in once.id and not once.scope:
            once.id = yield from outcomes.meant_id(settings, self.id)

    @property
    def needs_no_answer(self) -> bool:
        """Whether a block may run before the sidecar has heard of its transaction."""
        about_id = (self.id, self.scope, self.remember, self.fingerprint)
        return about_id == (None,) * 4 and not self.keys

    @property
    def is_usual(self) -> bool:
        """Whether a run needs no request before its beginning, and has the default times."""
        return (
            self.deadline is RUN_DEADLINE_S
            and self.wait is DUPLICATE_WAIT_S
            and self.retries is self.fresh is self.remember is None
            and self.after == ()
            and self.keys == ()
            and self.nested in (None, "separate")
            and not self.fence
            and (self.id is None or (type(self.id) is str and "." not in self.id))
        )

    def session(self) -> tuple[Token, ...]:
        """Give the sessions that the transaction reads."""
        return () if self.after == () else as_tuple(self.after)

    def brought(self) -> tuple[bytes, ...] | None:
        """Give the session of the `run_dag` that has passed the id; ``None`` if none is known here."""
        if isinstance(self.id, IdInSession):
            return self.id.commits
        tries = dag_tries.with_id(self.id)
        return tuple(commit for dag in tries for commit in dag.session.commits()) if tries else None


def _digest(fingerprint: str | bytes) -> bytes:
    if not isinstance(fingerprint, (str, bytes)):
        raise WrongType(f"fingerprint must be str or bytes, not {type(fingerprint).__name__}")
    text = fingerprint.encode() if isinstance(fingerprint, str) else fingerprint
    return sha256(text)
