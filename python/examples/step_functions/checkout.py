"""A checkout as one transaction over three functions of AWS Lambda. state_machine.json connects them.

Step Functions retries one function blindly, with the same input. Each input has the token of the
function before, so a second run begins where the first one began, and the order is charged once.
"""

import os
from typing import Any

import aft

Event = dict[str, Any]

client = aft.start(os.environ["STORE_URL"], codec=aft.JSON, isolation="update-atomic")


class SoldOutError(Exception):
    """The state machine fails with this name."""


class ParallelWritesError(Exception):
    """Two branches have changed one key. Each retry would end in the same way."""


def reserve(event: Event, _context: object) -> Event:
    # The id makes the order take effect once, also if the whole state machine runs twice.
    with client.step(id=f"order-{event['order']}") as txn:
        item = txn.get(f"item/{event['item']}")
        if not item or item["stock"] == 0:
            raise SoldOutError(event["item"])
        txn.put(f"item/{event['item']}", {**item, "stock": item["stock"] - 1})
    return {**event, "price": item["price"], "token": str(txn.token)}


def charge(event: Event, _context: object) -> Event:
    # After an error, the transaction stays open for the next run of this function.
    with client.step(aft.Token.parse(event["token"]), abort_on_error=False) as txn:
        owed = txn.get(f"owed/{event['customer']}") or 0
        txn.put(f"owed/{event['customer']}", owed + event["price"])
    return {**event, "token": str(txn.token)}


def confirm(given: Event | list[Event], _context: object) -> Event:
    # After a Parallel state, the input has one event for each branch.
    branches = given if isinstance(given, list) else [given]
    event, tokens = branches[0], [aft.Token.parse(branch["token"]) for branch in branches]
    try:
        with client.join(tokens, abort_on_error=False) as txn:
            txn.put(f"order/{event['order']}", {"item": event["item"], "price": event["price"]})
    except aft.Conflict as conflict:
        # Step Functions sees only the name of an error, and retries each Conflict.
        if conflict.reason == "parallel_writes":
            raise ParallelWritesError(conflict.message) from conflict
        raise
    return {"order": event["order"]}
