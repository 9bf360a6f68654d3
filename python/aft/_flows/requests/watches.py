"""Follows some keys, or the keys with a prefix."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterable
from typing import Any, NamedTuple

from aft._flows.base.settings import Settings
from aft._flows.requests.waiting import Closed, Line, Wait, await_sidecar
from aft._process import pid
from aft._protocol.arguments import checked_prefix, distinct_keys
from aft._protocol.flow import Flow
from aft._protocol.replies import values_of
from aft._transport.background import Waits
from aft._transport.driver import Transport
from aft._wire import v1_pb2 as v1
from aft.errors import AftError, InvalidRequest

WHAT = "a watch"

LOCAL_WAIT_S = 60.0
"""How long one request waits, in seconds. An idle watch costs one request in this time."""

NETWORK_WAIT_S = 20.0
"""The same on the network, where a connection can go silent, and proxies end long requests."""


class _State(NamedTuple):
    """A state to show. A `StepResult` cannot hold the stand-in for an entry with a large value."""

    entries: list[v1.Entry]


class Watcher:
    """The position of a watch, and the versions that its user has seen."""

    def __init__(self, keys: Iterable[str] | None, prefix: str | None) -> None:
        if (keys is None) == (prefix is None):
            raise InvalidRequest("a watch takes either keys or a prefix")
        if prefix is not None:
            self._watch = v1.Watch(prefix=checked_prefix(prefix))
        else:
            self._watch = v1.Watch(keys=distinct_keys(() if keys is None else keys))
            if not self._watch.keys:
                raise InvalidRequest("a watch needs at least one key")
        self._pid = pid()
        #: The version of each key that has a value for the user.
        self._held: dict[str, int] = {}
        #: The entries of a state that is not complete yet.
        self._staged: dict[str, v1.Entry] = {}
        self._is_first = True

    def prepare(self, settings: Settings, transport: Transport, waits: Waits) -> Flow[None]:
        """Raise if there is no sidecar that the watch could wait for."""
        with contextlib.suppress(Closed):
            yield from await_sidecar(settings, transport, waits, Wait(settings, math.inf), WHAT)

    def next_state(self, line: Line) -> Flow[dict[str, Any] | None]:
        """Wait for what the user sees next. ``None`` if the client was closed."""
        settings, watch = line.settings, self._watch
        wait = Wait(settings, math.inf, LOCAL_WAIT_S if line.transport.is_local else NETWORK_WAIT_S)
        while True:
            try:
                result = yield from line.ask(v1.Step(watch=watch), wait)
            except Closed:
                return None
            watch.cursor, self._pid = result.cursor or watch.cursor, pid()
            if result.resets:
                self._staged = {key: v1.Entry(key=key) for key in self._held}
            self._staged.update((entry.key, entry) for entry in result.entries)
            if result.is_complete and (state := self._complete()) is not None:
                return values_of(_State(state), settings.codec)
            yield from line.idle(wait)

    def _complete(self) -> list[v1.Entry] | None:
        """Apply the staged entries. Gives those that the user sees; ``None`` if they have no news."""
        staged, self._staged = self._staged, {}
        news = [entry for entry in staged.values() if _version_of(entry) != self._held.get(entry.key)]
        for entry in news:
            if entry.HasField("value"):
                self._held[entry.key] = entry.timestamp_ns
            else:
                del self._held[entry.key]
        if not (news or self._is_first):
            return None
        self._is_first = False
        return [staged[key] for key in self._watch.keys] if self._watch.keys else news

    def stop(self, line: Line) -> Flow[None]:
        """Free the watch's place in the sidecar. Without this, the sidecar frees it a little later."""
        if self._watch.cursor and self._pid == pid():
            step = v1.Step(watch=v1.Watch(cursor=self._watch.cursor, stops=True))
            with contextlib.suppress(AftError):
                yield from line.say_last(step)


def _version_of(entry: v1.Entry) -> int | None:
    return entry.timestamp_ns if entry.HasField("value") else None
