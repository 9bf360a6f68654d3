"""What the pages presuppose, and what must hold after a page whose blocks show no output.

Most pages begin with a daemon on the embedded store. Each page has a server for each store that its
commands name. A page that needs more has a function here. The page runs at the function's `yield`.
"""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Callable, Iterator

from aft._wire import aft_pb2

from anna import Server
from manifests import program
from ministack import CREDENTIALS, DynamoDb
from page_terminal import Terminal
from postgres_server import Postgres
from redis_server import Redis
from tls import authority, certify

REDIS = "redis://10.0.0.7"
Setup = Callable[[Terminal], Iterator[None]]
_SETUPS: dict[str, Setup] = {}
#: The pages whose readers have only `aft.start`.
_WITHOUT_DAEMON = {
    "README.md",
    *(
        f"docs/{name}.md"
        for name in ("tutorial", "recipes", "dags", "plans", "jobs", "messages", "locks", "watch")
    ),
}


@contextlib.contextmanager
def prepared(terminal: Terminal, page: str, commands: str) -> Iterator[None]:
    """Give the terminal what a page with these commands needs."""
    for sign, serve in _STORES.items():
        if sign in commands:
            serve(terminal)
    terminal.type(
        "unset AFT_IPC_DIR AFT_DATA_DIR AFT_ADMIN" if page in _WITHOUT_DAEMON else "aft sidecar"
    )
    setup = _SETUPS.get(page)
    with contextlib.contextmanager(setup)(terminal) if setup else contextlib.nullcontext():
        yield


def _redis(terminal: Terminal) -> None:
    program("redis-server")
    server = Redis(terminal.place)
    terminal.resources.callback(server.kill)
    terminal.replacements[REDIS] = server.start().url


def _postgres(terminal: Terminal) -> None:
    program("postgres")
    server = Postgres()
    terminal.resources.callback(server.close)
    server.start().sql("CREATE ROLE aft LOGIN")
    server.sql("CREATE DATABASE shop OWNER aft")
    terminal.replacements["aft@10.0.0.7"] = f"aft@127.0.0.1:{server.port}"


def _amazon(terminal: Terminal) -> None:
    """One server has DynamoDB and S3."""
    if "http://127.0.0.1:9000" in terminal.replacements:
        return
    server = DynamoDb(terminal.place / "amazon")
    terminal.resources.callback(server.kill)
    terminal.replacements["http://127.0.0.1:9000"] = server.url
    endpoints = {"AFT_DYNAMODB_ENDPOINT": server.url, "AFT_S3_ENDPOINT": server.url}
    for name, text in (CREDENTIALS | endpoints | {"AWS_REGION": "us-east-1"}).items():
        terminal.succeed(f"export {name}={text}")


def _anna(terminal: Terminal) -> None:
    server = Server()
    terminal.resources.callback(server.kill)
    terminal.replacements["--anna-routing 10.0.0.7"] = f"--anna-routing {server.routing}"


#: A text in the commands of a page, and the function that starts the server for it.
_STORES = {
    REDIS: _redis,
    "postgres://aft@10.0.0.7/shop": _postgres,
    "--storage dynamodb": _amazon,
    "--storage s3": _amazon,
    "--anna-routing 10.0.0.7": _anna,
}


def _page(name: str) -> Callable[[Setup], Setup]:
    return lambda setup: _SETUPS.setdefault(name, setup)


def _certificates(terminal: Terminal) -> None:
    authority(terminal.directory, "authority")
    certify(terminal.directory, "server", "authority")


@_page("docs/install.md")
def _install(terminal: Terminal) -> Iterator[None]:
    (terminal.directory / "logo.png").write_bytes(bytes(range(256)))
    yield
    terminal.succeed("cmp logo.png copy.png")


@_page("docs/api.md")
def _api(terminal: Terminal) -> Iterator[None]:
    _certificates(terminal)
    yield


@_page("docs/cluster.md")
def _cluster(terminal: Terminal) -> Iterator[None]:
    yield
    terminal.succeed("aft health --status | grep '\"drained\": *true'")


@_page("docs/from-the-original.md")
def _from_the_original(terminal: Terminal) -> Iterator[None]:
    value = aft_pb2.KeyValuePair(key="greeting", value=b"hello from the original", tid="t", timestamp=7)
    record = aft_pb2.TransactionRecord(id="t", timestamp=7, status="COMMITTED", writeSet=["greeting"])
    for name, message in (("greeting", value), ("transactions/t-7", record)):
        command = ["redis-cli", "-u", terminal.here(REDIS), "-x", "SET", name]
        subprocess.run(command, input=message.SerializeToString(), capture_output=True, check=True)
    yield


@_page("docs/plans.md")
def _plans(terminal: Terminal) -> Iterator[None]:
    yield
    terminal.python("assert client.get('order/18/bill') == b'30'")


@_page("README.md")
def _readme(terminal: Terminal) -> Iterator[None]:
    yield
    terminal.python("assert [value for _, value in client.items(order)] == ['lamp', 30, 'confirmed']")


@_page("docs/python-api.md")
def _python_api(terminal: Terminal) -> Iterator[None]:
    terminal.given = "from aft.testing import FakeAft"
    yield


def _serve_the_network(terminal: Terminal) -> None:
    _certificates(terminal)
    token = "a-token-for-this-test-only"
    (terminal.directory / "tokens.toml").write_text(f'[[token]]\nname = "shop"\ntoken = "{token}"\n')
    terminal.replacements["aft.example.com:8080"] = terminal.here("127.0.0.1:8080")
    terminal.type(f"""
        export SHOP_TOKEN={token}
        aft sidecar --grpc 127.0.0.1:7654
        aft sidecar --ipc-dir /tmp/tls --storage memory --admin 127.0.0.1:0 --http 127.0.0.1:8080 \\
            --tls-cert server.pem --tls-key server.key --tokens tokens.toml
    """)


_CLIENT_GIVEN = """
import logging, os, aft, pytest
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

event_id, other_id = aft.new_id(), aft.new_id()
photo, counter, price = b"photo", Mock(), lambda order: b"30"
executor, other_client = ThreadPoolExecutor(), aft.Client()

def function(txn):
    txn.put("stock", b"9")
    txn.put("sold", b"1")
"""

_CLIENT_AFTERWARDS = """
assert left == 9
assert client.get_many(["visits", "leader", "price/lamp"]) == {
    "visits": b"11", "leader": b"you", "price/lamp": b"30"
}
for one in (near, remote):
    one.put("greeting", b"hello")

fake = FakeAft()
aft.use(fake.client())
test_an_order(fake)
"""


@_page("python/README.md")
def _client(terminal: Terminal) -> Iterator[None]:
    _serve_the_network(terminal)
    terminal.given = _CLIENT_GIVEN
    yield
    terminal.python(_CLIENT_AFTERWARDS)
