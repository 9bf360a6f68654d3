"""A function that its platform starts several times, and that takes effect once.

python examples/retry.py    # keeps its data in the directory shop-data
"""

import aft


@aft.transactional(deadline=20)
def place_order(txn: aft.Transaction, order: str, item: str) -> int:
    """Take one item from the stock and store the order, both or neither."""
    left = int(txn.get(f"stock/{item}") or b"10") - 1
    if left < 0:
        raise LookupError(f"{item} is sold out")
    txn.put(f"stock/{item}", b"%d" % left)
    txn.put(f"order/{order}", item.encode())
    return left


def handler(event: dict[str, str]) -> str:
    """The entry point for the platform, which calls it again if no answer arrives."""
    # All deliveries of an event have the same id, so they are one transaction.
    result = place_order.once(event["id"], event["order"], event["item"])
    if result.replayed:
        return f"already placed, {result.value} left"
    return f"placed at try {result.attempts}, {result.value} left"


def main() -> None:
    event = {"id": aft.new_id(), "order": "17", "item": "lamp"}
    with aft.start("shop-data") as client, aft.use(client):
        for delivery in range(1, 4):
            print(f"delivery {delivery}:", handler(event))


if __name__ == "__main__":
    main()
