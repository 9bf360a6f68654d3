"""Makes the calls of a program with each client."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import json
import re
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import aft

from differential.programs import Call, Step

Driver = Callable[[Call], Any]
#: Released Python programs know these refusals by the code INVALID. Only the reason tells them apart.
REASONS_OF_SIZE = {"value_too_large", "too_many_keys", "too_many_guards"}
#: No lease and no delay ends during a program.
HOUR_S = 3600


class FunctionError(Exception):
    """An error of the user's function."""


@contextlib.contextmanager
def of_program(*command: str) -> Iterator[Driver]:
    """Starts a program that answers each line with a line."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def answer(call: Call) -> Any:
            print(json.dumps(call), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        try:
            yield answer
        finally:
            process.kill()


async def value_of(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def items_of(iterator: Any) -> list[Any]:
    return list(iterator) if isinstance(iterator, Iterable) else [item async for item in iterator]


def bytes_of(value: str | int) -> bytes:
    return b"x" * value if isinstance(value, int) else value.encode()


def shown(value: bytes | None) -> str | int | None:
    return None if value is None else len(value) if len(value) > 2000 else value.decode()


def keywords(options: dict[str, Any]) -> dict[str, Any]:
    """The options as Python names them. Python counts seconds."""
    names = {name: re.sub("(?=[A-Z])", "_", name.removesuffix("Ms")).lower() for name in options}
    names["operation"] = "name"
    return {
        names[name]: value / 1000 if name.endswith("Ms") else value for name, value in options.items()
    }


class Asyncio:
    """Drives an asyncio client. Concurrent calls are tasks."""

    def __init__(self, client: Any) -> None:
        self.client = client
        self.holders: list[Any] = []
        self.released: set[int] = set()

    async def enter(self, manager: Any) -> Any:
        return await manager.__aenter__()

    async def leave(self, manager: Any, *error: Any) -> None:
        await manager.__aexit__(*(error or [None] * 3))

    async def next(self, generator: Any) -> Any:
        return await anext(generator, None)

    async def close(self, generator: Any) -> None:
        await generator.aclose()

    def function(self, work: Callable[[Any], Awaitable[Any]]) -> Callable[[Any], Any]:
        return work

    async def gather(self, calls: list[Awaitable[Any]]) -> list[Any]:
        results = await asyncio.gather(*calls, return_exceptions=True)
        for error in (one for one in results if isinstance(one, BaseException)):
            raise error
        return results

    async def pause(self) -> None:
        await asyncio.sleep(0.01)

    async def answer(self, call: Call) -> Any:
        try:
            return await self.perform(call["kind"], call["given"], keywords(call["options"]))
        except FunctionError:
            return {"error": "OF_THE_FUNCTION"}
        except aft.AftError as error:
            return {"error": "TOO_LARGE" if error.reason in REASONS_OF_SIZE else error.code}

    async def perform(self, kind: str, given: list[Any], options: dict[str, Any]) -> Any:
        match kind, given:
            case "run", [steps]:
                return await self.run(steps, options)
            case "chain", [functions]:
                return await self.chain(functions, options)
            case "copies", [count, call]:
                return await self.gather([self.answer(call) for _ in range(count)])
            case "watch", [target, calls]:
                return await self.watch(target, calls)
            case "lock", [name]:
                return await self.lock(name)
            case "release", [holder]:
                return await self.release(holder)
            case "declare", _:
                return await value_of(self.client.declare_group(*given, **options))
            case "consume", _:
                return await self.consume(*given)
            case "groups", [topic]:
                groups = await value_of(self.client.groups(topic))
                return [[group.backlog, group.delayed, group.dead_letters] for group in groups]
            case "redrive", _:
                return await value_of(self.client.redrive(*given))
            case "receive", _:
                messages = await items_of(self.client.consume(*given))
                return sorted(message.payload.decode() for message in messages)
        return await self.take(self.client, [kind, *given], options=options)

    async def consume(self, topic: str, group: str, count: int) -> list[list[Any]]:
        loop, found = self.client.consume(topic, group), []

        async def acknowledge(txn: Any) -> None:
            await value_of(txn.ack(message))

        while message := await self.next(loop):
            found.append([message.payload.decode(), message.key, message.deliveries])
            if len(found) > count:
                break
            await value_of(self.client.run(self.function(acknowledge)))
        await self.close(loop)
        return found

    async def watch(self, target: list[str] | str, calls: list[Call]) -> list[dict[str, Any]]:
        is_prefix = isinstance(target, str)
        watch = self.client.watch(prefix=target) if is_prefix else self.client.watch(target)
        states = [await self.next(watch)]
        for call in calls:
            await self.answer(call)
            states.append(await self.next(watch))
        await self.close(watch)
        return [{key: shown(value) for key, value in state.items()} for state in states]

    async def lock(self, name: str) -> bool:
        lock = await self.enter(self.client.lock(name, ttl=HOUR_S, wait=0))
        is_greatest = all(lock.token > earlier.token for earlier in self.holders if earlier.name == name)
        self.holders.append(lock)
        return is_greatest

    async def release(self, holder: int) -> None:
        if holder not in self.released:
            self.released.add(holder)
            await self.leave(self.holders[holder])

    async def release_all(self) -> None:
        for holder in range(len(self.holders)):
            await self.release(holder)

    async def run(self, steps: list[Step], options: dict[str, Any]) -> dict[str, Any]:
        runs, called = [], []
        if "lock" in options:
            options["lock"] = self.holders[options["lock"]]

        async def work(txn: Any) -> list[Any]:
            runs.append(txn)
            txn.on_commit(lambda: called.append(txn))
            return [await self.take(txn, step, is_first_run=len(runs) == 1) for step in steps]

        result = await value_of(self.client.run(self.function(work), **options))
        value = result.value if result.has_value else "missing"
        return {"value": value, "replayed": result.replayed, "called": len(called)}

    async def chain(self, functions: list[list[Step]], options: dict[str, Any]) -> list[Any]:
        found = []
        for steps in functions[:-1]:
            block = self.client.step(name="step", **options)
            txn = await self.enter(block)
            try:
                found += [await self.take(txn, step) for step in steps]
            finally:
                await self.leave(block, *sys.exc_info())
            options = {"tokens": str(txn.token)}

        async def last(txn: Any) -> list[Any]:
            return found + [await self.take(txn, step) for step in functions[-1]]

        work = self.function(last)
        results = [await value_of(self.client.finish(options["tokens"], work)) for _ in range(2)]
        return [{"value": result.value, "replayed": result.replayed} for result in results]

    async def take(
        self, target: Any, step: Step, is_first_run: bool = False, options: dict[str, Any] | None = None
    ) -> Any:
        """Takes a step in a transaction, or with the client."""
        options = options or {}
        match step:
            case "get", keys:
                found = await value_of(target.get_many(keys, **options))
                return [shown(found[key]) for key in keys]
            case "scan", prefix, *bounds:
                return await items_of(target.scan(prefix, **keywords(dict(*bounds)), **options))
            case "increment", key, amount:
                return str(await value_of(target.increment(key, int(amount), **options)))
            case "put", key, value, *ttl_ms:
                await value_of(
                    target.put(key, bytes_of(value), ttl=ttl_ms[0] / 1000 if ttl_ms else None)
                )
            case "add", key, amount, least, greatest:
                await value_of(target.add(key, int(amount), at_least=least, at_most=greatest))
            case "delete", key:
                await value_of(target.delete(key))
            case "emit", topic, payload, *key:
                await value_of(target.emit(topic, payload.encode(), key=key[0] if key else None))
            case "remind", topic, cancels:
                message_id = await value_of(target.emit(topic, b"later", delay=HOUR_S))
                if cancels:
                    await value_of(target.cancel(topic, message_id))
            case "pad", length:
                return "x" * length
            case "together", steps:
                found = await self.gather([self.take(target, one) for one in steps])
                return sorted(one for one in found if one is not None)
            case "meanwhile", call if is_first_run:
                await self.answer(call)
            case ["pause"]:
                await self.pause()
            case ["fail"]:
                raise FunctionError
        return None


def finish(coroutine: Any) -> Any:
    """Runs a coroutine that never waits for an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("the coroutine waits")


