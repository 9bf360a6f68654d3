"""An address that is a function is asked again after a refused login, and calls wait for that."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import aft
import aft.aio
import pytest

from children import SHARED, Stores, line_of
from daemon import BINARY, until
from pages import ROOT
from postgres_server import Postgres

TYPESCRIPT = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target") / "typescript"


class Login:
    """A store with a user whose password changes."""

    def __init__(self, kind: str, stores: Stores) -> None:
        self.asked: list[str] = []
        self.password = ""
        if kind == "redis":
            self._url = stores.url(kind).replace("//", "//shop:{}@")
        else:
            self._postgres = Postgres()
            stores.stack.callback(self._postgres.close)
            rules = self._postgres.place / "data/pg_hba.conf"
            rules.write_text("host all shop 127.0.0.1/32 scram-sha-256\n" + rules.read_text())
            self._postgres.start().sql("CREATE ROLE shop LOGIN SUPERUSER")
            self._url = self._postgres.url_of("shop:{}")
        self._redis = stores.redis
        self.change("first")

    def address(self) -> str:
        self.asked.append(self.password)
        return self._url.format(self.password)

    def change(self, password: str) -> None:
        self.password = password
        if self._redis:
            rights = ("allkeys", "allchannels", "+@all")
            self._redis.cli("ACL", "SETUSER", "shop", "on", "resetpass", f">{password}", *rights)
        else:
            self._postgres.sql(f"ALTER ROLE shop PASSWORD '{password}'")

    def change_and_disconnect(self, password: str) -> None:
        self.change(password)
        if self._redis:
            self._redis.cli("CLIENT", "KILL", "USER", "shop")
        else:
            ours = "pg_stat_activity WHERE usename = 'shop'"
            self._postgres.sql(f"SELECT pg_terminate_backend(pid) FROM {ours}")


@pytest.fixture(params=SHARED)
def login(request: pytest.FixtureRequest, stores: Stores) -> Login:
    return Login(request.param, stores)


def test_each_call_waits_for_the_new_password(login: Login) -> None:
    def put_with_asyncio() -> None:
        async def put() -> None:
            async with await aft.aio.start(login.address) as other:
                await other.get("count")
                login.change_and_disconnect("for-asyncio")
                await other.put("awaited", b"1")

        asyncio.run(put())

    with aft.start(login.address) as client:
        calls: list[Callable[[], Any]] = [
            lambda: client.put_many({"kept": b"1", "deleted": b"1"}),
            lambda: client.delete("deleted"),
            lambda: client.run(lambda txn: txn.increment("count"), id="once"),
            lambda: client.get("count", fresh=True),
        ]
        for number, call in enumerate(calls):
            client.get("count")
            login.change_and_disconnect(f"password-{number}")
            call()
        assert login.asked == ["first", *(f"password-{number}" for number in range(len(calls)))]
        put_with_asyncio()
        found = [client.get(key, fresh=True) for key in ("kept", "deleted", "count", "awaited")]
        assert found == [b"1", None, b"1", b"1"]


@contextlib.contextmanager
def consuming(client: aft.Client[bytes]) -> Iterator[None]:
    """Wait for messages in a thread. Their hints need a further connection."""
    done = threading.Event()

    def consume() -> None:
        while not done.is_set():
            list(client.consume("mails", "sender", wait=1))

    with ThreadPoolExecutor() as threads:
        consumer = threads.submit(consume)
        try:
            yield
        finally:
            done.set()
        consumer.result()


def test_a_refused_login_counts_while_a_connection_lives(login: Login) -> None:
    with aft.start(login.address) as client:
        client.declare_group("mails", "sender", shared=True)
        login.change("second")
        with consuming(client):
            until(lambda: client.put("key", b"1") or "second" in login.asked, 60)
        assert login.asked == ["first", "second"]


NODE = """
const lines = require("node:readline").createInterface({ input: process.stdin })[Symbol.asyncIterator]();
const ask = async (question) => (console.log(question), (await lines.next()).value);
(async () => {
    const client = await require(PACKAGE).start(() => ask("address"));
    const read = () => client.get("n", { fresh: true });
    for (const call of [() => client.put("n", "1"), () => client.increment("n"), read]) {
        await client.get("n");
        await ask("disconnect");
        await call();
    }
    await ask("change");
    // The hints of a watch need a further connection.
    const states = client.watch(["n"]);
    await states.next();
    states.next().catch(() => undefined);
    while ((await ask("renewed?")) === "False") await client.put("other", "1");
    console.log(String(await client.get("n")));
    process.exit();
})();
"""


def test_node_waits_for_the_new_password(login: Login) -> None:
    script = NODE.replace("PACKAGE", json.dumps(str(TYPESCRIPT)))
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    environment = {**os.environ, "AFT_BIN": BINARY}
    answers: dict[str, Callable[[], Any]] = {
        "address": login.address,
        "disconnect": lambda: login.change_and_disconnect(f"password-{len(login.asked)}"),
        "change": lambda: login.change("last"),
        "renewed?": lambda: "last" in login.asked,
    }
    with subprocess.Popen(["node", "-e", script], text=True, env=environment, **pipes) as node:
        try:
            line, deadline = line_of(node), time.monotonic() + 90
            while line in answers and time.monotonic() < deadline:
                line = line_of(node, str(answers[line]()))
        finally:
            node.kill()
    assert (line, login.asked) == ("2", ["first", "password-1", "password-2", "password-3", "last"])
