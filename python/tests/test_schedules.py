"""`worker.cron`: one message for each time."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import time
from datetime import datetime

import pytest

import aft
from aft.testing import FakeAft
from tests.responder import until
from tests.test_worker import running
from tests.world import ON_ONE_WAY, World

HOUR_S = 3600


def fake_at(moment: str) -> FakeAft:
    fake = FakeAft()
    fake._began_s = datetime.fromisoformat(moment).timestamp()
    return fake


def worker_of(client: aft.Client, expression: str, times: list[str], zone: str = "UTC") -> aft.Worker:
    worker = aft.Worker(client, "shop")
    worker.cron(expression, zone=zone, name="report")(lambda one: times.append(one.payload.decode()))
    return worker


@pytest.mark.parametrize(
    ("expression", "day", "expected"),
    [
        ("30 2 * * *", "03-28", ["03:00:00+02:00"]),
        ("0 30 2 * * *", "03-28", ["03:00:00+02:00"]),
        ("0,30 2,3 * * *", "03-28", ["03:00:00+02:00", "03:30:00+02:00"]),
        ("30 2 * * *", "10-31", ["02:30:00+02:00"]),
        ("*/30 2 * * *", "10-31", ["02:00:00+02:00", "02:30:00+02:00"]),
        ("45 * * * *", "03-28", ["01:45:00+01:00", "03:45:00+02:00", "04:45:00+02:00"]),
        ("45 * * * *", "10-31", ["02:45:00+02:00", "02:45:00+01:00", "03:45:00+01:00"]),
    ],
)
def test_daylight_saving_neither_skips_nor_repeats_a_time(expression, day, expected) -> None:
    fake, times = fake_at(f"2027-{day}T00:00:00+00:00"), []
    fake.advance(-1)
    for _ in range(13):
        # A new worker in each quarter of an hour knows only what the store knows.
        worker_of(fake.client(), expression, times, "Europe/Berlin").drain()
        fake.advance(HOUR_S / 4)
    assert times == [f"2027-{day}T{time}" for time in expected]


def test_missed_times_give_one_run_and_a_running_worker_gives_each() -> None:
    fake, times = fake_at("2027-01-01T12:00:00+00:00"), []
    worker = worker_of(fake.client(), "0 3 * * *", times)
    worker.drain()
    fake.advance(400 * 24 * HOUR_S)
    with running(worker):
        until(lambda: times)
        fake.advance(2 * 24 * HOUR_S)
        until(lambda: len(times) >= 3)
    assert times == [f"2028-02-0{day}T03:00:00+00:00" for day in (5, 6, 7)]


def test_a_changed_expression_counts_from_its_first_worker() -> None:
    fake, times = fake_at("2027-01-01T00:00:00+00:00"), []
    worker_of(fake.client(), "0 5 * * *", times).drain()
    fake.advance(2 * HOUR_S)
    changed = worker_of(fake.client(), "0 1,4 * * *", times)
    for _ in range(6):
        changed.drain()
        fake.advance(HOUR_S)
    assert times == ["2027-01-01T04:00:00+00:00"]


@ON_ONE_WAY
def test_several_workers_run_each_time_once(world: World) -> None:
    times: list[str] = []
    with contextlib.ExitStack() as stack:
        for _ in range(3):
            client = world.client_with(codec=aft.JSON)
            stack.enter_context(running(worker_of(client, "* * * * * *", times)))
        until(lambda: (world._fake and world._fake.advance(0.1)) or len(times) >= 2)
    assert sorted(times) == sorted(set(times))


@pytest.mark.parametrize(
    ("expression", "zone", "cause"),
    [
        ("61 * * * *", "UTC", "minute"),
        ("* * *", "UTC", "fields"),
        ("0 0 30 2 *", "UTC", "day-of-month"),
        ("0 0 */20 * 1L", "UTC", "No date"),
        ("0 3 * * *", "Europe/Bonn", "Bonn"),
        ("0 3 * * *", "../x", "time zone"),
    ],
)
def test_a_wrong_schedule_is_refused_with_its_cause(expression: str, zone: str, cause: str) -> None:
    with pytest.raises(aft.InvalidRequest, match=cause):
        worker_of(FakeAft().client(), expression, [], zone)


@pytest.mark.parametrize("hours", [-8, 8])
@pytest.mark.parametrize("world", ["call"], indirect=True)
def test_a_schedule_follows_the_clock_of_the_sidecar(world: World, hours: int, caplog) -> None:
    client, began_s = world.client_with(), time.time()
    client._settings = dataclasses.replace(
        client._settings, wall_clock=lambda: time.time() + hours * HOUR_S
    )
    worker_of(client, "* * * * * *", []).drain()
    assert began_s <= json.loads(client.get("_aft.cron/shop/report"))["last"] <= time.time()
    assert "clock differs" in caplog.text


def test_a_noted_time_in_the_future_silences_no_schedule(caplog) -> None:
    fake, times = fake_at("2027-01-01T00:30:00+00:00"), []
    fake.client().put("_aft.cron/shop/report", b'{"rule": "@hourly UTC", "last": 4e9}')
    for _ in range(2):
        worker_of(fake.client(), "@hourly", times).drain()
        fake.advance(HOUR_S)
    assert (times, "begins anew" in caplog.text) == (["2027-01-01T01:00:00+00:00"], True)
