"""The rows whose commits wait for the disk."""

from __future__ import annotations

import sqlite3
from functools import partial
from typing import Any

import psycopg

from benchmark import servers, work
from benchmark.figure import RATE, Figure
from benchmark.rig import Rig
from benchmark.timing import PROCESSES, Work, crowds, medians_us

TABLE = "CREATE TABLE accounts (name text PRIMARY KEY, balance bigint NOT NULL DEFAULT 0)"


def _sqlite_transfer(database: sqlite3.Connection) -> None:
    payer, payee = work.two_accounts()
    with database:
        database.execute("BEGIN IMMEDIATE")
        query = "SELECT name, balance FROM accounts WHERE name IN (?, ?)"
        balances = dict(database.execute(query, (payer, payee)))
        changes = [(balances[payer] - 1, payer), (balances[payee] + 1, payee)]
        database.executemany("UPDATE accounts SET balance = ? WHERE name = ?", changes)


def embedded(rig: Rig) -> list[Figure]:
    """A transfer on the embedded store."""
    client = rig.sidecar(f"--data-dir={rig.place}/data")
    database = sqlite3.connect(rig.place / "accounts.sqlite")
    rig.callback(database.close)
    for statement in (
        "PRAGMA journal_mode = WAL",
        "PRAGMA synchronous = FULL",
        f"{TABLE} WITHOUT ROWID",
    ):
        database.execute(statement)
    with database:
        database.executemany("INSERT INTO accounts (name) VALUES (?)", zip(work.ACCOUNTS, strict=True))
    own, peer = medians_us(
        rig.effort, partial(work.transfer, client), partial(_sqlite_transfer, database)
    )
    title = "transfer on the embedded store"
    return [Figure(title, "us", own, "SQLite in the process, synced", peer, at_most=1.5)]


def _sql_transfer(database: psycopg.Connection[Any]) -> None:
    payer, payee = work.two_accounts()
    database.execute("INSERT INTO done (id) VALUES (%s)", (work.new_id(),))
    # Locks in the order of the names cannot deadlock.
    query = "SELECT name, balance FROM accounts WHERE name IN (%s, %s) ORDER BY name FOR UPDATE"
    balances = dict(database.execute(query, (payer, payee)).fetchall())
    database.execute(
        "UPDATE accounts SET balance = CASE WHEN name = %s THEN %s ELSE %s END WHERE name IN (%s, %s)",
        (payer, balances[payer] - 1, balances[payee] + 1, payer, payee),
    )
    database.commit()


def postgres(rig: Rig) -> list[Figure]:
    """Many processes make transfers under ids on PostgreSQL."""
    url = rig.enter_context(servers.postgres())
    client = rig.sidecar("--storage=postgres", f"--postgres-url={url}", "--create")
    with psycopg.connect(url) as database:
        database.execute(f"{TABLE}; CREATE TABLE done (id text PRIMARY KEY)")
        database.execute("INSERT INTO accounts (name) SELECT unnest(%s::text[])", (work.ACCOUNTS,))
    own, peer = crowds(
        rig.effort,
        lambda _: (partial(work.transfer_once, client), partial(_sql_transfer, psycopg.connect(url))),
    )
    title = f"transfers under ids on PostgreSQL, {PROCESSES} processes"
    return [Figure(title, RATE, own.per_s, "the same in SQL, by psycopg", peer.per_s, at_least=1)]


def sql_emit(rig: Rig) -> list[Figure]:
    """Many connections commit orders with `aft.emit`, and a sync takes 5 ms."""
    url = rig.enter_context(servers.postgres("--commit_delay=5000", "--commit_siblings=0"))
    client = rig.sidecar("--storage=postgres", f"--postgres-url={url}", "--create")
    # From the first consumer on, each commit notes its messages for the ready lists.
    list(client.consume("pay", "shop"))
    with psycopg.connect(url) as database:
        database.execute("CREATE TABLE orders (id bigserial PRIMARY KEY)")
        database.execute("CREATE TABLE outbox (id bigserial PRIMARY KEY, payload text, key text)")

    def connect(number: int) -> list[Work]:
        database = psycopg.connect(url)

        def order(send: bytes) -> None:
            database.execute("INSERT INTO orders DEFAULT VALUES")
            database.execute(send, [f"customer-{number}"])
            database.commit()

        return [
            partial(order, b"SELECT aft.emit('pay', '30', key => %s)"),
            partial(order, b"INSERT INTO outbox (payload, key) VALUES ('30', %s)"),
        ]

    own, peer = crowds(rig.effort, connect)
    title = f"orders with a message from SQL, {PROCESSES} connections, a sync of 5 ms"
    return [Figure(title, RATE, own.per_s, "a row in an outbox table", peer.per_s, at_least=0.5)]
