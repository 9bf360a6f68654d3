"""An order reserves an item. If it is not paid in time, the item goes back to the stock.

Run any number of copies of this program. They share the time-outs and the mails.
"""

import functools
import math
import os
import threading
from collections.abc import Callable

import aft

STORE = os.environ.get("STORE_URL", "shop-data")


def declare(client: aft.Client) -> None:
    client.declare_group("timeouts", "shop", shared=True)
    client.declare_group("mails", "mailer", shared=True, deliveries_max=20, dead_letter_topic="failed")


def reserve(txn: aft.Transaction, order: str, seconds: float) -> None:
    txn.add("stock", -1)
    txn.put(f"order/{order}", b"reserved")
    txn.put(f"timeout/{order}", txn.emit("timeouts", order.encode(), delay=seconds).encode())
    # The key keeps the mails of one order in their order.
    txn.emit("mails", f"{order} is reserved".encode(), key=order)


def pay(txn: aft.Transaction, order: str) -> None:
    txn.put(f"order/{order}", b"paid", expected=b"reserved")
    txn.cancel("timeouts", txn[f"timeout/{order}"].decode())
    txn.emit("mails", f"{order} is paid".encode(), key=order)


def time_out(txn: aft.Transaction, message: aft.Message) -> None:
    txn.ack(message)  # The item goes back once, however often the message comes.
    order = message.payload.decode()
    txn.put(f"order/{order}", b"expired", expected=b"reserved")
    txn.add("stock", 1)
    txn.emit("mails", f"{order} has expired".encode(), key=order)


def end_reservations(client: aft.Client, wait: float = math.inf) -> None:
    for message in client.consume("timeouts", "shop", wait=wait):
        try:
            client.run(functools.partial(time_out, message=message))
        except aft.UnexpectedValue:
            continue  # The payment was faster, or another copy has taken the message over.


def send_mails(client: aft.Client, send: Callable[[str, str], None], wait: float = math.inf) -> None:
    for message in client.consume("mails", "mailer", wait=wait):
        # A mail is outside of the transaction and can come again, so the mail server gets its id.
        send(message.idempotency_key, message.payload.decode())


if __name__ == "__main__":
    shop = aft.start(STORE)
    declare(shop)
    threading.Thread(target=end_reservations, args=(shop,), daemon=True).start()
    send_mails(shop, functools.partial(print, flush=True))
