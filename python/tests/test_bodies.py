"""Generators and coroutines are refused where a plain function is needed, before an id is used."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import Future
from typing import Any

import pytest

import aft
import aft.aio
from aft.testing import FakeAft


def plain(txn: Any) -> str:
    txn.put("a", b"1")
    return "done"


async def coroutine(txn: Any) -> None:
    await txn.put("a", b"1")


def generator(txn: Any) -> Iterator[None]:
    yield txn.put("a", b"1")


async def async_generator(txn: Any) -> AsyncIterator[None]:
    yield await txn.put("a", b"1")


class Callables:
    """Methods, and objects whose class has ``__call__``."""

    async def coroutine(self, txn: Any) -> None:
        await coroutine(txn)

    def generator(self, txn: Any) -> Iterator[None]:
        return (yield from generator(txn))

    class Coroutine:
        async def __call__(self, txn: Any) -> None:
            await coroutine(txn)

    class Generator:
        def __call__(self, txn: Any) -> Iterator[None]:
            yield from generator(txn)


COROUTINES: list[Callable[..., Any]] = [
    coroutine,
    functools.partial(coroutine),
    functools.partial(functools.partial(coroutine)),
    Callables().coroutine,
    Callables.Coroutine(),
]
GENERATORS: list[Callable[..., Any]] = [
    generator,
    async_generator,
    functools.partial(generator),
    functools.partial(async_generator),
    Callables().generator,
    Callables.Generator(),
]


@pytest.mark.parametrize("function", [*COROUTINES, *GENERATORS])
def test_the_blocking_half_refuses_them_before_an_id_is_used(function: Callable[..., Any]) -> None:
    fake = FakeAft()
    client = fake.client()
    uses: list[Callable[[], object]] = [
        lambda: client.run(function, id="x"),
        lambda: client.run_dag(function, id="x"),
    ]
    if function in GENERATORS:
        uses += [lambda: aft.transactional(function), lambda: aft.transactional(client=client)(function)]
    for use in uses:
        with pytest.raises(TypeError, match="does nothing yet"):
            use()
    assert set(fake.requests.values()) == {0}
    assert client.run(plain, id="x").value == "done"


@pytest.mark.parametrize("function", GENERATORS)
def test_the_asyncio_half_refuses_generators_before_an_id_is_used(function: Callable[..., Any]) -> None:
    fake = FakeAft()
    client = fake.async_client()
    uses: list[Callable[[], Awaitable[object]]] = [
        lambda: client.run(function, id="x"),
        lambda: client.run_dag(function, id="x"),
    ]
    for use in uses:
        with pytest.raises(TypeError, match="does nothing yet"):
            asyncio.run(use())  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="does nothing yet"):
        aft.aio.transactional(function)
    assert set(fake.requests.values()) == {0}


@pytest.mark.parametrize("function", COROUTINES)
def test_the_asyncio_half_awaits_coroutines(function: Callable[..., Any]) -> None:
    fake = FakeAft()
    asyncio.run(fake.async_client().run(function, id="x"))
    asyncio.run(fake.async_client().run(lambda txn: function(txn), id="y"))
    assert fake.values == {"a": b"1"}
    assert fake.outcome("y") is aft.Outcome.COMMITTED


@pytest.mark.parametrize("function", [coroutine, generator, async_generator])
def test_what_a_function_leaves_to_be_done_aborts_and_leaves_the_id_open(
    function: Callable[..., Any],
) -> None:
    fake = FakeAft()
    with pytest.raises(TypeError, match="do the work in the function"):
        fake.client().run(lambda txn: function(txn), id="x")

    async def hands_out(txn: Any) -> Any:
        return function(txn)

    with pytest.raises(TypeError, match="do the work in the function"):
        asyncio.run(fake.async_client().run(hands_out, id="x"))
    assert (fake.running, fake.values) == ([], {})
    assert fake.client().run(plain, id="x").value == "done"


@pytest.mark.parametrize(
    "lazy",
    [
        lambda txn: map(txn.put, ["a"], [b"1"]),
        lambda txn: filter(txn.get, ["a"]),
        lambda txn: itertools.starmap(txn.put, [("a", b"1")]),
        contextlib.contextmanager(generator),
        contextlib.asynccontextmanager(async_generator),
        lambda txn: Future(),
    ],
)
def test_what_is_lazy_aborts_and_leaves_the_id_open(lazy: Callable[..., Any]) -> None:
    fake = FakeAft()
    with pytest.raises(TypeError, match="do the work in the function"):
        fake.client().run(lazy, id="x")

    async def hands_out(txn: Any) -> Any:
        return lazy(txn)

    with pytest.raises(TypeError, match="do the work in the function"):
        asyncio.run(fake.async_client().run(hands_out, id="x"))
    assert (fake.running, fake.values) == ([], {})
    assert fake.client().run(plain, id="x").value == "done"


def test_what_has_done_its_work_may_be_returned() -> None:
    client = FakeAft().client()
    done: Future[int] = Future()
    done.set_result(1)
    with open(__file__) as file:
        for value in (done, file, [1], {"a": 1}.items(), memoryview(b"1"), client):
            assert client.run(lambda txn, value=value: value).value is value  # type: ignore[misc]


def test_the_asyncio_half_refuses_what_cannot_be_awaited() -> None:
    fake = FakeAft()
    with pytest.raises(TypeError, match="cannot be awaited"):
        asyncio.run(fake.async_client().run(lambda txn: "done", id="x"))  # type: ignore[arg-type, return-value]
    assert fake.running == []
    assert fake.client().run(plain, id="x").value == "done"
