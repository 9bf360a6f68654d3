"""A trip needs a flight and a hotel. Only the payment, which is outside the store, needs a saga."""

from collections.abc import Callable

import aft
from aft import dag

PARTS = ("flight", "hotel")


class SoldOut(Exception):
    pass


class Declined(Exception):
    """The payment has surely not happened."""


@dag.function
def take(txn: aft.Transaction, part: str, count: int) -> None:
    free = int(txn.get(f"free/{part}") or b"0") - count
    if free < 0:
        raise SoldOut(part)
    txn.put(f"free/{part}", b"%d" % free)


def book(client: aft.Client, trip: str) -> None:
    """No saga: if the hotel is sold out, the flight was never taken. There is nothing to compensate."""

    def plan() -> object:
        return [dag.call(take, part, 1) for part in PARTS]

    dag.run(plan, client=client, id=f"trip/{trip}")


def book_and_pay(client: aft.Client, trip: str, charge: Callable[[str], None]) -> str:
    """A saga: hold, pay, and then confirm or compensate. After a crash, call it again.

    `charge` gets the trip as its idempotency key, and must give the same answer each time.
    """

    def advance(before: str | None, after: str, count: int) -> str:
        def change(txn: aft.Transaction) -> str:
            state = txn.get(f"trip/{trip}")
            if state is not None and state.decode() != before:
                return state.decode()  # An earlier call has made this step.
            for part in PARTS if count else ():
                take(txn, part, count)
            txn.put(f"trip/{trip}", after.encode())
            return after

        return str(client.run(change).value)

    state = advance(None, "held", 1)
    if state != "held":
        return state
    try:
        charge(trip)
    except Declined:
        return advance("held", "cancelled", -1)  # The compensation.
    return advance("held", "paid", 0)
