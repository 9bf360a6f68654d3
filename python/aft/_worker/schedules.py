"""The times of a cron expression, and the transaction that emits a message for each.

One key notes the last time that has had its message. The key and the messages commit together at
update-atomic. So each time has one message, however many workers try.
"""

from __future__ import annotations

import functools
import itertools
import json
import threading
import time
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta, timezone, tzinfo
from typing import TYPE_CHECKING
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from aft import _telemetry
from aft._flows.base import retries
from aft._flows.requests.waiting import is_passing
from aft._protocol.arguments import checked_name
from aft._protocol.flow import Request
from aft._wire import v1_pb2 as v1
from aft._worker.expressions import plain_fields
from aft.errors import AftError, InvalidRequest, quoted
from aft.ids import escaped

if TYPE_CHECKING:
    from aft.client import Client
    from aft.transaction import Transaction

HOUR_S = 3600

LATE_TIMES_MAX = 100
"""A running worker that is behind by more times than this treats them as missed."""

AHEAD_MAX_S = 60.0
"""Two clocks that differ by more than this number of seconds are not both right."""

LOOK_S = 1.0
"""The longest pause between two looks at the clock, in seconds. The clock may be set meanwhile."""

FAKE_LOOK_S = 0.005
"""The same with the fake, whose clock jumps."""


class Schedule:
    """A cron expression in a time zone. Times are seconds since the Unix epoch."""

    added_s = 0.0
    """When the program has added the schedule, by the client's clock."""

    def __init__(self, group: str, name: str, expression: str, zone: str) -> None:
        # Only programs with a schedule pay for this import.
        from cronsim import CronSim, CronSimError

        self.topic = f"cron.{group}.{name}"
        self._key = f"_aft.cron/{escaped(group)}/{escaped(name)}"
        fields = plain_fields(checked_name(expression, "expression"))
        self._zone = _zone_named(zone)
        self._rule = " ".join([*expression.split(), zone])
        try:
            matches = CronSim(" ".join(fields), datetime.now())
            next(matches)
        except (CronSimError, StopIteration) as error:
            why = str(error) or "No date matches"
            raise InvalidRequest(f"the cron expression {quoted(expression)} is wrong: {why}") from None
        self._names_hours = len(matches.hours) < 24
        if not self._names_hours:
            # cronsim keeps the intervals of five fields only for a star.
            fields[-4] = "*"
        self._matches = functools.partial(CronSim, " ".join(fields))

    def clock_request(self) -> Request:
        """Ask for the sidecar's time, which is the timestamp of a write that has not committed."""
        write = v1.Step(put=v1.Put(changes=[v1.Change(key=self._key, value=b"0")]))
        read = v1.Step(get=v1.Get(keys=[self._key]))
        return Request(begin=v1.Begin(), steps=[write, read], abort=v1.Mark(), keep_open=True)

    def times_after(self, after_s: float) -> Iterator[float]:
        """Give the later times, in order."""
        local = datetime.fromtimestamp(after_s, self._zone)
        # An expression that names hours follows the wall clock: it neither skips nor repeats a time
        # when the clocks change. One for all hours keeps its intervals.
        for match in self._matches(local.replace(tzinfo=None) if self._names_hours else local):
            time_s = self._first_moment_of(match) if self._names_hours else match.timestamp()
            if not self._names_hours and (self._offset_s(time_s) - self._offset_s(after_s)) % HOUR_S:
                # cronsim jumps to the next minute that fits, and so over a change by half an hour.
                start = datetime.fromtimestamp(time_s - HOUR_S - 1, self._zone)
                if after_s < (skipped_s := next(self._matches(start)).timestamp()):
                    yield (after_s := skipped_s)
            if time_s > after_s:
                yield (after_s := time_s)

    def _offset_s(self, time_s: float) -> float:
        return (datetime.fromtimestamp(time_s, self._zone).utcoffset() or timedelta()).total_seconds()

    def _first_moment_of(self, wall: datetime) -> float:
        """Give the first moment at which the zone's clocks show a time, or have jumped over it."""
        while True:
            time_s = wall.replace(tzinfo=self._zone, fold=0).timestamp()
            if datetime.fromtimestamp(time_s, self._zone).replace(tzinfo=None) == wall:
                return time_s
            wall = wall.replace(second=0) + timedelta(minutes=1)

    def _times_in(self, after_s: float, up_to_s: float) -> Iterator[float]:
        return itertools.takewhile(lambda time_s: time_s <= up_to_s, self.times_after(after_s))

    def _last_time_in(self, after_s: float, up_to_s: float) -> list[float]:
        """Look ever further back, so that a long outage costs no step for each of its times."""
        span_s = 60.0
        while True:
            start_s = max(up_to_s - span_s, after_s)
            if (times := list(self._times_in(start_s, up_to_s))) or start_s == after_s:
                return times[-1:]
            span_s *= 4

    def _due(self, last_s: float, running_s: float, now_s: float) -> list[float]:
        """List the last time before the worker ran, and each one since."""
        since = list(itertools.islice(self._times_in(max(last_s, running_s), now_s), LATE_TIMES_MAX + 1))
        if len(since) > LATE_TIMES_MAX:
            return self._last_time_in(last_s, now_s)
        return self._last_time_in(last_s, running_s) + since

    def emit_due(
        self, new_s: float, running_s: float, clock: Callable[[], float], txn: Transaction[bytes]
    ) -> float:
        """Emit what is due, and give the time. A new or changed expression counts from ``new_s``."""
        rule, last_s, fired_s = self._noted(txn)
        # In this order, so that a right record is never ahead, however long this process has stalled.
        now_s = clock()
        running_s = min(running_s, now_s)
        # Such a time comes from a wrong clock, and would silence the schedule until then.
        if last_s > now_s + AHEAD_MAX_S:
            warning = "the schedule of %s has noted a time %.0f s ahead, and begins anew"
            _telemetry.logger().warning(warning, quoted(self.topic), last_s - now_s)
            rule, last_s, fired_s = "", now_s - LOOK_S, 0.0
        if rule != self._rule:
            last_s = max(last_s, min(new_s, now_s))
        times = self._due(last_s, running_s, now_s)
        for time_s in times:
            txn.emit(self.topic, datetime.fromtimestamp(time_s, self._zone).isoformat().encode())
        if times or rule != self._rule:
            record = {"rule": self._rule, "last": max([last_s, *times]), "fired": max([fired_s, *times])}
            txn.put(self._key, json.dumps(record).encode())
        return now_s

    def _noted(self, txn: Transaction[bytes]) -> tuple[str, float, float]:
        """Give the rule, the time up to which it is served, and the last time with a message."""
        if (value := txn.get(self._key)) is None:
            return "", 0.0, 0.0
        try:
            noted = json.loads(value)
            return noted["rule"], float(noted["last"]), float(noted.get("fired", 0))
        except (ValueError, TypeError, KeyError):
            why = f"the key {quoted(self._key)} holds no record of a schedule: delete it"
            raise InvalidRequest(why) from None


