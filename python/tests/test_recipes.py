"""The recipes of docs/recipes.md keep their promises."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from types import SimpleNamespace
from typing import Any

import cron_job
import fastapi
import fastapi_app
import flask_app
import httpx
import pytest
import queue_consumer
import saga

import aft
import aft.aio
from aft.testing import FakeAft, Fault, Killed
from tests.world import World

Post = Callable[[World, str, str], tuple[int, Any]]


async def post(app: fastapi.FastAPI, path: str, key: str = "") -> tuple[int, Any]:
    transport = httpx.ASGITransport(app, raise_app_exceptions=False)
    async with httpx.AsyncClient(transport=transport, base_url="http://shop") as browser:
        response = await browser.post(path, headers={"Idempotency-Key": key})
    return response.status_code, response.json()


def post_to_fastapi(world: World, item: str, key: str) -> tuple[int, Any]:
    return world.awaited(lambda client: post(fastapi_app.create_app(client), f"/orders/{item}", key))


def post_to_flask(world: World, item: str, key: str) -> tuple[int, Any]:
    browser = flask_app.create_app(world.client).test_client()
    response = browser.post(f"/orders/{item}", headers={"Idempotency-Key": key})
    return response.status_code, response.json


both_frameworks = pytest.mark.parametrize("order", [post_to_fastapi, post_to_flask])


@both_frameworks
def test_a_repeated_request_takes_effect_once(order: Post, world: World) -> None:
    world.client.put("stock/lamp", b"2")
    assert [order(world, "lamp", key) for key in "aaba"] == [(201, {"left": n}) for n in (1, 1, 0, 1)]
    assert order(world, "lamp", "c")[0] == 409
    assert order(world, "desk", "a")[0] == 422
    assert list(world.client.scan("order/")) == ["order/a", "order/b"]


@both_frameworks
@pytest.mark.parametrize("fault", [Fault.ABORT, Fault.LOSE_ANSWER])
def test_no_success_is_sent_without_a_commit(order: Post, fault: Fault) -> None:
    fake = FakeAft({"stock/lamp": b"2"})
    fake.fail_next("commit", fault, times=1000)
    assert order(World(fake), "lamp", "a")[0] == 503
    if fault is Fault.LOSE_ANSWER:
        assert order(World(fake), "lamp", "a") == (201, {"left": 1})


def test_a_dependency_with_yield_answers_before_the_commit() -> None:
    """The mistake that the page warns of."""
    fake, app = FakeAft(), fastapi.FastAPI()

    async def transaction() -> AsyncIterator[aft.aio.AsyncTransaction]:
        async with fake.async_client().transaction() as txn:
            yield txn

    dependency = fastapi.Depends(transaction)

    @app.post("/")
    async def order(txn: Any = dependency) -> None:
        await txn.put("order", b"lamp")

    fake.abort_next_commit()
    assert asyncio.run(post(app, "/"))[0] == 200
    assert fake.values == {}


def deliver(*messages: tuple[str, int | None, str | None], left_ms: int = 60_000) -> list[str]:
    records = [
        {
            "messageId": name,
            "body": json.dumps({"account": "ada", "amount": amount}),
            "attributes": {"MessageGroupId": group} if group else {},
        }
        for name, amount, group in messages
    ]
    context = SimpleNamespace(get_remaining_time_in_millis=lambda: left_ms)
    failures = queue_consumer.handler({"Records": records}, context)["batchItemFailures"]
    return [failure["itemIdentifier"] for failure in failures]


def test_only_failed_messages_come_again(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_consumer, "client", lambda: world.client)
    assert deliver(("a", 1, None), ("bad", None, None), ("b", 10, None), ("a", 1, None)) == ["bad"]
    assert deliver(("bad", None, "x"), ("c", 100, "x"), ("d", 1000, "y")) == ["bad", "c"]
    assert deliver(("c", 100, "x"), left_ms=100) == ["c"]
    assert world.client.get("balance/ada") == b"1011"


def test_a_message_with_an_unknown_outcome_counts_once(monkeypatch: pytest.MonkeyPatch) -> None:
    fake = FakeAft()
    monkeypatch.setattr(queue_consumer, "client", fake.client)
    fake.lose_next_commit_answer(times=2)
    assert deliver(("a", 1, None)) == ["a"]
    fake.advance(4 * 86_400)
    assert (deliver(("a", 1, None)), fake.values["balance/ada"]) == ([], b"1")


def test_each_day_is_charged_once(world: World) -> None:
    assert cron_job.catch_up(world.client, date(2030, 1, 1)) == [date(2030, 1, 1)]
    with ThreadPoolExecutor() as machines:
        runs = machines.map(cron_job.catch_up, [world.client] * 3, [date(2030, 1, 8)] * 3)
    assert sorted(day.day for days in runs for day in days) == [2, 3, 4, 5, 6, 7, 8]
    assert world.client.get("rent/due") == b"80"


def test_a_killed_job_leaves_no_half_day() -> None:
    fake = FakeAft({cron_job.LAST_DAY: b"2030-01-01"})
    fake.kill_after_puts(3)
    with pytest.raises(Killed):
        cron_job.catch_up(fake.client(), date(2030, 1, 4))
    assert len(cron_job.catch_up(fake.client(), date(2030, 1, 4))) == 2
    assert fake.values["rent/due"] == b"30"


def free(client: aft.Client) -> list[bytes | None]:
    return [client.get(f"free/{part}") for part in saga.PARTS]


def test_a_dag_needs_no_compensation(world: World) -> None:
    world.client.put_many({"free/flight": b"2", "free/hotel": b"1"})
    for _ in range(2):
        saga.book(world.client, "rome")
    with pytest.raises(saga.SoldOut):
        saga.book(world.client, "oslo")
    assert free(world.client) == [b"1", b"0"]


@pytest.mark.parametrize(("state", "left"), [("paid", b"1"), ("cancelled", b"2")])
def test_a_saga_resumes_after_a_crash_at_each_write(state: str, left: bytes) -> None:
    def charge(trip: str) -> None:
        if state == "cancelled":
            raise saga.Declined

    for puts in range(4 if state == "paid" else 6):
        fake = FakeAft({"free/flight": b"2", "free/hotel": b"2"})
        fake.kill_after_puts(puts)
        with pytest.raises(Killed):
            saga.book_and_pay(fake.client(), "rome", charge)
        assert [saga.book_and_pay(fake.client(), "rome", charge) for _ in range(2)] == [state] * 2
        assert free(fake.client()) == [left, left]
