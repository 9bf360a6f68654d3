"""What a client knows of its sidecar: the limits, and the ids that the sidecar has handed out."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass

from aft._process import pid
from aft._protocol.flow import Flow, Reply, Request
from aft._protocol.replies import error_of, refusal
from aft._wire import v1_pb2 as v1
from aft.codecs import Value
from aft.errors import (
    SidecarAway,
    Unsupported,
)
from aft.ids import new_id
from aft.policy import Isolation, Level

CHECKED_BYTES_MIN = 1 << 20
"""Smaller writes are sent without a look at the limits: the sidecar takes them, or answers why not."""

ASKED_BYTES_MIN = 8 << 20
"""Before writes of this size, a client that does not know the limits asks for them."""

BUFFER_BYTES_MAX = 1 << 20
"""The most bytes of keys and values that wait for a request."""

BUFFER_KEYS_MAX = 1000
"""The most writes that wait for a request."""

WRITE_BYTES = 256
"""What a write may count against the sidecar's limits beyond its key and its value."""

SILENCE_MAX_S = 0.25
"""A get or a put makes a request if the sidecar has heard nothing of the attempt for so long."""

FEATURE_OF_0_10_0 = "default_isolation"
"""Each sidecar that this client can use has this word in its ``features``."""

NEXT_ID_S = 20.0
"""How long the client keeps an id that the sidecar has handed out. The sidecar keeps it for 30 s."""


@dataclass(frozen=True)
class SidecarInfo:
    """What a sidecar and its store can do."""

    version: str
    """The sidecar's version, such as ``"0.9.0"``."""

    isolation: Isolation
    """The strongest isolation that both the store and this client support."""

    scans: bool
    """Whether the sidecar can list keys."""

    value_bytes_max: int
    """The largest value, in bytes."""

    message_bytes_max: int
    """The largest request, in bytes."""

    keys_max: int
    """The most keys in one request."""


class Bounds:
    """The limits that a sidecar has told, as plain attributes: each request looks at some."""

    def __init__(self, limits: v1.LimitsResponse) -> None:
        self.isolation = limits.isolation
        self.reads_newest = limits.reads_newest
        self.silence_s = min(limits.idle_ms / 16_000 or SILENCE_MAX_S, SILENCE_MAX_S)
        self.keys_max = limits.keys_max
        self.value_bytes_max = limits.value_bytes_max
        self.message_bytes_max = limits.message_bytes_max
        self.transaction_keys_max = limits.transaction_keys_max
        self.transaction_bytes_max = limits.transaction_bytes_max
        #: The most writes that wait in a client, and their most bytes. They fill half of a request.
        self.buffer_keys_max = min(BUFFER_KEYS_MAX, limits.keys_max // 2)
        self.buffer_bytes_max = min(BUFFER_BYTES_MAX, limits.message_bytes_max // 2)
        keys = min(self.buffer_keys_max, self.transaction_keys_max - 1)
        #: The writes of a transaction reach no limit while they count this many bytes or fewer.
        self.harmless_bytes = min(
            keys * WRITE_BYTES, self.buffer_bytes_max, self.value_bytes_max, self.transaction_bytes_max
        )


class Sidecar:
    """What a client knows of its sidecar. Each transport is one."""

    is_local = False
    """Whether all requests reach one node, until that node restarts."""

    limits: Bounds | None = None
    """The limits, once the sidecar has answered the greeting. Only then the client buffers writes."""

    has_answered = False
    """Whether a sidecar has answered at this address. If so, the client waits for it when it is gone."""

    def __init__(self) -> None:
        #: Ids that the sidecar has handed out, each with its process and its time. No lock is needed.
        self._next_ids: list[tuple[str, int, float]] = []

    @property
    def address(self) -> str:
        """Names the sidecar: clients with equal addresses can share a transaction."""
        raise NotImplementedError

    @property
    def lacks_levels(self) -> bool:
        """Whether the store is known to have no level above read-atomic, which is then its default."""
        return self.limits is not None and self.limits.isolation == v1.ISOLATION_READ_ATOMIC

    def note_greeting(self, reply: Reply) -> None:
        """Take the answer to the first request. Raises ``Unsupported`` if the sidecar is too old."""
        # An older sidecar would run a transaction that names no level at read-atomic, and lose updates.
        if FEATURE_OF_0_10_0 not in reply.limits.features:
            raise too_old(reply.limits.version)
        self.limits = Bounds(reply.limits)
        self.has_answered = True
        self.keep_id(reply.next_id)

    def keep_id(self, id: str) -> None:  # noqa: A002
        """Keep the ``next_id`` of a reply."""
        if id:
            self._next_ids.append((id, pid(), time.time()))

    def take_id(self) -> str:
        """Give a new transaction id. One that the sidecar has handed out saves a look at the store."""
        try:
            id, owner, at_s = self._next_ids.pop()  # noqa: A001
        except IndexError:
            return new_id()
        # Each copy of a process has the list. The wall clock also runs while a snapshot waits.
        if owner == pid() and time.time() - at_s < NEXT_ID_S:
            return id
        self._next_ids.clear()
        return new_id()


def is_guarded(named: Level | None, sidecar: Sidecar) -> bool:
    """Whether a transaction with this named level, or with none, counts as above read-atomic."""
    return not sidecar.lacks_levels if named is None else named > Level.READ_ATOMIC


def too_old(version: str = "") -> Unsupported:
    """Make the error for a sidecar that this client cannot use."""
    what = f"has version {version}, but" if version else "is too old, because"
    return Unsupported(f"the sidecar {what} this client needs 0.10.0 or newer: upgrade the sidecar")


def info_of(limits: v1.LimitsResponse) -> SidecarInfo:
    """Give the limits as users see them."""
    # A newer sidecar may know a stronger level.
    level = Level(min(limits.isolation, max(Level)))
    sizes = (limits.value_bytes_max, limits.message_bytes_max, limits.keys_max)
    return SidecarInfo(limits.version, level.isolation, limits.scans, *sizes)


def too_large(size: int, limits: Bounds) -> Reply:
    """Refuse a request above ``message_bytes_max``. The sidecar might close the connection instead."""
    why = f"the request has {size} bytes or more, at most {limits.message_bytes_max} are allowed"
    return refusal(
        "TOO_LARGE", "message_too_large", f"{why} (message-bytes-max): send fewer keys at once"
    )


def check_sizes(sidecar: Sidecar, values: Mapping[str, Value], size: int, within_s: float) -> Flow[None]:
    """Refuse large writes above the sidecar's limits before a request copies them."""
    if sidecar.limits is None and size >= ASKED_BYTES_MIN:
        try:
            yield Request(wants_limits=True), within_s
        except SidecarAway:
            return
    if (limits := sidecar.limits) is None:
        return
    for key, value in values.items():
        if (value_bytes := memoryview(value).nbytes) > limits.value_bytes_max:
            why = f"the value has {value_bytes} bytes, at most {limits.value_bytes_max} are allowed"
            raise error_of(
                refusal("TOO_LARGE", "value_too_large", f"{why} (value-bytes-max)", key), None
            )
    if size > limits.message_bytes_max:
        raise error_of(too_large(size, limits), None)
