"""The rows for the ways into a sidecar. The store is in memory, and the peer is a floor."""

from __future__ import annotations

import os
import socket
from functools import partial

import aft

from benchmark import servers, work
from benchmark.figure import RATE, Figure
from benchmark.rig import Rig
from benchmark.timing import PROCESSES, Work, medians_us

QUESTION = bytes(32)


def _bare_exchange(rig: Rig, value: bytes) -> Work:
    """Give work that fetches a value from another Python process over a Unix socket."""

    def answer(connection: socket.socket) -> None:
        while connection.recv(len(QUESTION)):
            connection.sendall(value)

    path = str(rig.place / "floor")
    rig.serve(socket.create_server(path, family=socket.AF_UNIX), answer)
    connection, room = (
        rig.enter_context(socket.socket(socket.AF_UNIX)),
        memoryview(bytearray(len(value))),
    )
    connection.connect(path)

    def fetch() -> None:
        connection.sendall(QUESTION)
        filled = connection.recv_into(room)
        while filled < len(value):
            filled += connection.recv_into(room[filled:])

    return fetch


def _cached_get(rig: Rig, title: str, value: bytes, at_most: float) -> list[Figure]:
    floor, client = _bare_exchange(rig, value), rig.sidecar("--storage=memory")
    client.put("cached", value)
    if client.get("cached") != value:
        raise RuntimeError("the sidecar has returned another value")
    own, peer = medians_us(rig.effort, partial(client.get, "cached"), floor)
    return [Figure(title, "us", own, "the same bytes over a Unix socket", peer, at_most=at_most)]


def get(rig: Rig) -> list[Figure]:
    """A cached get of 4 KB."""
    return _cached_get(rig, "cached get of 4 KB", work.VALUE, 2.5)


def large(rig: Rig) -> list[Figure]:
    """A cached get of 10 MB."""
    return _cached_get(rig, "cached get of 10 MB", os.urandom(10 << 20), 2)


def grpc_transfer(rig: Rig) -> list[Figure]:
    """A transfer under an id, over gRPC."""
    address = f"127.0.0.1:{servers.free_port()}"
    rig.sidecar("--storage=memory", f"--grpc={address}").put("cached", work.VALUE)
    client: aft.Client = rig.enter_context(aft.Client(f"grpc://{address}", deadline=60))
    own, peer = medians_us(
        rig.effort, partial(work.transfer_once, client), partial(client.get, "cached")
    )
    return [Figure("transfer under an id, over gRPC", "us", own, "one get over gRPC", peer, at_most=3.6)]


def _gets(rig: Rig, port: str, at_least: float) -> list[Figure]:
    effort = rig.effort
    length = (f"--rounds={effort.rounds}", f"--seconds-per-round={effort.crowd_turn_s * 0.7}")
    (cell,) = servers.bench(rig.program, port.lower(), f"--clients={PROCESSES}", *length)["cells"]
    peer, own = (way["per_s"] for way in (cell["ways"] if isinstance(cell, dict) else cell[1]))
    title = f"gets over {port}, {PROCESSES} clients in Rust"
    return [Figure(title, RATE, own, "a server that does nothing", peer, at_least=at_least)]


def http(rig: Rig) -> list[Figure]:
    """Gets a second, from `aft bench http`."""
    return _gets(rig, "HTTP", 0.7)


def grpc(rig: Rig) -> list[Figure]:
    """Gets a second, from `aft bench grpc`."""
    return _gets(rig, "gRPC", 0.8)
