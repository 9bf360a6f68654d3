"""Makes the same calls on three nodes without and with transactions, and counts what goes wrong.

An order is a DAG of two functions: one appends it to the list `shipped`, and one to `paid`. An audit
reads both lists in the same way. The callers send each fifth order twice, as they would after losing its
answer, and a node is killed halfway. The executors reach their sidecars over ZeroMQ IPC, and the
sidecars reach the store over Anna's protocol.

    python python/examples/three_nodes/orders.py
"""

import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from machines import LocalCluster, three_nodes

import aft_cloudburst

ORDERS = 60
CALLERS = 3
WORK_S = 0.005
KEYS = "shipped", "paid"
#: As on Cloudburst alone, each get and put then takes effect at once, and a repeated call runs again.
WITHOUT_TRANSACTIONS = ["--client-id=client", *(f"--outside-prefix={key}" for key in KEYS)]


def append(cloudburst: Any, key: str, order: int) -> None:
    orders = cloudburst.get(key)
    time.sleep(WORK_S)
    cloudburst.put(key, [*orders, order])


def ship(cloudburst: Any, order: int) -> int:
    append(cloudburst, "shipped", order)
    return order


def pay(cloudburst: Any, order: int) -> None:
    append(cloudburst, "paid", order)


def last_shipped(cloudburst: Any) -> Any:
    return cloudburst.get("shipped")[-1:]


def is_last_paid(cloudburst: Any, shipped: list[int]) -> bool:
    return bool(cloudburst.get("paid")[-1:] == shipped)


def deploy(client: aft_cloudburst.Client) -> None:
    client.put_objects({key: [] for key in KEYS})
    client.deploy("order", {"ship": ship, "pay": pay}, [("ship", "pay")])
    client.deploy("audit", {"shipped": last_shipped, "paid": is_last_paid}, [("shipped", "paid")])


def order_and_audit(cluster: LocalCluster, client: aft_cloudburst.Client, order: int) -> bool:
    """Returns whether the audit has seen one half of an order without the other."""
    if order == ORDERS // 2:
        print("  killing node 3", flush=True)
        cluster.run("kill", "3")
    for _ in range(2 if order % 5 == 0 else 1):
        client.call_dag("order", {"ship": [order]}, client_id=f"order-{order}").get()
    return not client.call_dag("audit", {}).get()


def count_faults(title: str, options: list[str]) -> dict[str, int]:
    print(f"{title}: {ORDERS} orders from {CALLERS} callers, on three nodes", flush=True)
    with three_nodes(options) as cluster:
        scheduler = cluster.run("status")["cloudburst"]["scheduler"]
        with ThreadPoolExecutor(CALLERS) as callers, aft_cloudburst.Client(scheduler) as client:
            deploy(client)
            audits = callers.map(lambda order: order_and_audit(cluster, client, order), range(ORDERS))
            fractured = sum(audits)
            lists = client.get_objects(KEYS).values()
    return {
        "fractured reads": fractured,
        "doubled updates": sum(len(orders) - len(set(orders)) for orders in lists),
        "lost updates": sum(ORDERS - len(set(orders)) for orders in lists),
    }


def main() -> None:
    for number in (signal.SIGHUP, signal.SIGTERM):
        # The cluster's processes would outlive this one, so it must get to `aft cluster down`.
        signal.signal(number, lambda *_: sys.exit("interrupted"))
    without = count_faults("Without transactions", WITHOUT_TRANSACTIONS)
    with_them = count_faults("With transactions", [])
    print(f"\n{'':16}{'without transactions':>22}{'with transactions':>22}")
    for fault in with_them:
        print(f"{fault:16}{without[fault]:22}{with_them[fault]:22}")
    if any(with_them.values()):
        raise SystemExit("aft has broken a promise")


if __name__ == "__main__":
    main()
