"""Runs the transactions of `aft bench workload --over program` with libraries for Python.

rivals.py sqlite DIRECTORY    SQLite, with a durable commit
rivals.py dbos DIRECTORY      a DBOS workflow with one transaction for each id, on SQLite
rivals.py aft URL             the Python client of aft, serializable and once for each id
rivals.py nodes URL,URL,...   the same on any number of nodes, but read-atomic
rivals.py ipc DIRECTORY       any sidecar with the sockets of the original AFT

The benchmark starts one process for each client. The process writes the line `ok` when it is ready.
Then it reads one request in each line, and writes one reply. Values are in base64.

begin ID           ok    (gives up the attempt before, if that one has not ended)
read KEY           ok VALUE
write KEY VALUE    ok
commit             ok

The reply `refused REASON` ends an attempt without an effect. The benchmark then begins a new one.
"""

from __future__ import annotations

import itertools
import os
import random
import sqlite3
import sys
from base64 import b64decode, b64encode
from collections.abc import Callable
from pathlib import Path
from typing import Any

Read = Callable[[str], bytes]
Write = Callable[[str, bytes], object]
#: Runs the steps of one attempt at an id, and commits.
Rival = Callable[[str], None]

TABLE = "CREATE TABLE IF NOT EXISTS kv (key TEXT PRIMARY KEY, value BLOB)"
READ = "SELECT value FROM kv WHERE key = ?"
WRITE = "INSERT OR REPLACE INTO kv VALUES (?, ?)"
LOCK_WAIT_S = 100


class Refused(Exception):
    """The attempt has no effect."""


class GivenUp(Exception):
    """A new attempt begins. The argument is its id."""


def reply(text: str) -> None:
    print(text, flush=True)


def request() -> list[str]:
    return sys.stdin.readline().split() or sys.exit()


def steps(read: Read, write: Write) -> None:
    """Confirm the begin of an attempt, and serve its requests until the commit."""
    reply("ok")
    while True:
        match request():
            case ["read", key]:
                reply(f"ok {b64encode(read(key)).decode()}")
            case ["write", key, value]:
                write(key, b64decode(value))
                reply("ok")
            case ["begin", id_]:
                raise GivenUp(id_)
            case _:
                return


def sqlite(directory: str) -> Rival:
    database = sqlite3.connect(Path(directory, "sqlite"), LOCK_WAIT_S, isolation_level=None)
    database.executescript(f"PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; {TABLE}")

    def attempt(_: str) -> None:
        with database:
            database.execute("BEGIN IMMEDIATE")
            steps(
                lambda key: database.execute(READ, (key,)).fetchone()[0],
                lambda key, value: database.execute(WRITE, (key, value)),
            )

    return attempt


def dbos(directory: str) -> Rival:
    from dbos import DBOS, SetWorkflowID, SQLAlchemyDatasource

    url = f"sqlite:///{directory}/dbos"
    DBOS(config={"name": "rival", "system_database_url": f"{url}-system", "log_level": "CRITICAL",
                 "executor_id": str(os.getpid())})  # fmt: skip
    source = SQLAlchemyDatasource.create(url)
    with source.engine.begin() as connection:
        connection.exec_driver_sql(TABLE)
    tries, begun = itertools.count(), set()

    @source.transaction
    def transaction(id_: str) -> None:
        # DBOS repeats a transaction after a conflict. Here, the benchmark has to do that.
        if id_ in begun:
            raise Refused("conflict")
        begun.add(id_)
        execute = source.sql_session().connection().exec_driver_sql
        steps(
            lambda key: execute(READ, (key,)).scalar_one(),
            lambda key, value: execute(WRITE, (key, value)),
        )

    @DBOS.workflow()
    def workflow(id_: str) -> None:
        transaction(id_)

    def attempt(id_: str) -> None:
        # DBOS stores the error of an attempt that was given up, so the next one needs another id.
        id_ = f"{id_}-{next(tries)}"
        begun.clear()
        with SetWorkflowID(id_):
            workflow(id_)

    DBOS.launch()
    return attempt


def sidecars(urls: str, isolation: Any, has_ids: bool) -> Rival:
    import aft

    nodes = [aft.Client(url, isolation=isolation, commit_deadline=1) for url in urls.split(",")]

    def found(txn: aft.Transaction, key: str) -> bytes:
        if (value := txn.get(key)) is None:
            raise Refused("this node has not seen the first values yet")
        return value

    def attempt(id_: str) -> None:
        # Each transaction takes any node, as with a load balancer that has not noticed a failure.
        node, *others = random.sample(nodes, len(nodes))
        try:
            with node.transaction(id_ if has_ids else None) as txn:
                steps(lambda key: found(txn, key), txn.put)
        except (aft.RetryableError, aft.SidecarUnavailable) as error:
            raise Refused(error.message) from error
        except aft.OutcomeUnknown as unknown:
            if [*others, node][0].resolve(unknown.id or "", deadline=60) is aft.Outcome.ABORTED:
                raise Refused("the node has died") from unknown

    return attempt


RIVALS: dict[str, Callable[[str], Rival]] = {
    "sqlite": sqlite,
    "dbos": dbos,
    "aft": lambda urls: sidecars(urls, "serializable", has_ids=True),
    "nodes": lambda urls: sidecars(urls, "read-atomic", has_ids=True),
    "ipc": lambda directory: sidecars(directory, "read-atomic", has_ids=False),
}


def main() -> None:
    name, where = sys.argv[1:]
    attempt, id_ = RIVALS[name](where), None
    reply("ok")
    while True:
        begun, id_ = id_ or request()[1], None
        try:
            attempt(begun)
            reply("ok")
        except GivenUp as given_up:
            (id_,) = given_up.args
        except Refused as refused:
            reply(f"refused {refused}")


if __name__ == "__main__":
    main()