def _zone_named(zone: str) -> tzinfo:
    # This one works on a machine without a database of zones.
    if checked_name(zone, "zone") == "UTC":
        return timezone.utc
    try:
        return ZoneInfo(zone)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        error = InvalidRequest(f"the time zone {quoted(zone)} is not known")
        error.hint = (
            "give a name such as Europe/Berlin; a machine without zones needs `pip install tzdata`"
        )
        raise error from None


class Scheduler:
    """Emits the messages of a worker's schedules. The sidecar's clock says which times have come."""

    def __init__(self, client: Client[bytes], schedules: list[Schedule]) -> None:
        self._client = client
        self._transport = client._driver.transport
        self._own_clock = client._settings.wall_clock
        #: How far the sidecar's clock was ahead of the worker's at the last look.
        self._offset_s = 0.0
        #: The worker's clock minus the monotonic one. It changes when the clock is set.
        self._epoch_s = self._own_clock() - time.monotonic()
        self._running_s = self._own_clock() if self._transport.is_in_memory else None
        #: When each schedule needs its next transaction. The first one finds the missed times.
        self._next_s = dict.fromkeys(schedules, 0.0)

    def _clock(self) -> float:
        """Estimate the sidecar's time."""
        return self._own_clock() + self._offset_s

    def _sidecar_time(self, schedule: Schedule) -> float:
        if self._transport.is_in_memory:
            return self._own_clock()
        reply = self._client._driver.drive(
            retries.ask_patiently(self._client._settings, schedule.clock_request())
        )
        now_s = reply.results[1].entries[0].timestamp_ns / 1e9
        offset_s = now_s - self._own_clock()
        if abs(offset_s) > AHEAD_MAX_S >= abs(self._offset_s):
            warning = "this clock differs by %.0f s from the sidecar's, which the schedules follow"
            _telemetry.logger().warning(warning, abs(offset_s))
        self._offset_s = offset_s
        return now_s

    def emit_due(self) -> None:
        """Emit the messages of the times that have come."""
        epoch_s = self._own_clock() - time.monotonic()
        # After the clock was set, neither the offset nor the next times hold.
        if abs(epoch_s - self._epoch_s) > LOOK_S:
            self._epoch_s = epoch_s
            self._next_s = dict.fromkeys(self._next_s, 0.0)
        for schedule, next_s in self._next_s.items():
            clock = functools.partial(self._sidecar_time, schedule)
            if self._running_s is None:
                self._running_s = clock()
            if next_s <= self._clock():
                new_s = self._new_s(schedule, self._running_s)
                emit = functools.partial(schedule.emit_due, new_s, self._running_s, clock)
                done = self._client.run(emit, isolation="update-atomic", nested="separate")
                now_s = done.value or self._clock()
                self._running_s = min(self._running_s, now_s)
                self._next_s[schedule] = next(schedule.times_after(now_s), float("inf"))

    def _new_s(self, schedule: Schedule, running_s: float) -> float:
        # A test may advance the fake before the worker's first run.
        began_s = self._transport.clock_began_s
        return running_s if began_s is None else min(max(schedule.added_s, began_s), running_s)

    def run(self, stopped: threading.Event) -> None:
        """Emit each message at its time, also through outages."""
        look_s = FAKE_LOOK_S if self._transport.is_in_memory else LOOK_S
        while self._next_s and not stopped.is_set():
            try:
                self.emit_due()
                pause_s = min(min(self._next_s.values()) - self._clock(), look_s)
            except AftError as error:
                if not is_passing(error):
                    raise
                _telemetry.logger().warning("a schedule waits for the store: %s", error.message)
                pause_s = look_s
            stopped.wait(pause_s)
