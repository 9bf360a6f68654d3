"""A key that another program has written never reads as missing around its first commit."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import aft
import pytest

from anna import Reader, Server, storage
from daemon import Daemon, until
from ports import free_offset


@pytest.fixture
def server() -> Iterator[Server]:
    server = Server()
    yield server
    server.kill()


def change(client: aft.Client, store: Reader, values: dict[str, bytes | None]) -> None:
    """Commit values or deletions, and wait for their publication."""
    with client.transaction() as txn:
        for key, value in values.items():
            if value is None:
                txn.delete(key)
            else:
                txn.put(key, value)
    for key, value in values.items():
        if value is None:
            until(lambda key=key: store.lww(key) is None)  # type: ignore[misc]
        else:
            store.until_published({key: value})


@pytest.mark.parametrize("new", [b"110", None], ids=["put", "deletion"])
@pytest.mark.parametrize("reader", [0, 1], ids=["same node", "lagging node"])
def test_an_overwritten_value_is_read_if_the_commit_does_not_fit(
    server: Server, start: Callable[..., Daemon], prefix: str, new: bytes | None, reader: int
) -> None:
    checking, savings = prefix + "checking", prefix + "savings"
    nodes = [start(*storage(server), "--port-offset", free_offset(), name=name) for name in "ab"]
    with Reader(server.routing) as store, aft.Client(nodes[0].ipc) as writer:
        store.put_object(checking, b"100")
        store.put_object(savings, b"100")
        with aft.Client(nodes[reader].ipc) as client:
            with client.transaction() as txn:
                assert txn.get(checking) == b"100"
                change(writer, store, {checking: b"90", savings: new})
                assert txn.get(savings) == b"100"
            with client.transaction() as txn:
                assert [txn.get(checking), txn.get(savings)] == [b"90", new]


def test_a_node_that_lags_behind_the_first_commit_reads_that_commit(
    server: Server, start: Callable[..., Daemon], prefix: str
) -> None:
    nodes = [start(*storage(server), "--port-offset", free_offset(), name=name) for name in "ab"]
    with (
        Reader(server.routing) as store,
        aft.Client(nodes[0].ipc) as writer,
        aft.Client(nodes[1].ipc) as reader,
    ):
        for key in (f"{prefix}{number}" for number in range(10)):
            store.put_object(key, b"100")
            change(writer, store, {key: b"101"})
            with reader.transaction() as txn:
                assert txn.get(key) == b"101"


def test_a_key_that_another_program_has_emptied_is_missing(
    server: Server, start: Callable[..., Daemon], prefix: str
) -> None:
    node = start(*storage(server))
    with Reader(server.routing) as store, aft.Client(node.ipc) as client:
        store.put_lww(prefix, 1, b"100")
        store.put_lww(prefix, 2, b"")
        assert client.get(prefix) is None
    assert node.counter("aft_store_data_lost") == 0
