"""An executor: runs one function of a DAG for each trigger. `orders.py` starts one on each node."""

import sys
import time
from pathlib import Path
from typing import Any

import zmq
from zeromq_stores import Anna, Failed, Sidecar, Store

WORK_S = 0.005


def function(store: Store, trigger: dict[str, Any], transaction: str = "") -> list[int]:
    """Read a list, and append the order if the trigger has one. The same code runs on both stores."""
    orders = store.get(trigger["key"], transaction)
    if trigger["order"] is not None:
        time.sleep(WORK_S)
        store.put(trigger["key"], [*orders, trigger["order"]], transaction)
    return orders


def in_transaction(sidecar: Sidecar, trigger: dict[str, Any]) -> dict[str, Any]:
    """The first function of a DAG begins the transaction, and the second one commits it."""
    if transaction := trigger.get("transaction"):
        sidecar.continue_from(trigger["node"], transaction)
        orders = function(sidecar, trigger, transaction)
        sidecar.commit(transaction)
        return {"read": orders}
    transaction = sidecar.start(trigger["name"])
    if transaction is None:
        return {"is_replay": True}
    return {"read": function(sidecar, trigger, transaction), "transaction": transaction}


def main(place: str, ip: str, routing: str, with_aft: str) -> None:
    store = Sidecar(Path(place) / "ipc") if with_aft else Anna(routing, ip)
    triggers = zmq.Context().socket(zmq.REP)
    triggers.bind(f"ipc://{place}/triggers")
    print("ready", flush=True)
    while True:
        trigger: Any = triggers.recv_json()
        try:
            if isinstance(store, Sidecar):
                triggers.send_json(in_transaction(store, trigger))
            else:
                triggers.send_json({"read": function(store, trigger)})
        except Failed as error:
            triggers.send_json({"error": str(error)})


if __name__ == "__main__":
    main(*sys.argv[1:])
