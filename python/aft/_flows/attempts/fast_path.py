"""Makes the usual requests of an attempt without a flow, since a generator costs more than they do.

The caller sends the request itself. If the answer is no plain success, a flow goes on from there.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from aft._flows.attempts.attempt import Attempt
from aft._flows.attempts.phases import RUNNING
from aft._process import NOTED_PID
from aft._protocol.encoding import BEGIN, get_many_step, get_step
from aft._protocol.flow import Answer, Flow


def note_beginning(attempt: Attempt, request: bytes, answer: Answer, wait_s: float) -> Flow[Any] | None:
    """Take the answer to `Attempt.beginning`. Gives a flow if it is no plain success."""
    if isinstance(answer, BaseException) or answer.HasField("error") or answer.replayed:
        return attempt.await_reply(request, 0, wait_s, answer)
    attempt.note_reply(answer)
    return None


def plain_read(attempt: Attempt, key: str) -> bytes | None:
    """Give the request for a key, if the read needs nothing else. `ReadCache.note` takes the answer."""
    if (
        not attempt.name
        or key in attempt.writes.written
        or key in attempt.reads.values
        or (attempt.chain is not None and attempt.chain.needs_flow_to_read)
        or attempt.nested is not None
        or attempt.phase is not RUNNING
        or attempt.pid != NOTED_PID[0]
    ):
        return None
    is_bare = not attempt.traceparent
    return (attempt.name_field if is_bare else attempt.address()) + get_step(key)


def plain_request(attempt: Attempt, keys: Sequence[str]) -> bytes | None:
    """Give the request that reads keys, if it needs no flow. It begins the attempt if necessary.

    `note_values` must get the answer.
    """
    if (
        attempt.reads.values
        or attempt.nested is not None
        or attempt.phase is not RUNNING
        or attempt.pid != NOTED_PID[0]
        or (attempt.writes.written and not attempt.writes.written.keys().isdisjoint(keys))
        or (attempt.chain is not None and attempt.chain.needs_flow_to_read)
    ):
        return None
    step = get_step(keys[0]) if len(keys) == 1 else get_many_step(keys)
    if attempt.name:
        return attempt.address() + step
    if not attempt.sending.acquire(False):
        return None
    if attempt.name_field:
        # Another thread has begun the attempt meanwhile.
        attempt.sending.release()
        return None
    return attempt.beginning(0.0) + step


def note_values(attempt: Attempt, request: bytes, answer: Answer) -> dict[str, bytes | None] | None:
    """Take the answer to `plain_request`. Gives ``None`` if `values_after` has to take it."""
    if isinstance(answer, BaseException) or answer.HasField("error") or answer.replayed:
        return None
    if request[0] == BEGIN[0]:
        if attempt.id or attempt.phase is not RUNNING:
            return None
        attempt.note_reply(answer)
        attempt.sending.release()
    return attempt.reads.note_reply(answer)


def values_after(attempt: Attempt, request: bytes, answer: Answer) -> Flow[dict[str, Any]]:
    """Go on after an answer to `plain_request` that is no plain success."""
    try:
        return attempt.reads.note_reply((yield from attempt.await_reply(request, 0, 0.0, answer)))
    finally:
        if request[0] == BEGIN[0]:
            attempt.sending.release()
