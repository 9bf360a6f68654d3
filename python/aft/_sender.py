"""Decides when the beginning and the writes of an attempt go to the sidecar.

Writes wait in a buffer. The beginning goes with the first read, and the writes go with the commit. A
write goes at once if a limit might refuse it, if a read needs it, or if the sidecar should see that the
attempt is alive. A sidecar without the batched request gets each operation at once.
"""

from __future__ import annotations

import enum
import os
import threading
import time
from collections.abc import Sequence
from typing import Any

from aft import _flows, _telemetry
from aft._flows import Settings
from aft._protocol import (
    DELETION,
    Flow,
    Lifetime,
    Reply,
    Request,
    Sidecar,
    checked_key,
    error_of,
    values_of,
)
from aft._wire import v1_pb2 as v1
from aft.codecs import BYTES, Codec
from aft.errors import (
    AftError,
    InvalidRequest,
    SidecarAway,
    SidecarUnavailable,
    TransactionAborted,
)
from aft.policy import Level

BUFFER_BYTES_MAX = 1 << 20
"""The most bytes of keys and values that wait for a request."""

BUFFER_KEYS_MAX = 1000
"""The most writes that wait for a request."""

PLAIN_KEY_LENGTH_MAX = 128
"""Each store takes a key of this many characters. The sidecar judges a longer key at once."""

WRITE_BYTES = 256
"""What a write may count against the sidecar's limits beyond its key and its value."""

SILENCE_MAX_S = 0.25
"""A put sends the buffer if the sidecar has heard nothing of the attempt for so long."""

BUSY_PAUSE_S = 0.0005
"""Pause between two looks whether another thread or task has sent the beginning or the buffer."""


class Phase(enum.Enum):
    """The state of an attempt, as its client knows it. The values complete "the transaction ..."."""

    RUNNING = "is running"
    COMMITTED = "has committed"
    ABORTED = "was aborted"
    ENDING = "is committing or aborting, or was interrupted while it did"
    UNKNOWN = "has sent its commit, and the outcome is not known"
    HANDED_ON = "was handed on"


