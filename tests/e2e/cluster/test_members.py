"""Who the members are, and that a node calls only them."""

from __future__ import annotations

import select
import socket
from collections.abc import Callable

from anna import Server
from daemon import Daemon, until
from ports import free_offset
from wire import Raw

MIGRATION_PORT = 10000


def shared(server: Server, offset: str, *peers: str) -> tuple[str, ...]:
    store = ("--storage=anna", "--anna-isolation=false", "--anna-routing", server.routing)
    return (*store, "--port-offset", offset, "--peer", ",".join(peers))


def test_peers_have_host_names(start: Callable[..., Daemon], server: Server) -> None:
    offsets = (free_offset(), free_offset())
    peers = [f"localhost:{offset}" for offset in offsets]
    one, two = (start(*shared(server, offset, *peers), name=offset) for offset in offsets)
    until(lambda: two.status()["node"]["members"] == [f"127.0.0.1:{offsets[0]}"])
    with Raw(one.ipc) as first, Raw(two.ipc) as second:
        tid = first.start().id
        first.put({"k": b"v"}, tid)
        assert second.go_on(tid, f"127.0.0.1:{offsets[0]}") == ""
        assert second.get("k", tid) == {"k": b"v"}


def test_a_client_cannot_make_a_node_call_a_stranger(
    start: Callable[..., Daemon], server: Server
) -> None:
    node, stranger = start(*shared(server, free_offset(), "127.255.0.1")), free_offset()
    address = ("127.0.0.1", MIGRATION_PORT + int(stranger))
    with socket.create_server(address) as listener, Raw(node.ipc) as raw:
        assert stranger in raw.go_on("a.0123456789abcdef", f"127.0.0.1:{stranger}")
        node.wait_for_log("peer.not_member")
        assert select.select([listener], [], [], 0)[0] == []
