"""A replay that does not have the value of the first run never passes ``None`` off as that value."""

from __future__ import annotations

import pickle
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import pytest

import aft
from aft import dag
from tests.world import ON_ONE_WAY, World

PRICE = Decimal("29.90")


@dag.function
def pay(txn: aft.Transaction) -> Any:
    txn.put("paid", b"yes")
    return PRICE


def by_run(client: aft.Client) -> aft.Result[Any]:
    return client.run(pay, id="payment")


def by_decorator(client: aft.Client) -> aft.Result[Any]:
    return aft.transactional(client=client)(pay).once("payment")


def by_plan(client: aft.Client) -> aft.Result[Any]:
    return dag.run(lambda: dag.call(pay), client=client, id="payment")


def by_chain(client: aft.Client) -> aft.Result[Any]:
    def chain(id: str) -> aft.Uncommitted[Any]:  # noqa: A002
        with client.step(id=id, name="pay") as txn:
            price = pay(txn)
        return aft.Uncommitted(price, txn.token)

    return client.run_dag(chain, id="payment")


@ON_ONE_WAY
@pytest.mark.parametrize("deliver", [by_run, by_decorator, by_plan, by_chain])
def test_the_value_of_such_a_replay_raises(
    world: World, deliver: Callable[[aft.Client], aft.Result[Any]]
) -> None:
    assert deliver(world.client).value == PRICE
    replay = deliver(world.client)
    assert (replay.replayed, replay.has_value) == (True, False)
    with pytest.raises(aft.AlreadyCommitted, match="was not stored") as raised:
        _ = replay.value
    assert (raised.value.id, raised.value.reason) == ("payment", "no_value")


@ON_ONE_WAY
def test_a_function_that_has_returned_none_replays_none(world: World) -> None:
    for _ in range(2):
        assert world.client.run(lambda txn: txn.put("paid", b"yes"), id="payment").value is None


def test_a_result_without_a_value_can_be_shown_compared_and_pickled() -> None:
    replay = aft.Result("payment", None, True, 0, has_value=False)
    assert "has_value=False" in repr(replay)
    assert " value=" not in repr(replay)
    assert {pickle.loads(pickle.dumps(replay))} == {replay}
