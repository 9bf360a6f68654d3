"""The programs that use `aft.emit` and `aft.once`: those of the manual, and the shop."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import aft
import pytest

from daemon import BINARY, until
from pages import ROOT, blocks_of
from postgres_server import Postgres

MODELS = """
from django.db import models

class Order(models.Model):
    amount = models.IntegerField()

class Total(models.Model):
    sum = models.IntegerField()
"""
#: A second delivery of the same message, after the test of the manual.
AGAIN = """
    seen = []
    client = aft.client()
    place_order(5)
    for message in client.consume("sales", "shop"):
        count(message)
        count(message)
        seen.append(message.payload)
    assert seen == [b"5"]
"""
#: Further methods of the manual's class of tests.
MORE_DJANGO_TESTS = """
    def test_the_worker_of_the_real_database_is_refused(self):
        import jobs
        self.assertRaisesRegex(aft.InvalidRequest, "real database", jobs.worker.drain)

    def test_jobs_get_new_connections_for_dead_ones(self):
        from asgiref.sync import sync_to_async
        from jobs import sql

        def lose_connection(message):
            Total.objects.create(sum=1)
            sql("SELECT pg_terminate_backend(pg_backend_pid())")

        self.worker.on("plain", tries=2)(lose_connection)
        self.worker.on("async", tries=2)(sync_to_async(lose_connection))
        sql("SELECT aft.emit('plain', 1), aft.emit('async', 1)")
        self.worker.drain()
        self.assertEqual(Total.objects.count(), 4)

    def test_the_queries_of_coroutines_do_not_wait_for_each_other(self):
        import threading
        from asgiref.sync import sync_to_async
        from jobs import sql
        together = threading.Barrier(2)

        def meet(message):
            if message.payload == b"1":
                sql("SELECT aft.emit('async', 2)")
            try:
                together.wait(60)
            finally:
                self.worker.stop()
            Total.objects.create(sum=1)
            connection.close()

        self.worker.on("async", threads=2, tries=1)(sync_to_async(meet))
        sql("SELECT aft.emit('async', 1)")
        self.worker.run()
        self.assertEqual(Total.objects.count(), 2)
"""
#: Runs the shop with a short lease and short pauses, so that the test does not wait for them.
QUICK_SHOP = """
import functools, runpy, aft
aft.Worker.on = functools.partialmethod(aft.Worker.on, pause=0.05)
aft.Worker = functools.partial(aft.Worker, lease=4)
runpy.run_module("shop", run_name="__main__")
"""
#: The nightly job alone. The worker's own tests cover schedules.
NIGHT = """
import shop, types
shop.report(types.SimpleNamespace(idempotency_key="night"))
"""


@pytest.fixture
def server() -> Iterator[Postgres]:
    with contextlib.closing(Postgres()) as server:
        yield server.start()


def environment(server: Postgres, **more: str) -> dict[str, str]:
    paths = [str(ROOT / "python/examples"), *os.environ.get("PYTHONPATH", "").split(os.pathsep)]
    own = {"DATABASE_URL": server.url, "AFT_BIN": str(BINARY), "PYTEST_ADDOPTS": ""}
    return os.environ | own | {"PYTHONPATH": os.pathsep.join(filter(None, paths))} | more


def run_manual(place: Path, module: str, total: str, variables: dict[str, str], *options: str) -> None:
    """Run the manual's test of a module twice in one process, each time with a duplicate."""
    files = {block.file_name: block.text for block in blocks_of("docs/sql.md")}
    (place / f"{module}.py").write_text(files[f"{module}.py"])
    test = f"from {module} import count\n{files[f'test_{module}.py']}{AGAIN}{total}"
    for name in ("first", "second"):
        (place / f"test_{name}.py").write_text(test)
    command = [sys.executable, "-m", "pytest", "-p", "aft.testing.plugin", *options]
    variables = variables | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=place, env=variables, capture_output=True, text=True, check=False)
    assert " 2 passed" in done.stdout, done.stdout + done.stderr


def test_the_manual_with_sqlalchemy(server: Postgres, place: Path) -> None:
    server.sql("CREATE TABLE orders (amount integer); CREATE TABLE totals AS SELECT 0 AS sum")
    total = """
    with engine.begin() as db:
        assert db.exec_driver_sql("UPDATE totals SET sum = sum - 35 RETURNING sum").scalar() == 0
"""
    run_manual(place, "orders", total, environment(server))
    assert server.sql("SELECT sum(amount) FROM orders") == "70"


def test_the_manual_with_django(server: Postgres, place: Path) -> None:
    (place / "shop").mkdir()
    (place / "shop/__init__.py").touch()
    (place / "shop/models.py").write_text(MODELS)
    database = {"NAME": "postgres", "USER": "postgres", "HOST": "127.0.0.1", "PORT": server.port}
    databases = {"default": {"ENGINE": "django.db.backends.postgresql", **database}}
    (place / "settings.py").write_text(f"INSTALLED_APPS = ['shop']\nDATABASES = {databases}")
    total = "    assert Total.objects.get().sum == 35\n"
    run_manual(place, "jobs", total, environment(server), "-p", "pytest_django.plugin", "--ds=settings")
    (tests,) = (block.text for block in blocks_of("docs/sql.md") if block.file_name == "tests.py")
    (place / "tests.py").write_text(tests + MORE_DJANGO_TESTS)
    command = [sys.executable, "-m", "django", "test", "tests", "--noinput", "--settings=settings"]
    done = subprocess.run(
        command, cwd=place, env=environment(server), capture_output=True, text=True, check=False
    )
    assert (done.returncode, "Ran 4 tests" in done.stderr) == (0, True), done.stderr
    # The module's own client has opened the real database, and no test has used it.
    assert server.sql("SELECT count(*) FROM aft.versions") == "0"


