"""Runs the same DAGs over three nodes without and with aft, and counts what goes wrong.

An order is a DAG of two functions on two nodes: one appends it to the list `shipped`, and one to `paid`.
An audit reads both lists in the same way. Like any platform, this scheduler repeats a DAG whose answer
it lacks. It loses each fifth answer on purpose, and kills a node halfway.

    python python/examples/three_nodes/orders.py
"""

import random
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

from machines import PATIENCE_S, Machine, three_nodes
from zeromq_stores import Failed

import aft

ORDERS = 60
CALLERS = 3
KEYS = "shipped", "paid"


def call(nodes: list[Machine], order: int | None = None) -> list[list[int]]:
    """Run an order or an audit until it succeeds. Returns what its functions have read."""
    until = time.monotonic() + PATIENCE_S
    while True:
        name = f"audit-{uuid.uuid4()}" if order is None else f"order-{order}"
        source, sink = random.sample([node for node in nodes if node.is_alive], 2)
        try:
            first = source.run(name=name, key=KEYS[0], order=order)
            if first.get("is_replay"):
                return []
            second = sink.run(
                key=KEYS[1], order=order, transaction=first.get("transaction"), node=source.address
            )
        except Failed:
            if time.monotonic() > until:
                raise
            time.sleep(random.uniform(0, 0.2))
        else:
            return [first["read"], second["read"]]


def order_and_audit(nodes: list[Machine], order: int) -> bool:
    """Returns whether the audit has seen one half of an order without the other."""
    if order == ORDERS // 2:
        print("  killing node 3", flush=True)
        nodes[2].kill()
    call(nodes, order)
    if order % 5 == 0:
        call(nodes, order)
    shipped, paid = call(nodes)
    return shipped[-1:] != paid[-1:]


def count_faults(with_aft: bool) -> dict[str, int]:
    print(f"{'With' if with_aft else 'Without'} aft: {ORDERS} orders from {CALLERS} callers", flush=True)
    with three_nodes(with_aft) as nodes:
        callers = ThreadPoolExecutor(CALLERS)
        try:
            fractured = sum(callers.map(lambda order: order_and_audit(nodes, order), range(ORDERS)))
        finally:
            callers.shutdown(wait=False, cancel_futures=True)
        lists = final_lists(nodes[0]) if with_aft else call(nodes)
    return {
        "fractured reads": fractured,
        "doubled updates": sum(len(orders) - len(set(orders)) for orders in lists),
        "lost updates": sum(ORDERS - len(set(orders)) for orders in lists),
    }


def final_lists(node: Machine) -> list[list[int]]:
    """Read with `fresh`, because gossip may not have brought the last commits to this node."""
    with aft.Client(node.place / "ipc", codec=aft.JSON) as client:
        return [client.get(key, fresh=True) or [] for key in KEYS]


def main() -> None:
    without_aft = count_faults(with_aft=False)
    with_aft = count_faults(with_aft=True)
    print(f"\n{'':16}{'without aft':>12}{'with aft':>12}")
    for fault in with_aft:
        print(f"{fault:16}{without_aft[fault]:12}{with_aft[fault]:12}")
    if any(with_aft.values()):
        raise SystemExit("aft has broken a promise")


if __name__ == "__main__":
    main()
