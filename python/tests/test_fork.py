"""A process that is forked during a transaction does not end the transaction of its parent."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from pathlib import Path

import pytest

import aft
import aft.aio
from aft._flows.attempts import endings
from aft._flows.base.steps import Step
from aft._flows.running.nesting import Block
from tests.responder import Responder


def child_of(work: Callable[[], object]) -> int:
    """Do work in a forked process, which ends with status 0 if the work raises ``InvalidRequest``."""
    child = os.fork()
    if child == 0:
        try:
            work()
        except aft.InvalidRequest as refused:
            os._exit(0 if "forked" in refused.message else 1)
        except BaseException:
            os._exit(2)
        os._exit(3)
    return child


def child_ends_quietly(work: Callable[[], object]) -> bool:
    """Do work in a forked process. Returns whether the work raised nothing."""
    child = os.fork()
    if child == 0:
        try:
            work()
        except BaseException:
            os._exit(1)
        os._exit(0)
    return ended_well(child)


def ended_well(child: int) -> bool:
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


def test_leaving_the_block_in_a_child(client: aft.Client, responder: Responder) -> None:
    with client.transaction() as txn:
        txn.put("a", b"half")
        # The child leaves the block, first normally and then with an error.
        assert ended_well(child_of(lambda: scope_of(txn).__exit__(None, None, None)))
        assert child_ends_quietly(lambda: scope_of(txn).__exit__(KeyError, KeyError("mine"), None))
        assert client.get("a") is None
        txn.put("b", b"other half")
    assert client.get_many(["a", "b"]) == {"a": b"half", "b": b"other half"}


def test_nothing_else_of_it_works_in_a_child(client: aft.Client, responder: Responder) -> None:
    with client.transaction() as txn:
        txn.put("a", b"half")
        uses: list[Callable[[], object]] = [
            lambda: txn.get("a"),
            lambda: txn.put("b", b"child"),
            txn.commit,
            txn.abort,
        ]
        for use in uses:
            assert ended_well(child_of(use))
        with client.step(id=aft.new_id(), name="first") as step:
            step.put("c", b"1")
            assert ended_well(child_of(lambda: scope_of(step).__exit__(None, None, None)))
    assert client.get_many(["a", "b"]) == {"a": b"half", "b": None}


def scope_of(txn: aft.Transaction) -> aft.transaction.TransactionScope:
    scope = aft.transaction.TransactionScope(txn._driver, txn._attempt.settings, None, step=Step("step"))
    scope._block = Block(txn._attempt, None)
    assert scope._is_open.acquire()
    return scope


@pytest.mark.parametrize("end", ["returns", "raises", "retries"])
def test_a_function_that_forks_is_committed_by_the_parent_only(
    client: aft.Client, responder: Responder, end: str
) -> None:
    parent, children = os.getpid(), []

    def work(txn: aft.Transaction) -> None:
        txn.put("a", b"half")
        child = os.fork()
        if child == 0:
            if end == "raises":
                raise KeyError("the child's")
            if end == "retries":
                raise aft.TransactionAborted("the child's")
            return
        children.append(child)
        # Wait for the child before the parent continues.
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
        txn.put("b", b"other half")

    try:
        result = client.run(work, id="x")
    except BaseException:
        if os.getpid() == parent:
            raise
        os._exit(7)
    if os.getpid() != parent:
        os._exit(1)
    assert (result.attempts, len(children)) == (1, 1)
    assert client.get_many(["a", "b"]) == {"a": b"half", "b": b"other half"}


def test_leaving_an_asyncio_block_in_a_child(ipc_dir: Path, responder: Responder) -> None:
    async def work() -> None:
        async with aft.aio.AsyncClient(ipc_dir) as client:
            async with client.transaction() as txn:
                await txn.put("a", b"half")

                # A process forked from an asyncio program has no running event loop.
                assert ended_well(child_of(lambda: next(endings.leave(txn._attempt, None))))
                assert await client.get("a") is None
            assert await client.get("a") == b"half"

    asyncio.run(work())
