"""A shop with its own table: each order is paid once and gets one mail, whatever crashes.

Run a worker:     DATABASE_URL=postgres://… PROVIDER_URL=http://… python examples/shop.py
Place an order:   python -c "import shop; shop.place_order('order-17', 'ada', 30)"
"""

import os
import urllib.request

import psycopg

import aft

URL = os.environ["DATABASE_URL"]
TABLES = """
    CREATE TABLE IF NOT EXISTS orders (id text PRIMARY KEY, customer text, amount integer);
    CREATE TABLE IF NOT EXISTS payments (customer text, amount integer, at timestamptz DEFAULT now())"""
worker = aft.Worker(aft.start(URL), "shop")


def call(path: str, message: aft.Message, body: bytes) -> None:
    """The provider ignores a key that it has seen, and a message keeps its id for its whole life."""
    url = os.environ["PROVIDER_URL"] + path
    request = urllib.request.Request(url, body, {"Idempotency-Key": message.idempotency_key})
    urllib.request.urlopen(request, timeout=20).close()


def place_order(order: str, customer: str, amount: int) -> None:
    with psycopg.connect(URL) as db:
        if db.execute("SELECT aft.once(%s)", [order]).fetchone() == (True,):
            db.execute("INSERT INTO orders VALUES (%s, %s, %s)", [order, customer, amount])
            db.execute("SELECT aft.emit('pay', %s, key => %s)", [amount, customer])


@worker.on("pay", threads=4, limit=3, timeout=30, tries=5)
def pay(message: aft.Message) -> None:
    call("/charge", message, message.payload)
    with psycopg.connect(URL) as db:
        if db.execute("SELECT aft.once(%s)", [message.idempotency_key]).fetchone() == (True,):
            db.execute("INSERT INTO payments VALUES (%s, %s)", [message.key, int(message.payload)])
            db.execute("SELECT aft.emit('mail', %s)", [f"{message.key} has paid"])


@worker.on("mail", threads=4)
def mail(message: aft.Message) -> None:
    call("/mail", message, message.payload)


@worker.cron("0 3 * * *", zone="Europe/Berlin")
def report(message: aft.Message) -> None:
    with psycopg.connect(URL) as db:
        [(total,)] = db.execute(
            "SELECT coalesce(sum(amount), 0) FROM payments WHERE now() - at < '24 h'"
        )
    call("/mail", message, b"%d in the last day" % total)


if __name__ == "__main__":
    with psycopg.connect(URL) as db:
        db.execute(TABLES)
    worker.run()
