"""A checkout as a DAG. The other files in this folder run it on different platforms.

python python/examples/dags/on_processes.py

The store is the directory shop-data. On several machines, set STORE_URL, or AFT_IPC_DIR for a daemon.
"""

import os
from concurrent.futures import Executor

import aft
from aft import dag

STORE = os.environ.get("STORE_URL", "shop-data")
client = aft.Client() if os.environ.get("AFT_IPC_DIR") else aft.start(STORE)

PRICES = {"lamp": 30, "desk": 120}


@client.function
def add_item(txn: aft.Transaction, order: str, item: str) -> int:
    txn.put(f"{order}/item/{item}", b"%d" % PRICES[item])
    return PRICES[item]


@client.function
def write_bill(txn: aft.Transaction, order: str, prices: list[int]) -> int:
    txn.put(f"{order}/bill", b"%d" % sum(prices))
    return sum(prices)


def checkout(order: str, items: list[str]) -> dag.Branch[int]:
    """The plan: the items are added in parallel, and the bill waits for their prices."""
    prices = [dag.call(add_item, order, item) for item in items]
    return dag.call(write_bill, order, prices)


def show(platform: dag.Platform | Executor) -> None:
    """Runs one order twice, and another one that fails."""
    order, wrong = f"order/{aft.new_id()}", f"order/{aft.new_id()}"
    for _ in range(2):
        result = dag.run(checkout, order, ["lamp", "desk"], on=platform, client=client, id=order)
        print(f"bill: {result.value}, replayed: {result.replayed}")
    print("stored:", client.get(f"{order}/bill"))
    try:
        dag.run(checkout, wrong, ["lamp", "unicorn"], on=platform, client=client)
    except (KeyError, dag.FunctionFailed):
        print("no unicorn, and so no lamp:", client.get(f"{wrong}/item/lamp"))
