"""A write of one key outside of any call, which may have to be sent again."""

from .._protocol import wire
from .._protocol.backoff import OUTCOME_S
from .._protocol.future_keys import add_change
from .requests import Sidecar


class RepeatablePut:
    """Takes effect once, however often it is sent. A second commit could replace a later write."""

    def __init__(self, key: str, value: bytes) -> None:
        # After a fresh read, the commit is dated above all commits that have been acknowledged.
        self._request = wire.TransactRequest(fresh=True, isolation=wire.ISOLATION_READ_ATOMIC)
        self._request.once.is_generated = True
        add_change(self._request.steps.add().put.changes, key, value)

    def send(self, sidecar: Sidecar) -> bytes:
        """Commit, and give the session token."""
        self._request.once.id = self._request.once.id or sidecar.take_id()
        token: bytes = sidecar.ask(self._request, OUTCOME_S).token
        return token