class Blocking(Asyncio):
    """Drives a blocking client with the same code. Concurrent calls are threads."""

    async def enter(self, manager: Any) -> Any:
        return manager.__enter__()

    async def leave(self, manager: Any, *error: Any) -> None:
        manager.__exit__(*(error or [None] * 3))

    async def next(self, generator: Any) -> Any:
        return next(generator, None)

    async def close(self, generator: Any) -> None:
        generator.close()

    def function(self, work: Callable[[Any], Awaitable[Any]]) -> Callable[[Any], Any]:
        return lambda txn: finish(work(txn))

    async def gather(self, calls: list[Awaitable[Any]]) -> list[Any]:
        with ThreadPoolExecutor(len(calls)) as threads:
            futures = [threads.submit(finish, call) for call in calls]
        return [future.result() for future in futures]

    async def pause(self) -> None:
        time.sleep(0.01)  # noqa: ASYNC251


@contextlib.contextmanager
def of_blocking(client: aft.Client) -> Iterator[Driver]:
    with client:
        driver = Blocking(client)
        yield lambda call: finish(driver.answer(call))
        finish(driver.release_all())


@contextlib.contextmanager
def of_asyncio(client: Any) -> Iterator[Driver]:
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        driver = Asyncio(client)
        yield lambda call: loop.run_until_complete(driver.answer(call))
        loop.run_until_complete(driver.release_all())
        loop.run_until_complete(client.aclose())
