"""What a token allows: its keys, its own transactions, and the admin endpoint."""

from __future__ import annotations

import contextlib
import http.client
import select
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import aft
import grpc
import pytest

from cluster import at, on_this_machine
from daemon import Daemon, Served, run, until
from grpc_client import Grpc
from http_api import Http

#: A service mesh forwards the requests of other machines from this address.
MESH = "127.0.0.6"
#: The name and the rights of each token.
ENTRIES = {
    "shop": ("shop", 'prefixes = ["order/"]'),
    "shop-next": ("shop", 'prefixes = ["order/"]'),
    "rival": ("rival", ""),
    "reader": ("reader", "read-only = true"),
    "trusted": ("trusted", "all-transactions = true"),
    "operator": ("operator", "prefixes = []\nadmin = true"),
}


def token(name: str) -> str:
    return f"{name}-0123456789abcdef"


@pytest.fixture
def tokens(place: Path) -> str:
    """The option for a file with all tokens."""
    entries = (
        f'[[token]]\nname = "{name}"\ntoken = "{token(one)}"\n{rights}\n'
        for one, (name, rights) in ENTRIES.items()
    )
    (place / "tokens").write_text("".join(entries))
    return f"--tokens={place / 'tokens'}"


@pytest.fixture
def daemon(start: Callable[..., Daemon], tokens: str) -> Daemon:
    return start("--storage=memory", "--grpc=127.0.0.1:0", "--http=127.0.0.1:0", tokens)


@pytest.fixture(params=["grpc", "http"])
def client_of(request: pytest.FixtureRequest, daemon: Daemon) -> Iterator[Callable[[str], aft.Client]]:
    with contextlib.ExitStack() as clients:

        def client_of(name: str) -> aft.Client:
            credentials = aft.Credentials(token=token(name))
            client = aft.Client(daemon.url(request.param), credentials=credentials, deadline=60)
            return clients.enter_context(client)

        yield client_of


def test_a_token_opens_its_keys_only(client_of: Callable[[str], aft.Client]) -> None:
    shop, reader = client_of("shop"), client_of("reader")
    shop.put("order/1", b"lamp")
    assert reader.get("order/1") == b"lamp"
    for forbidden in (
        lambda: shop.get_many(["order/1", "cart/1"]),
        lambda: shop.put("cart/1", b""),
        lambda: list(shop.scan("")),
        lambda: shop.run(lambda txn: txn.emit("topic", b"")),
        lambda: reader.delete("order/1"),
        lambda: client_of("operator").get("order/1"),
        lambda: client_of("stranger").get("order/1"),
    ):
        with pytest.raises(aft.AccessDenied):
            forbidden()
    assert list(reader.scan("", values=True)) == [("order/1", b"lamp")]


def test_each_owner_has_its_own_ids_and_results(
    daemon: Daemon, client_of: Callable[[str], aft.Client]
) -> None:
    for id_ in ("event-1", aft.new_id()):
        # Not even a commit without writes uses up the id of another owner.
        assert not client_of("reader").run(lambda txn: None, id=id_).replayed
        assert not client_of("shop").run(lambda txn: "of the shop", id=id_).replayed
        assert not client_of("rival").run(lambda txn: "of the rival", id=id_).replayed
        # A second token with the same name replaces the first one without a loss.
        assert client_of("shop-next").run(lambda txn: "again", id=id_).value == "of the shop"
        with aft.Client(daemon.ipc) as local:
            assert not local.run(lambda txn: "local", id=id_).replayed
        assert client_of("trusted").run(lambda txn: "again", id=id_).value == "local"


@pytest.mark.parametrize("id_", [None, "event-1"])
def test_a_transaction_is_out_of_reach_for_other_owners(
    daemon: Daemon, client_of: Callable[[str], aft.Client], id_: str | None
) -> None:
    bearer = {"authorization": f"Bearer {token('rival')}"}
    with client_of("shop").transaction(id_) as txn:
        txn.put("order/1", b"first half")
        path, attempt = f"/v1/transactions/{txn.attempt}", str(txn.attempt)
        over_http = Http(daemon)
        for method, rest in [("GET", "keys/order/1"), ("PUT", "keys/order/3"), ("POST", "commit")]:
            assert over_http(method, f"{path}/{rest}", None, bearer).code == "ABORTED"
        assert over_http("POST", f"{path}/abort", None, bearer).status == 204
        with Grpc(daemon.url("grpc").removeprefix("grpc://"), **bearer) as over_grpc:
            calls: list[tuple[str, str, dict[str, Any]]] = [
                ("aft.v1.Aft", "Get", {"attempt": attempt, "keys": ["order/1"]}),
                ("aft.v1.Aft", "Put", {"attempt": attempt, "changes": [{"key": "order/3"}]}),
                ("aft.v1.Aft", "Commit", {"attempt": attempt}),
                ("Aft", "Read", {"tid": attempt, "pairs": [{"key": "order/1"}]}),
            ]
            for service, method, fields in calls:
                with pytest.raises(grpc.RpcError) as refused:
                    over_grpc.call(service, method, **fields)
                assert refused.value.code() == grpc.StatusCode.ABORTED
            over_grpc.call("aft.v1.Aft", "Abort", attempt=attempt)
            over_grpc.call("aft.v1.Aft", "Start", id=txn.id)
        assert client_of("rival").get("order/1") is None
        txn.put("order/2", b"second half")
    assert list(client_of("rival").scan("order/")) == ["order/1", "order/2"]


