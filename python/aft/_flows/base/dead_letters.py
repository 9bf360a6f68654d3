"""A dead letter has the id of the job that has failed. Work under that id is a replay of the job."""

from __future__ import annotations

from aft import _telemetry
from aft._wire import v1_pb2 as v1
from aft.errors import quoted

REMEMBERED_MAX = 1000
"""As many as one pool can hold."""

_delivered: dict[str, None] = {}
"""The ids of the last dead letters in this process. A handler may use another client than its loop."""


def own_key(queued: v1.QueuedMessage) -> str | None:
    """Give the idempotency key of a message, unless that is its id."""
    return None if queued.idempotency_key in ("", queued.id) else queued.idempotency_key


def note_delivery(queued: v1.QueuedMessage) -> None:
    """Remember the id of a dead letter until its redrive, after which a replay is right again."""
    _delivered.pop(queued.id, None)
    if own_key(queued) is not None:
        _delivered[queued.id] = None
        for oldest in list(_delivered)[:-REMEMBERED_MAX]:
            _delivered.pop(oldest, None)


def note_replay(transaction_id: str) -> None:
    """Warn if the id is that of a dead letter, or is made from one."""
    if any(letter in transaction_id for letter in _delivered.copy()):
        _telemetry.logger().warning(
            "the work under the id %s is a replay, and does not run. A dead letter shares that id with "
            "its failed job: use message.idempotency_key",
            quoted(transaction_id),
        )
