"""The newest orders of a customer cost as many keys as the page shows, however many orders exist."""

import aft


def place_order(txn: aft.Transaction, customer: str, item: str) -> None:
    number = txn.increment(f"order-count/{customer}")
    # With leading zeros, the order of the keys is that of the numbers.
    txn.put(f"orders/{customer}/{number:012d}", item.encode())


def newest(client: aft.Client, customer: str, before: str | None = None) -> dict[str, bytes]:
    """Give ten orders, the newest first. ``before`` is the last key of the previous page."""
    return dict(client.items(f"orders/{customer}/", end_before=before, reverse=True, limit=10))