def test_a_nested_call_does_not_borrow_the_rights_of_another_token(
    client_of: Callable[[str], aft.Client],
) -> None:
    with client_of("rival").transaction(), pytest.raises(aft.AccessDenied):
        client_of("reader").run(lambda txn: txn.put("a", b""))


@contextlib.contextmanager
def through_a_mesh(daemon: Served) -> Iterator[str]:
    """Give an address whose connections reach the admin endpoint as those of another machine."""
    admin = ("127.0.0.1", int(daemon.admin_address.rpartition(":")[2]))

    def forward(client: socket.socket, *_: object) -> None:
        with socket.create_connection(admin, source_address=(MESH, 0)) as server:
            other = {client: server, server: client}
            while data := (sender := select.select(other, [], [])[0][0]).recv(65_536):
                other[sender].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), forward) as mesh:
        threading.Thread(target=mesh.serve_forever).start()
        try:
            yield f"127.0.0.1:{mesh.server_address[1]}"
        finally:
            mesh.shutdown()


def status_of(daemon: Served, path: str, name: str = "", sender: str = MESH, **headers: str) -> int:
    port = int(daemon.admin_address.rpartition(":")[2])
    connection = http.client.HTTPConnection("127.0.0.1", port, 60, source_address=(sender, 0))
    with contextlib.closing(connection):
        headers |= {"authorization": f"Bearer {token(name)}"} if name else {}
        connection.request("GET", path, headers=headers)
        return connection.getresponse().status


@pytest.mark.parametrize("kind", ["sidecar", "manager", "lb"])
@pytest.mark.own_network
def test_other_machines_see_only_probes_and_metrics_without_a_token(
    place: Path, tokens: str, kind: str
) -> None:
    @contextlib.contextmanager
    def serving(*options: str) -> Iterator[Served]:
        ((name, _),) = on_this_machine(1)
        own = {
            "sidecar": ["--storage=memory", f"--ipc-dir={place / 'ipc'}"],
            "lb": ["--peer=127.0.0.1:9"],
        }
        daemon = Served(
            place / "log", [kind, *at(name), *own.get(kind, []), "--admin", "0.0.0.0:0", *options]
        )
        try:
            yield daemon.wait_until_ready()
        finally:
            daemon.kill()

    with serving() as closed:
        assert {status_of(closed, path) for path in ("/livez", "/readyz", "/metrics")} <= {200, 503}
        assert [status_of(closed, path, "operator") for path in ("/status", "/inspect")] == [403, 403]
        here = ({}, {"host": "site.example"}, {"forwarded": "for=10.0.0.7"})
        assert [status_of(closed, "/status", "", "127.0.0.1", **one) for one in here] == [200, 403, 403]
        assert run("log-level", "warn", AFT_ADMIN=closed.admin_address).returncode == 0
    with serving("--insecure-listen") as opened:
        assert status_of(opened, "/status") == 200
    with serving(tokens) as guarded:
        assert status_of(guarded, "/metrics") == 200
        expected = {"": 401, "stranger": 401, "rival": 403, "operator": 200}
        assert {name: status_of(guarded, "/status", name) for name in expected} == expected
        if kind == "sidecar":
            inspect = ("inspect", "--node", guarded.admin_address.replace("0.0.0.0", "127.0.0.1"))
            assert run(*inspect).returncode == 0, "this machine needs no token"
            with through_a_mesh(guarded) as address:
                assert "--token" in run("inspect", "--node", address).stderr
                assert run("inspect", "--node", address, AFT_TOKEN=token("operator")).returncode == 0
            (place / "tokens").write_text(f'[[token]]\nname = "new"\ntoken = "{token("new")}"')
            until(lambda: status_of(guarded, "/status", "operator") == 401, 60)


def test_the_last_token_can_be_revoked(daemon: Daemon, place: Path) -> None:
    bearer = {"authorization": f"Bearer {token('rival')}"}
    assert Http(daemon)("GET", "/v1/keys", None, bearer).status == 200
    (place / "tokens").write_text("# All tokens are revoked.\n")
    until(lambda: Http(daemon)("GET", "/v1/keys", None, bearer).status == 401, 60)


def test_a_reader_changes_no_outcome(start: Callable[..., Daemon], place: Path) -> None:
    entry = '[[token]]\nname = "shop"\ntoken = "{}"\nread-only = {}\n'
    (place / "both").write_text(entry.format(token("w"), "false") + entry.format(token("r"), "true"))
    call = Http(start("--storage=memory", "--http=127.0.0.1:0", f"--tokens={place / 'both'}"))
    writer, reader = ({"authorization": f"Bearer {token(name)}"} for name in "wr")

    def begin(who: dict[str, str], id_: str) -> str:
        return (
            "/v1/transactions/" + call("POST", "/v1/transactions", {"id": id_}, who).json["transaction"]
        )

    assert call("POST", begin(reader, "event-1") + "/commit", None, reader).status == 200
    running = begin(writer, "event-1")
    assert call("PUT", f"{running}/keys/a", b"half", writer).status == 204
    for end in ("commit", "abort"):
        assert call("POST", f"{running}/{end}", None, reader).code == "FORBIDDEN"
    assert call("GET", "/v1/keys/a", None, reader).status == 404
    assert call("POST", f"{running}/commit", None, writer).status == 200
