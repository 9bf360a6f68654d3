"""A call joins the `with` block of a generator only if the call runs inside that block."""

import asyncio
import contextlib
import contextvars
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from aft.testing import FakeAft


@pytest.fixture
def fake():
    return FakeAft()


def ship(client, key="shipped"):
    return client.run(lambda txn: txn.put(key, b"1"))


def in_with(client):
    with client.transaction() as txn:
        yield txn


def in_exit_stack(client):
    with contextlib.ExitStack() as stack:
        yield stack.enter_context(client.transaction())


def in_helper(client):
    def begin(stack):
        return stack.enter_context(client.transaction())

    with contextlib.ExitStack() as stack:
        yield begin(stack)


def in_context_manager(client):
    with contextlib.contextmanager(in_with)(client) as txn:
        yield txn


def in_delegate(client):
    yield from in_with(client)


GENERATORS = [in_with, in_exit_stack, in_helper, in_context_manager, in_delegate]


@pytest.mark.parametrize("generator", GENERATORS)
def test_a_break_keeps_the_writes_of_the_loop(fake, generator):
    client = fake.client()
    for _ in generator(client):
        assert not ship(client).joined
        client.map("map/")["key"] = b"1"
        with ThreadPoolExecutor(1) as pool:
            assert not pool.submit(contextvars.copy_context().run, ship, client).result().joined
        later = contextvars.copy_context()
        break
    later.run(ship, client, "later")
    assert (sorted(fake.values), fake.running) == (["later", "map/key", "shipped"], [])


@pytest.mark.parametrize("generator", GENERATORS)
def test_the_body_of_a_context_manager_joins(fake, generator):
    client = fake.client()
    with contextlib.contextmanager(generator)(client) as txn:
        assert ship(client).id == txn.id
        assert fake.values == {}
    assert fake.values == {"shipped": b"1"}


@pytest.fixture
def in_fixture(fake):
    yield from in_with(fake.client())


def test_a_test_joins_the_block_of_its_fixture(fake, in_fixture):
    assert ship(fake.client()).id == in_fixture.id


def test_the_generator_and_its_caller_each_join_their_own_block(fake):
    client = fake.client()

    def joins():
        with client.transaction() as txn:
            while True:
                yield ship(client).id == txn.id

    with contextlib.closing(joins()) as generator:
        with client.transaction() as earlier:
            assert next(generator)
            assert ship(client).id == earlier.id
        with client.transaction() as later:
            assert next(generator)
            assert ship(client).id == later.id


def test_a_block_that_a_finished_generator_has_entered_belongs_to_the_caller(fake):
    client = fake.client()
    with contextlib.ExitStack() as stack:
        (txn,) = (stack.enter_context(one.transaction()) for one in [client])
        assert ship(client).id == txn.id


async def in_async_with(client):
    async with client.transaction() as txn:
        yield txn


async def awaited(call):
    return await call


async def gathered(call):
    return (await asyncio.gather(call))[0]


async def waited(call):
    (task,), _ = await asyncio.wait([asyncio.ensure_future(call)])
    return task.result()


async def in_group(call):
    async with asyncio.TaskGroup() as group:
        task = group.create_task(call)
    return task.result()


WAYS = [
    awaited,
    gathered,
    waited,
    asyncio.ensure_future,
    asyncio.shield,
    lambda call: asyncio.wait_for(gathered(call), 60),
    *([in_group] if sys.version_info >= (3, 11) else []),
]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("is_in_thread", [False, True])
def test_only_calls_inside_an_async_generator_join(fake, way, is_in_thread):
    client = fake.async_client()

    def call(key):
        return asyncio.to_thread(ship, fake.client(), key) if is_in_thread else ship(client, key)

    async def generator():
        async with client.transaction():
            while True:
                yield await way(call("inside"))

    async def main():
        async with contextlib.aclosing(generator()) as results:
            for _ in range(2):
                assert (await anext(results)).joined
                assert not (await way(call("outside"))).joined

    asyncio.run(main())
    assert list(fake.values) == ["outside"]


@pytest.mark.parametrize("way", WAYS)
def test_the_body_of_an_async_context_manager_joins(fake, way):
    client = fake.async_client()

    async def main():
        async with contextlib.asynccontextmanager(in_async_with)(client) as txn:
            assert (await way(ship(client))).id == txn.id

    asyncio.run(main())


def test_a_task_of_the_caller_does_not_join_while_the_generator_waits(fake):
    client = fake.async_client()

    async def main():
        has_shipped = asyncio.Event()

        async def generator():
            async with client.transaction():
                yield
                await has_shipped.wait()
                yield

        async with contextlib.aclosing(generator()) as steps:
            await anext(steps)
            task = asyncio.ensure_future(ship(client))
            task.add_done_callback(lambda _: has_shipped.set())
            await anext(steps)

    asyncio.run(main())
    assert fake.values == {"shipped": b"1"}


def test_a_function_that_a_generator_calls_shares_its_block_with_threads(fake):
    client = fake.async_client()

    async def work():
        async with client.transaction():
            return await asyncio.to_thread(ship, fake.client())

    async def generator():
        yield await work()

    async def main():
        return [result.joined async for result in generator()]

    assert asyncio.run(main()) == [True]


def test_a_route_joins_the_block_of_its_dependency(fake):
    fastapi, httpx = pytest.importorskip("fastapi"), pytest.importorskip("httpx")
    app, client = fastapi.FastAPI(), fake.async_client()

    async def transaction():
        async with client.transaction():
            yield

    @app.get("/", dependencies=[fastapi.Depends(transaction)])
    async def route():
        return (await ship(client)).joined

    async def main():
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as browser:
            return (await browser.get("http://localhost/")).json()

    assert asyncio.run(main()) is True
