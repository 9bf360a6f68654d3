"""The errors of this package. Each class stands for one reaction."""

import contextlib
from typing import Iterator, List, Optional

from .try_summary import CONFLICT, RECALLED, YIELDED


class UnknownCloudburst(Exception):
    """Cloudburst is missing, or this package does not know the variant."""


class TemporaryError(Exception):
    """The attempt has no effect, and a new attempt may succeed."""

    def __init__(self, text: str, reason: str = "", subject: str = "") -> None:
        super().__init__(text)
        #: An entry for `TrySummary.causes`, if the error has a reason.
        self.causes = {reason: subject} if reason else {}

    @property
    def is_conflict(self) -> bool:
        """Whether another transaction has come first."""
        return CONFLICT in self.causes


class Yielded(TemporaryError):
    """A scheduler has foreseen a conflict."""

    def __init__(self, key: str) -> None:
        super().__init__(f"another call updates the key {key!r}", CONFLICT, key)
        self.causes[YIELDED] = key


class Recalled(TemporaryError):
    """The scheduler wants a call back that has not begun to run."""

    def __init__(self) -> None:
        super().__init__("the scheduler has taken the call back", RECALLED)


class Abandoned(Exception):
    """The scheduler has given the call to another try, and ignores this one."""

    def __init__(self) -> None:
        super().__init__("the scheduler has given the call to another attempt")


class SidecarAway(TemporaryError):
    """The sidecar of this machine is dead or drains, so another executor should take the work."""


class Refused(Exception):
    """The request has no effect, and would fail again."""


class Expired(Refused):
    """The transaction is older than the sidecars' ``--txn-lifetime``."""


class IdReused(Refused):
    """The transaction id has taken effect with another fingerprint."""


class IdTooOld(Refused):
    """The transaction id is older than the sidecars' ``--retry-window``."""


class MemberExists(TemporaryError):
    """Another call has added a member that this one has found missing. That is a conflict on the set."""


class FunctionNotFound(Refused):
    """A call names a function that nobody has registered."""


class MissingReferences(Exception):
    """A function has not run, because some of its references have no value yet."""

    def __init__(self, keys: List[str]) -> None:
        super().__init__(f"the reference {keys[0]!r} has no value")
        self.keys = keys


class Hidden(TemporaryError):
    """A key that a function waits for has a value, which this attempt can never read."""

    def __init__(self, key: str) -> None:
        super().__init__(f"the commit that wrote {key!r} has also changed a key that the call had read")


class OutcomeUnknown(TemporaryError):
    """A commit may have taken effect. Only a new attempt under the same id is safe."""


class AlreadyCommitted(Exception):
    """Another attempt at the transaction id has taken effect."""

    def __init__(self, token: bytes, result: Optional[bytes]) -> None:
        super().__init__("the call has taken effect before")
        #: The session token of the commit. May be empty.
        self.token = token
        #: The result that the sidecar has stored with the commit, if it has one.
        self.result = result


@contextlib.contextmanager
def as_plain_errors() -> Iterator[None]:
    """Keep the likes of ``asyncio.CancelledError`` from ending each executor that a call reaches."""
    try:
        yield
    except (Exception, SystemExit, KeyboardInterrupt):
        raise
    except BaseException as error:
        raise RuntimeError(repr(error)) from error
