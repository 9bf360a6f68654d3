"""A replay gives an equal value of the same type, or says that it has none."""

from __future__ import annotations

import collections
import dataclasses
import datetime
import decimal
import enum
import uuid

import pytest

import aft
from aft import dag
from aft.testing import FakeAft

pydantic = pytest.importorskip("pydantic")


class Status(str, enum.Enum):
    PAID = "paid"


@dataclasses.dataclass
class Order:
    status: Status
    price: decimal.Decimal
    day: datetime.date
    id: uuid.UUID


class Bill(pydantic.BaseModel):
    orders: list[Order]
    paid_at: datetime.datetime = pydantic.Field(alias="paidAt")


ORDER = Order(Status.PAID, decimal.Decimal("9.90"), datetime.date(2026, 1, 2), uuid.UUID(int=7))
BILL = Bill(orders=[ORDER], paidAt=datetime.datetime(2026, 1, 2, tzinfo=datetime.timezone.utc))


def replay_of(value, client=None, **options):
    client = client or FakeAft().client()
    assert client.run(lambda txn: value, id="event", **options).value is value
    return client.run(lambda txn: 1 / 0, id="event", **options)


@pytest.mark.parametrize("serializer", ["auto", "json"])
@pytest.mark.parametrize(
    "value", [Status.PAID, [{"status": Status.PAID}], {Status.PAID: 1}, collections.Counter(lamp=2)]
)
def test_a_replay_has_no_value_of_another_type(value, serializer):
    assert not replay_of(value, serializer=serializer).has_value


@pytest.mark.parametrize(
    ("returns", "value"),
    [
        (Order, ORDER),
        (Status, Status.PAID),
        (dict[str, Order | None], {"a": ORDER, "b": None}),
        (set[tuple[Status, int]], {(Status.PAID, 1)}),
        (collections.deque[Status], collections.deque([Status.PAID])),
        (Order, {"a": 1}),
    ],
)
def test_a_replay_has_the_named_type(returns, value):
    assert repr(replay_of(value, returns=returns).value) == repr(value)


def test_a_model_comes_back_from_a_sidecar(world):
    assert replay_of(BILL, world.client, returns=Bill).value == BILL


@pytest.mark.parametrize(
    ("returns", "value"),
    [
        (str, Status.PAID),
        (Bill, ORDER),
        (list[Order], (ORDER,)),
        (set[tuple[str, int]], {(Status.PAID, 1)}),
        (collections.deque[str], collections.deque([Status.PAID])),
    ],
)
def test_a_value_that_its_type_would_change_is_not_stored(returns, value):
    assert not replay_of(value, returns=returns).has_value


def test_only_the_caller_chooses_the_class():
    client = FakeAft().client()
    replay_of(ORDER, client, returns=Order)
    for options in ({}, {"returns": Bill}):
        assert not client.run(lambda txn: None, id="event", **options).has_value


def test_the_return_annotation_names_the_type():
    class Shop:
        @aft.transactional
        def order(self, txn: Unknown) -> list[Order]:  # noqa: F821
            return [ORDER]

    with aft.use(FakeAft().client()):
        assert [Shop().order.once("event").value for _ in range(2)] == [[ORDER]] * 2
        assert [dag.run(lambda: ORDER, id="dag", returns=Order).value for _ in range(2)] == [ORDER] * 2


def test_a_type_that_cannot_work_is_refused_before_the_run():
    unknown = [{"returns": wrong} for wrong in (FakeAft, "Order", list["Order"])]
    for options in (*unknown, {"returns": Order, "serializer": "pickle"}):
        with pytest.raises(aft.InvalidRequest, match="returns"):
            FakeAft().client().run(lambda txn: 1 / 0, id="event", **options)
