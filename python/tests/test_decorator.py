"""Decorated functions and clients work where plain functions and plain values do."""

from __future__ import annotations

import asyncio
import inspect
import os
import pickle
import subprocess
import sys
import typing
from pathlib import Path
from typing import Any

import pytest

import aft
import aft.aio
from aft.testing import FakeAft
from tests.responder import Responder


@aft.transactional
def order(txn: aft.Transaction, item: str, count: int = 1) -> str:
    txn.put(item, b"%d" % count)
    return item


@aft.transactional(retries=2)
async def order_soon(txn: aft.aio.AsyncTransaction, item: str, count: int = 1) -> str:
    await txn.put(item, b"%d" % count)
    return item


class Shop:
    def __init__(self, name: str) -> None:
        self.name = name

    @aft.transactional
    def order(self, txn: aft.Transaction, item: str, count: int = 1) -> str:
        return order(f"{self.name}/{item}", count)

    @aft.transactional
    async def order_soon(self, txn: aft.aio.AsyncTransaction, item: str, count: int = 1) -> str:
        return await order_soon(f"{self.name}/{item}", count)

    @aft.transactional
    @classmethod
    def order_anywhere(cls, txn: aft.Transaction, item: str, count: int = 1) -> str:
        return order(item, count)


@pytest.mark.parametrize(
    ("function", "is_coroutine"),
    [
        (order, False),
        (order_soon, True),
        (Shop("a").order, False),
        (Shop("a").order_soon, True),
        (Shop.order_anywhere, False),
    ],
)
def test_frameworks_see_a_function_without_the_transaction(function: Any, is_coroutine: bool) -> None:
    assert str(inspect.signature(function)) == "(item: 'str', count: 'int' = 1) -> 'str'"
    assert typing.get_type_hints(function) == {"item": str, "count": int, "return": str}
    assert inspect.iscoroutinefunction(function) is is_coroutine


def test_a_method_of_the_class_shows_self() -> None:
    assert list(inspect.signature(Shop.order).parameters) == ["self", "item", "count"]


def test_bound_methods_are_pickled_with_their_instance() -> None:
    fake = FakeAft()
    methods = pickle.loads(pickle.dumps([Shop("a").order, Shop("b").order_soon, Shop.order_anywhere]))
    with aft.use(fake.client(), fake.async_client()):
        assert methods[0]("lamp") == "a/lamp"
        assert asyncio.run(methods[1]("desk")) == "b/desk"
        assert methods[2].once("event", "chair").value == "chair"
    assert sorted(fake.values) == ["a/lamp", "b/desk", "chair"]


def test_the_default_client_can_be_set_for_a_while() -> None:
    first, second = FakeAft(), FakeAft()
    before = aft.default_client()
    with aft.use(first.client()):
        with aft.use(second.client()):
            order("b")
        order("a")
        with pytest.raises(aft.InvalidRequest, match="no AsyncClient"):
            asyncio.run(order_soon("c"))
    assert (list(first.values), list(second.values)) == (["a"], ["b"])
    assert repr(aft.default_client()) == repr(before)
    with pytest.raises(aft.WrongType, match="not FakeAft"):
        aft.use(first)  # type: ignore[arg-type]


def test_a_client_of_the_wrong_kind_is_named() -> None:
    async def work(txn: aft.aio.AsyncTransaction) -> None:
        pytest.fail("no client")

    with pytest.raises(aft.WrongType, match=r"needs an aft\.aio\.AsyncClient"):
        asyncio.run(aft.transactional(client=FakeAft().client())(work)())


def test_a_client_that_was_used_is_pickled_with_its_options(ipc_dir: Path, responder: Responder) -> None:
    with aft.Client(ipc_dir, deadline=77, codec=aft.JSON) as client:
        client.put("a", [1])
        pickled = pickle.dumps(client)
    with pickle.loads(pickled) as copy:
        assert copy.get("a") == [1]
        options = "deadline=77, codec=aft.JSON"
        assert repr(copy) == f"Client({str(ipc_dir)!r}, {options})"
    assert len(pickled) < 1000

    async def main() -> None:
        async with aft.aio.AsyncClient(ipc_dir) as client:
            await client.put("b", b"2")
            async with pickle.loads(pickle.dumps(client)) as copy:
                assert await copy.get("b") == b"2"

    asyncio.run(main())


def test_a_pickled_default_is_the_default_of_the_receiver(monkeypatch: pytest.MonkeyPatch) -> None:
    pickled = pickle.dumps(aft.Client())
    monkeypatch.setenv("AFT_IPC_DIR", "/nonexistent/there")
    assert "/nonexistent/there" in repr(pickle.loads(pickled))


def test_a_fake_says_that_it_cannot_be_pickled() -> None:
    with pytest.raises(TypeError, match="one process only"):
        pickle.dumps(FakeAft().client())


PROGRAM = """
import multiprocessing, subprocess, sys
from concurrent.futures import ProcessPoolExecutor
import aft, cloudpickle

client = aft.Client(deadline=60, codec=aft.JSON)

@aft.transactional(client=client, fingerprint=lambda n: str(n))
def count_down(txn, n):
    txn[f"n/{n}"] = n
    return [n, *count_down(n - 1)] if n else []

class Shop:
    @aft.transactional(client=client)
    def first(self, txn):
        return txn["n/1"]

def local(key):
    @aft.transactional(client=client)
    def read(txn):
        return txn[key]
    return read

if __name__ == "__main__":
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        print(pool.submit(count_down, 2).result(), pool.submit(Shop().first).result(), flush=True)
    worker = "import pickle, sys; f, g, h = pickle.load(sys.stdin.buffer); print(f(3), g(), h())"
    sent = cloudpickle.dumps((count_down, Shop().first, local("n/3")))
    subprocess.run([sys.executable, "-c", worker], input=sent, check=True)
"""


def test_functions_of_the_main_program_reach_other_processes(
    ipc_dir: Path, responder: Responder, tmp_path: Path
) -> None:
    pytest.importorskip("cloudpickle")
    (tmp_path / "program.py").write_text(PROGRAM)
    environment = {**os.environ, "AFT_IPC_DIR": str(ipc_dir)}
    command = [sys.executable, str(tmp_path / "program.py")]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.stdout.splitlines() == ["[2, 1] 1", "[3, 2, 1] 1 3"], done.stderr
