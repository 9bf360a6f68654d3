"""The types that users see. mypy and pyright check this file; nothing runs it."""

from __future__ import annotations

from collections.abc import MutableMapping
from typing import Any

from typing_extensions import assert_type

import aft
import aft.aio


def values_are_bytes_by_default(txn: aft.Transaction) -> None:
    assert_type(aft.Client().get("a"), bytes | None)
    assert_type(txn["a"], bytes)
    txn.put("a", memoryview(b"1"))
    txn.put("a", "text")  # type: ignore[arg-type]


def values_follow_the_codec() -> None:
    client = aft.Client(codec=aft.TEXT)
    with client.transaction() as txn:
        assert_type(txn.get("a"), str | None)
        assert_type(next(txn.items()), tuple[str, str])
        assert_type(txn.with_codec(aft.JSON)["a"], Any)
    assert_type(client.run(lambda txn: txn["a"]).value, str | None)
    names: MutableMapping[str, str] = aft.Client().map("name/", codec=aft.TEXT)
    assert_type(client.map("name/")[names["a"]], str)


@aft.transactional
def order(txn: aft.Transaction, item: str) -> int:
    return len(txn[item])


@aft.transactional(retries=1)
async def order_soon(txn: aft.aio.AsyncTransaction[str], item: str) -> str:
    return await txn[item]


class Shop:
    @aft.transactional
    def order(self, txn: aft.Transaction, item: str) -> int:
        return len(txn[item])

    @aft.transactional
    async def order_soon(self, txn: aft.aio.AsyncTransaction, item: str) -> bytes:
        return await txn[item]


async def callers_leave_out_the_transaction() -> None:
    assert_type(order("lamp"), int)
    assert_type(order.once("event", "lamp"), aft.Result[int])
    assert_type(await order_soon("lamp"), str)
    assert_type(Shop().order("lamp"), int)
    assert_type(await Shop().order_soon("lamp"), bytes)
    order(7)  # type: ignore[arg-type]
