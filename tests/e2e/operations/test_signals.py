"""Signals: what ends a daemon, how soon, and what does not."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from daemon import Daemon, Served, until
from ports import free_offset
from wire import Raw

#: How long a sidecar waits for running transactions.
DRAIN = 5.0


@pytest.fixture(params=["manager", "lb", "anna-server"])
def other(request: pytest.FixtureRequest, place: Path) -> Iterator[Served]:
    """A daemon that is no sidecar."""
    offset = "free" if request.param == "anna-server" else free_offset()
    members = ("--peer", "127.0.0.1") if request.param == "lb" else ()
    daemon = Served(place / "otherlog", (request.param, "--port-offset", offset, *members))
    yield daemon.wait_until_ready()
    daemon.kill()


def test_a_hangup_ends_no_daemon(other: Served) -> None:
    for number in (1, 2):
        other.process.send_signal(signal.SIGHUP)
        until(lambda number=number: other.logged().count("SIGHUP is ignored, because") == number)  # type: ignore[misc]
    other.admin("/status")
    assert other.terminate() == 0


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGINT])
def test_a_daemon_without_transactions_ends_at_once(other: Served, how: signal.Signals) -> None:
    other.process.send_signal(how)
    assert other.process.wait(DRAIN - 1) == 0


def test_a_drain_says_what_it_waits_for(daemon: Daemon, raw: Raw) -> None:
    tids = [raw.start().id for _ in range(3)]
    daemon.process.terminate()
    until(lambda: "SIGTERM: waiting at most 5 s" in daemon.logged())
    daemon.wait_for_log("transactions=3")
    for tid in tids:
        raw.end(tid)
    assert daemon.process.wait(DRAIN) == 0


@pytest.mark.parametrize("second", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.timed
def test_a_second_signal_ends_the_drain(daemon: Daemon, raw: Raw, second: signal.Signals) -> None:
    raw.start()
    daemon.process.terminate()
    until(lambda: "a second signal ends the sidecar at once" in daemon.logged())
    begun = time.monotonic()
    daemon.process.send_signal(second)
    assert daemon.process.wait(DRAIN) == 0
    assert time.monotonic() - begun < DRAIN / 2
    daemon.wait_for_log(f"{second.name} again: ending at once")
