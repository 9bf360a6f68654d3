"""The options of a client, and their checks."""

from __future__ import annotations

import inspect
import math
import os
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from aft._flows.base.session import Session
from aft._moved import pickled_in
from aft.codecs import BYTES, Codec, checked_codec
from aft.errors import (
    InvalidRequest,
    WrongType,
    quoted,
)
from aft.policy import (
    COMMIT_DEADLINE_S,
    DEADLINE_MAX_S,
    OUTCOME_S,
    RESTART_DEADLINE_S,
    Level,
    Nested,
    Retry,
    RetryPolicy,
    checked_nested,
)
from aft.tokens import (
    START_COMMITS_MAX,
)


@pickled_in("aft._flows.settings")
def _draw() -> float:
    # A pickled `random.random` would carry its state along, and all receivers would pause alike.
    # So would processes that were forked without Python's hooks, if they used that generator.
    return int.from_bytes(os.urandom(6), "big") / (1 << 48)


@pickled_in("aft._flows.settings")
@dataclass
class Settings:
    """The options, clock, random numbers and retry policy of a client."""

    #: How long to wait for one answer.
    deadline_s: float
    #: How long to repeat a commit whose outcome is not known.
    commit_deadline_s: float
    #: How long to wait for one answer to a commit or an abort.
    outcome_s: float
    #: How long a call without a deadline of its own waits for a sidecar that restarts.
    restart_deadline_s: float
    #: The level of calls that name none. With ``None``, the sidecar's default applies.
    isolation: Level | None = None
    clock: Callable[[], float] = time.monotonic
    #: Gives the seconds since the Unix epoch.
    wall_clock: Callable[[], float] = time.time
    draw: Callable[[], float] = field(default=_draw)
    policy: RetryPolicy = field(default_factory=RetryPolicy)
    codec: Codec[Any] = BYTES
    nested: Nested = "join"
    on_retry: Callable[[Retry], object] | None = None
    #: Whether the reads of calls that do not say otherwise see all acknowledged commits.
    fresh: bool = False
    #: Whether single reads are fresh by default. Those of a serializable client are, too.
    asks_store: bool = False
    #: Whether the sidecar restarts with a new address when its store refuses it. Calls wait for that.
    renews_address: bool = False
    #: Copies of the settings, such as those for another codec, share the session.
    session: Session = field(default_factory=Session)

    def __getstate__(self) -> dict[str, Any]:
        """Pickle a level in any case, because a client of 0.9.0 needs one."""
        level = self.isolation
        return vars(self) | {"isolation": level or Level.READ_ATOMIC, "names_level": level is not None}

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Give defaults to the options that the pickle of an earlier release lacks."""
        vars(self).update(vars(settings_for(state["deadline_s"], state["commit_deadline_s"])), **state)
        # Until 0.9.0, read-atomic also stood for a client that had named no level.
        if not vars(self).pop("names_level", self.isolation != Level.READ_ATOMIC):
            self.isolation = None

    @property
    def first_outcome_s(self) -> float:
        """How long to wait for the first answer to a commit."""
        return self.outcome_s if self.outcome_s < self.commit_deadline_s else self.commit_deadline_s

    def level(self, isolation: str | None) -> Level | None:
        """Check the isolation that a call names, or give the one that the client names."""
        return self.isolation if isolation is None else Level.parse(isolation)

    def is_fresh(self, fresh: bool | None) -> bool:
        """Check the option ``fresh`` of a call, or give the default."""
        return self.fresh if fresh is None else checked_fresh(fresh)


def session_for(settings: Settings, after: Sequence[bytes]) -> Sequence[bytes]:
    """List the commits that a transaction must read: those of the client, and ``after``."""
    commits = settings.session.commits()
    if not after:
        return commits
    return tuple(dict.fromkeys((*commits, *after)))[-START_COMMITS_MAX:]


def settings_for(
    deadline: float,
    commit_deadline: float | None,
    isolation: str | None = None,
    codec: Codec[Any] | None = None,
    nested: Nested = "join",
    on_retry: Callable[[Retry], object] | None = None,
    restart_deadline: float = RESTART_DEADLINE_S,
    fresh: bool = False,
) -> Settings:
    """Check a client's options and make its settings."""
    _check_is_number(deadline)
    if commit_deadline is None:
        commit_deadline = max(COMMIT_DEADLINE_S, deadline)
    _check_is_number(commit_deadline)
    # Written so that NaN is refused, too.
    if not (deadline > 0 and commit_deadline > 0):
        raise InvalidRequest("a deadline must be longer than 0 seconds")
    deadline = min(deadline, DEADLINE_MAX_S)
    if on_retry is not None and (not callable(on_retry) or inspect.iscoroutinefunction(on_retry)):
        raise WrongType(f"on_retry must be a plain function, not {quoted(on_retry)}")
    level = None if isolation is None else Level.parse(isolation)
    return Settings(
        deadline,
        commit_deadline,
        max(deadline, OUTCOME_S),
        checked_deadline(restart_deadline),
        level,
        codec=checked_codec(codec),
        nested=checked_nested(nested),
        on_retry=on_retry,
        fresh=checked_fresh(fresh),
        asks_store=fresh or level is Level.SERIALIZABLE,
    )


def checked_fresh(fresh: object) -> bool:
    """Return the option ``fresh``, or raise."""
    if not isinstance(fresh, bool):
        raise WrongType(f"fresh must be True or False, not {quoted(fresh)}")
    return fresh


def checked_deadline(deadline: float) -> float:
    """Refuse NaN: such a deadline would never pass. A deadline in the past is allowed."""
    _check_is_number(deadline)
    if math.isnan(deadline):
        raise InvalidRequest("a deadline must be a number of seconds")
    return deadline


def _check_is_number(deadline: object) -> None:
    if not isinstance(deadline, (int, float)):
        raise WrongType(f"a deadline must be a number of seconds, not {quoted(deadline)}")
