"""A checkout as one transaction over three functions of AWS Lambda. state_machine.json connects them.

Step Functions retries one function blindly, with the same input. Each input has the token of the
function before, so a second run begins where the first one began, and the order is charged once.

`item/NAME` has the price and the stock that was put on sale. Orders only read that key, and add to
`sold/NAME`. So the orders of a popular item do not conflict.
"""

import json
import os
from typing import Any

import aft

Event = dict[str, Any]

client = aft.start(os.environ["STORE_URL"], codec=aft.JSON)


class NotOnSaleError(Exception):
    """The state machine fails with this name."""


def reserve(event: Event, _context: object) -> Event:
    # The id makes the order take effect once, also if the whole state machine runs twice.
    # With the fingerprint, another order under the same number fails with IdReused.
    cart = json.dumps([event["customer"], event["item"]])
    with client.step(id=f"order-{event['order']}", name="reserve", fingerprint=cart) as txn:
        item = txn.get(f"item/{event['item']}")
        if item is None:
            raise NotOnSaleError(event["item"])
        # The commit checks the bound: if the item is sold out, `confirm` fails with OutOfRange.
        txn.add(f"sold/{event['item']}", 1, at_most=item["stock"])
    return {**event, "price": item["price"], "token": str(txn.token)}


def charge(event: Event, _context: object) -> Event:
    with client.step(event.get("token"), name="charge") as txn:
        txn.add(f"owed/{event['customer']}", event["price"])
    return {**event, "token": str(txn.token)}


def confirm(given: Event | list[Event], _context: object) -> Event | None:
    # After a Parallel or a Map state, the input has one event for each branch.
    branches = given if isinstance(given, list) else [given]
    event = branches[0]

    def place(txn: aft.Transaction[Any]) -> Event:
        txn.put(f"order/{event['order']}", {"item": event["item"], "price": event["price"]})
        return {"order": event["order"]}

    return client.finish([branch.get("token", "") for branch in branches], place, name="confirm").value