class Provider(ThreadingHTTPServer):
    """Charges and mails once for each idempotency key. A charge takes effect before its answer."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), ProviderCall)
        self.effects: dict[str, dict[str, bytes]] = {"/charge": {}, "/mail": {}}
        self.calls: Counter[str] = Counter()
        self.charging: list[str] = []
        self.answers = threading.Event()
        #: The provider takes this amount, and answers with an error.
        self.unlucky = b""

    def handle_error(self, *_: object) -> None:
        """A killed worker takes no answer."""


class ProviderCall(BaseHTTPRequestHandler):
    server: Provider

    def do_POST(self) -> None:
        key = self.headers["Idempotency-Key"]
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.effects[self.path].setdefault(key, body)
        self.server.calls[key] += 1
        if self.path == "/charge":
            self.server.charging.append(key)
            self.server.answers.wait()
            self.server.charging.remove(key)
        self.send_response(503 if body == self.server.unlucky else 200)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


class Shop:
    """The processes of `shop.py`, and what they have done."""

    def __init__(self, server: Postgres, stack: contextlib.ExitStack) -> None:
        self.server = server
        self.stack = stack
        self.provider = stack.enter_context(Provider())
        threading.Thread(target=self.provider.serve_forever, daemon=True).start()
        stack.callback(self.provider.shutdown)
        stack.callback(self.provider.answers.set)
        self.amounts: list[int] = []

    def python(self, code: str) -> subprocess.Popen[bytes]:
        variables = environment(
            self.server, PROVIDER_URL=f"http://127.0.0.1:{self.provider.server_port}"
        )
        process = self.stack.enter_context(subprocess.Popen([sys.executable, "-c", code], env=variables))
        self.stack.callback(process.kill)
        return process

    def order_until_busy(self) -> None:
        """Place six orders, each of them twice, and wait until three of them are being charged."""
        self.provider.answers.clear()
        new = range(len(self.amounts) + 1, len(self.amounts) + 7)
        self.amounts += new
        code = (
            f"import shop\nfor n in [*{new}] * 2: shop.place_order(f'order-{{n}}', f'customer-{{n}}', n)"
        )
        assert self.python(code).wait() == 0
        until(lambda: len(self.provider.charging) >= 3, 60)
        assert len(self.provider.charging) == 3

    def settle(self, unpaid: int = 0) -> None:
        """Let the provider answer, and check the sums."""
        self.provider.answers.set()
        paid = [amount for amount in self.amounts if amount != unpaid]
        until(lambda: len(self.receipts()) >= len(paid), 60)
        assert sorted(map(int, self.provider.effects["/charge"].values())) == self.amounts
        assert sorted(map(int, self.server.sql("SELECT amount FROM payments").split())) == paid
        assert self.receipts() == sorted(b"customer-%d has paid" % amount for amount in paid)

    def receipts(self) -> list[bytes]:
        """The mails without the report, which comes if the test runs at night."""
        return sorted(mail for mail in [*self.provider.effects["/mail"].values()] if b"paid" in mail)


def test_the_sums_of_the_shop_are_exact(server: Postgres) -> None:
    with contextlib.ExitStack() as stack:
        shop = Shop(server, stack)
        first = shop.python(QUICK_SHOP)
        until(lambda: server.sql("SELECT to_regclass('payments')"), 60)

        # A deployment repeats no call.
        shop.order_until_busy()
        first.terminate()
        second = shop.python(QUICK_SHOP)
        shop.settle()
        assert first.wait() == 0
        assert set(shop.provider.calls.values()) == {1}

        shop.order_until_busy()
        second.kill()
        second.wait()
        shop.provider.answers.set()
        workers = [shop.python(QUICK_SHOP), shop.python(QUICK_SHOP)]
        shop.settle()
        assert max(shop.provider.calls.values()) > 1

        # Two workers have eight threads, and share the limit.
        shop.order_until_busy()
        server.kill()
        shop.provider.answers.set()
        server.start()
        shop.settle()

        client = stack.enter_context(aft.start(server.url))
        unlucky = len(shop.amounts) + 1
        shop.provider.unlucky = b"%d" % unlucky
        shop.order_until_busy()
        shop.settle(unpaid=unlucky)
        until(lambda: client.groups("pay")[0].dead_letters == 1, 60)
        shop.provider.unlucky = b""
        assert client.redrive("pay", "shop") == 1
        shop.settle()

        assert [worker.poll() for worker in workers] == [None, None]
        assert shop.python(NIGHT).wait() == 0
        assert b"%d in the last day" % sum(shop.amounts) in shop.provider.effects["/mail"].values()