class Sender:
    """What an attempt has sent, and what it has not. Threads and tasks may share it."""

    # Defaults of the class cost nothing, and each transaction makes an object.

    id = ""
    """The transaction id in use. Empty until the attempt has begun, or `tell_id` has chosen one."""
    name = ""
    """The attempt id. Empty until the attempt has begun."""
    node = ""
    branch = 0
    """Tells the requests of this function from those of parallel functions. 0 in the first function."""
    phase = Phase.RUNNING
    once: v1.Once | None = None
    """Names the work, if the caller or an earlier try has chosen the id."""
    after: Sequence[bytes] = ()
    """The commits that the beginning names, beside those of the client."""
    waits_until: float | None = None
    """A beginning waits for a sidecar that restarts until this time."""
    replay: Reply | None = None
    """The reply which said that the id has taken effect in another attempt."""
    _has_waited = False
    _writes = 0
    """Number of writes that have begun."""
    _written_bytes = 0
    _buffered_bytes = 0
    _send_at_s = float("inf")
    """From this time on, a put sends the buffer."""

    def __init__(self, settings: Settings, sidecar: Sidecar, isolation: Level) -> None:
        self.settings = settings
        self._sidecar = sidecar
        #: The isolation of the commit. Some operations need more than the caller chose at the start.
        self._isolation = isolation
        self._pid = os.getpid()
        self.traceparent = _telemetry.traceparent()
        #: Writes that the sidecar does not have, each with its time. New ones are only appended.
        self._buffer: list[tuple[str, bytes, Lifetime, float]] = []
        #: Says of each written key whether its last write here was a delete.
        self.written: dict[str, bool] = {}
        #: Values that came with the beginning.
        self._read_ahead: dict[str, bytes | None] = {}
        #: Held by the request that carries the beginning or the buffer. Never waited for.
        self._sending = threading.Lock()
        #: Writes that the sidecar may hold in part, with their errors. ``None`` while a write is in
        #: progress.
        self._doubtful_writes: dict[object, BaseException | None] = {}

    @property
    def is_running(self) -> bool:
        """Whether the attempt takes reads and writes."""
        return self.phase is Phase.RUNNING

    @property
    def is_of_this_process(self) -> bool:
        """Whether this process may continue the attempt. A process forked from this one may not."""
        return self._pid == os.getpid()

    def tell_id(self) -> str:
        """Give the transaction id. If the attempt has not begun, it will begin under this id or fail."""
        if not self.id:
            self.once = self.once or v1.Once(id=self._sidecar.take_id(), is_generated=True)
            self.id = self.once.id
        return self.id

    def can_begin_later(self) -> bool:
        """Whether the beginning may wait: the sidecar is known, and would accept the isolation."""
        limits = self._sidecar.limits
        return limits is not None and self._isolation <= limits.isolation

    def begin(self, keys: Sequence[str] = (), wait_s: float = 0.0) -> Flow[None]:
        """Begin now, unless that has happened, and read ``keys`` ahead."""
        request = Request()
        if keys:
            request.steps.add().get.keys.extend(keys)
        if wait_s:
            request.begin.wait_ms = int(wait_s * 1000)
        reply = yield from self._send(request, within_s=self.settings.deadline_s + wait_s)
        if keys:
            self._read_ahead = values_of(reply.results[0])

    def plain_read(self, key: str) -> Request | None:
        """Give the request for a key, if the read needs nothing else. `value_in` takes the reply."""
        is_plain = self.name and not self._read_ahead and not (self._buffer and key in self.written)
        if not is_plain or self.phase is not Phase.RUNNING or self._pid != os.getpid():
            return None
        request = Request(attempt=self.name)
        request.steps.add().get.keys.append(key)
        return self._addressed(request) if self.branch or self.traceparent else request

    def value_in(self, reply: Reply, key: str, codec: Codec[Any]) -> Any:
        """Give the value in the reply to `plain_read`."""
        if reply.HasField("error"):
            raise error_of(reply, self.id, self.name)
        return values_of(reply.results[0], codec)[key]

    def buffers(self, key: str, value: Any, lifetime: Lifetime, codec: Codec[Any]) -> bool:
        """Put a write into the buffer, if it can wait there. Otherwise the caller uses `put`."""
        limits, written, now_s = self._sidecar.limits, self.written, time.monotonic()
        if limits is None or codec is not BYTES or type(value) is not bytes or now_s >= self._send_at_s:
            return False
        size = len(checked_key(key)) * 4 + len(value) + WRITE_BYTES
        if (
            len(key) > PLAIN_KEY_LENGTH_MAX
            or len(value) > limits.value_bytes_max
            or not self._has_room(limits, 1, size)
            or (lifetime and "keep_ttl" in lifetime and key in written)
        ):
            return False
        self._check_running()
        self._writes += 1
        self._written_bytes += size
        self._buffered_bytes += size
        written[key] = lifetime is DELETION
        self._buffer.append((key, value, lifetime, now_s))
        if self.phase is not Phase.RUNNING:
            # Another thread has sent the commit meanwhile, perhaps without this write.
            self._check_running()
        return True

    def _has_room(self, limits: v1.LimitsResponse, keys: int, size: int) -> bool:
        """Whether further writes fit into the buffer, into one request, and into the transaction."""
        buffered_keys, buffered_bytes = len(self._buffer) + keys, self._buffered_bytes + size
        return (
            buffered_keys <= BUFFER_KEYS_MAX
            and buffered_keys <= limits.keys_max // 2
            and buffered_bytes <= BUFFER_BYTES_MAX
            and buffered_bytes <= limits.message_bytes_max // 2
            and len(self.written) + keys < limits.transaction_keys_max
            and self._written_bytes + size <= limits.transaction_bytes_max
        )

    def _fits_beside_buffer(self, keys: int, size: int) -> bool:
        """Whether writes fit into one request with the buffer, which takes at most half of it."""
        limits = self._sidecar.limits
        return limits is None or (keys <= limits.keys_max // 2 and size <= limits.message_bytes_max // 4)

    def _send(self, request: Request, with_buffer: bool = False, within_s: float = 0.0) -> Flow[Reply]:
        """Send a request that does not end the attempt. It takes along what has to go before it."""
        is_exclusive = not self.name or (with_buffer and bool(self._buffer))
        if is_exclusive and not self._sending.acquire(False):
            yield from self._wait_for_sender()
        try:
            writes = self._add_buffer(request) if is_exclusive and with_buffer else 0
            if self.name and not (request.steps or request.after):
                return Reply()
            self._addressed(request)
            while True:
                try:
                    reply: Reply = yield request, within_s or self.settings.deadline_s
                    if not (reply.HasField("error") or reply.replayed):
                        break
                    raise self._failure_in(reply)
                except BaseException as error:
                    is_answered = isinstance(error, AftError) and not isinstance(
                        error, SidecarUnavailable
                    )
                    if writes and self.name and not is_answered:
                        # The writes may still arrive, and after later ones.
                        self._doubtful_writes[object()] = error
                    wait_s = self._pause_for_restart(error)
                yield wait_s
            begins, told_id = not self.name, "" if self.name else self.id
            self._note_reply(reply, writes)
            if (told_id and told_id != self.id) or (begins and self.phase is Phase.ABORTED):
                yield from self._abort_quietly(None)
                raise TransactionAborted(
                    "the transaction was aborted while it began", told_id or self.id
                )
            return reply
        finally:
            if is_exclusive:
                self._sending.release()

    def _pause_for_restart(self, error: BaseException) -> float:
        """Give the pause before a beginning is sent to the next sidecar. Raises any other error."""
        if isinstance(error, SidecarUnavailable) and self.id:
            error.id = self.id
        if self.name or self.waits_until is None:
            raise error
        wait_s = _flows.restart_pause_s(self.settings, error, self.waits_until, self._has_waited)
        self._has_waited = True
        return wait_s

    def _add_buffer(self, request: Request) -> int:
        """Put the buffer before the steps of a request. Returns the number of writes."""
        writes = self._buffer[:]
        if not writes:
            return 0
        is_first = not request.steps
        step, now_s = request.steps.add() if is_first else v1.Step(), time.monotonic()
        changes = step.put.changes
        for key, value, lifetime, at_s in {write[0]: write for write in writes}.values():
            change = changes.add(key=key, value=value, **lifetime)
            if "ttl_ms" in lifetime:
                # A lifetime counts from the call.
                change.ttl_ms = max(lifetime["ttl_ms"] - int((now_s - at_s) * 1000), 1)
        if not is_first:
            request.steps.insert(0, step)
        return len(writes)

    def _failure_in(self, reply: Reply) -> AftError:
        if not reply.replayed or reply.error.code == "ID_REUSED":
            return error_of(
                reply, reply.id or self.id or (self.once.id if self.once else None), self.name or None
            )
        self.id, self.replay = reply.id or self.id, None if reply.HasField("error") else reply
        return _flows.already_committed(self.settings, reply, self.id)

    def _wait_for_sender(self) -> Flow[None]:
        until = time.monotonic() + self.settings.outcome_s
        while not self._sending.acquire(False):
            if time.monotonic() > until:
                raise SidecarAway("another request of the transaction got no answer", self.id or None)
            yield BUSY_PAUSE_S

    def _addressed(self, request: Request) -> Request:
        """Let a request name the attempt, or begin it."""
        if self.name:
            request.attempt = self.name
        else:
            request.begin.SetInParent()
            request.after.extend(_flows.session_for(self.settings, self.after))
            if self.once is not None:
                request.once.CopyFrom(self.once)
        if self._isolation:
            request.isolation = self._isolation.number
        if self.branch:
            request.branch = self.branch
        if self.traceparent:
            request.traceparent = self.traceparent
        return request

    def _note_reply(self, reply: Reply, sent_writes: int) -> None:
        if sent_writes:
            del self._buffer[:sent_writes]
            self._buffered_bytes = 0
        if not self.name:
            # Without the name of its node, the attempt id is the same on all ways.
            self.id, self.node, self.name = reply.id, reply.node, reply.attempt.partition("@")[0]
        self._note_request()

    def _note_request(self) -> None:
        limits = self._sidecar.limits
        idle_s = 0.0 if limits is None else limits.idle_ms / 1000
        self._send_at_s = time.monotonic() + min(idle_s / 16 or SILENCE_MAX_S, SILENCE_MAX_S)

    def _abort_quietly(self, error: BaseException | None) -> Flow[None]:
        # Only the process that began the attempt may end it.
        if self.is_of_this_process:
            if self.phase is Phase.RUNNING:
                self.phase = Phase.ABORTED
            yield from _flows.abort_quietly(self.name, self.id, error)

    def _check_running(self) -> None:
        if self.phase is not Phase.RUNNING:
            raise InvalidRequest(f"the transaction {self.phase.value}; it is over here", self.id)
        if self._pid != os.getpid():
            raise InvalidRequest(
                "the transaction belongs to the process that began it, and this process was forked from "
                "that one: begin a transaction here, or hand on a token at the end of a step",
                self.id,
            )
