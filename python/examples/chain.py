"""One transaction in three functions on three nodes. Each function hands a token to the next.

Run three nodes first:   aft cluster up 3
Then:                    python python/examples/chain.py
"""

from nodes import client_of

import aft


def reserve(item: str) -> str:
    """Runs on node 1 and begins the transaction."""
    with client_of(1) as client, client.step(id=f"order/{item}", name="reserve") as txn:
        txn.add(f"sold/{item}", 1, at_most=10)
    return str(txn.token)


def price(item: str, token: str) -> str:
    """Runs on node 2. Reads the writes of the first function, which no other transaction sees yet."""
    with client_of(2) as client, client.step(token, name="price") as txn:
        sold = int(txn[f"sold/{item}"])
        txn.put(f"price/{item}", b"%d" % (100 if sold < 5 else 200))
        assert client.get(f"price/{item}") is None, "seen by others before the commit"
    return str(txn.token)


def bill(item: str, token: str) -> aft.Result[str]:
    """Runs on node 3 and commits the writes of all three functions."""

    def write_bill(txn: aft.Transaction) -> str:
        text = f"{item}: {txn[f'price/{item}'].decode()}"
        txn.put(f"bill/{item}", text.encode())
        return text

    with client_of(3) as client:
        return client.finish(token, write_bill)


def main() -> None:
    item = f"lamp-{aft.new_id()}"
    billed = bill(item, price(item, reserve(item)))
    print("billed", billed.value)
    for node in (1, 2, 3):
        keys = [f"{kind}/{item}" for kind in ("sold", "price", "bill")]
        with client_of(node) as client, client.transaction(after=billed.token) as txn:
            values = txn.get_many(keys)
        assert values == dict(zip(keys, [b"1", b"100", f"{item}: 100".encode()], strict=True)), values
        print(f"node {node} reads all three")


if __name__ == "__main__":
    main()
