"""A consumer for batches of a queue that delivers at least once, in the form of SQS and AWS Lambda.

Each message is a transaction of its own, so one bad message does not hold up the others.
"""

import functools
import json
import logging
import os
from typing import Any

import aft

RETENTION_S = 14 * 86_400
"""The longest time for which the queue can deliver a message again."""

RESERVE_MS = 20_000
"""No message begins with less time than this: 5 seconds for retries, and 15 for the commit."""


@functools.cache
def client() -> aft.Client:
    """Starts the sidecar with the first message, and keeps it for later calls."""
    return aft.start(os.environ.get("STORE_URL", "shop-data"))


def deposit(record: dict[str, Any], txn: aft.Transaction) -> None:
    message = json.loads(record["body"])
    key = f"balance/{message['account']}"
    txn.put(key, b"%d" % (int(txn.get(key) or b"0") + message["amount"]))


def handler(event: dict[str, Any], context: Any) -> dict[str, list[dict[str, str]]]:
    """Returns the messages that the queue must deliver again."""
    failed, blocked_groups = [], set()
    for record in event["Records"]:
        group = record.get("attributes", {}).get("MessageGroupId")  # Only FIFO queues need the order.
        can_begin = group not in blocked_groups and context.get_remaining_time_in_millis() > RESERVE_MS
        if not (can_begin and process(record)):
            failed.append({"itemIdentifier": record["messageId"]})
            if group is not None:
                blocked_groups.add(group)
    return {"batchItemFailures": failed}


def process(record: dict[str, Any]) -> bool:
    """Returns whether the message has surely taken effect."""
    try:
        client().run(
            functools.partial(deposit, record),
            id=record["messageId"],
            scope="deposit",
            remember=RETENTION_S,
            deadline=5,
        )
    except Exception:  # Also OutcomeUnknown: the next delivery finds out.
        logging.exception("message %s has failed", record["messageId"])
        return False
    return True
