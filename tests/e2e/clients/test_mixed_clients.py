"""Clients of all kinds work on the same keys at once. A checker that knows no timestamps judges them."""

from __future__ import annotations

import contextlib
import itertools
import random
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

import aft
import pytest

from cluster import Cluster
from daemon import Daemon
from isolation import INITIAL, Transaction, is_read_atomic

PORTS = ("--grpc=127.0.0.1:0", "--http=127.0.0.1:0")
KEYS = 5
TRANSACTIONS = 25
TRIES_MAX = 1000


@pytest.fixture
def clients_of() -> Iterator[Callable[[Daemon], list[aft.Client]]]:
    """Make a client for each way into a sidecar: the socket `call`, gRPC and HTTP."""
    with contextlib.ExitStack() as clients:

        def clients_of(daemon: Daemon) -> list[aft.Client]:
            urls = (daemon.ipc, daemon.url("grpc"), daemon.url("http"))
            return [clients.enter_context(aft.Client(url, deadline=60)) for url in urls]

        yield clients_of


def session(
    number: int, own: aft.Client, others: Sequence[aft.Client], after: aft.Token
) -> list[Transaction]:
    """Run transactions of two functions. The second one uses any client."""
    done: list[Transaction] = []
    dice = random.Random(number)
    for tries in range(1, TRIES_MAX):
        seen, value = Transaction(number), number * 1_000_000 + tries
        try:
            with own.step(after=after, id=aft.new_id(), name="first", isolation="read-atomic") as first:
                function(first, dice, seen, value)
            with dice.choice(others).step(first.token, name="last") as second:
                function(second, dice, seen, value)
                second.commit()
        except aft.RetryableError:
            continue
        after = second.token
        done.append(seen)
        if len(done) == TRANSACTIONS:
            return done
    raise AssertionError(f"only {len(done)} of {TRIES_MAX} transactions have committed")


def function(txn: aft.Transaction, dice: random.Random, seen: Transaction, value: int) -> None:
    for key in dice.sample(range(KEYS), 2):
        read = int(txn.get(f"k{key}") or b"missing")
        if key in seen.writes:
            assert read == value, "the transaction does not read its own write"
        else:
            seen.reads.append((key, read))
    written = dice.sample(range(KEYS), dice.choice([0, 2]))
    txn.put_many({f"k{key}": b"%d" % value for key in written})
    seen.writes |= dict.fromkeys(written, value)


def history(clients: list[aft.Client]) -> dict[int, Transaction]:
    with clients[0].transaction() as first:
        first.put_many({f"k{key}": b"%d" % INITIAL for key in range(KEYS)})
    with ThreadPoolExecutor(len(clients)) as threads:
        numbers = range(len(clients))
        sessions = threads.map(lambda one: session(one, clients[one], clients, first.token), numbers)
        return dict(enumerate(itertools.chain.from_iterable(sessions), 1))


def check(clients: list[aft.Client]) -> None:
    transactions = history(clients)
    assert is_read_atomic(transactions)
    reads = ((one.session, value) for one in transactions.values() for _, value in one.reads if value)
    assert any(value // 1_000_000 != reader for reader, value in reads), "the sessions never met"


def test_on_one_node(
    start: Callable[..., Daemon], clients_of: Callable[[Daemon], list[aft.Client]]
) -> None:
    check(clients_of(start("--storage=memory", *PORTS)))


def test_over_nodes(
    cluster_of: Callable[..., Cluster], clients_of: Callable[[Daemon], list[aft.Client]]
) -> None:
    cluster = cluster_of(2, *PORTS)
    cluster.wait_until_grown_up()
    clients = [client for node in cluster for client in clients_of(node.daemon)]
    check(clients)
    for number, committing in enumerate(clients[1:3]):
        with committing.step(id=aft.new_id(), name="root") as root:
            pass
        with clients[-1 - number].step(root.token, name="branch") as branch:
            branch.put(f"branch/{number}", b"1")
        with committing.step(root.token, name="last") as last:
            last.commit(also=[branch.token])
        assert committing.get(f"branch/{number}") == b"1"


def test_the_checker_notices_a_sidecar_without_read_atomicity(
    start: Callable[..., Daemon], clients_of: Callable[[Daemon], list[aft.Client]]
) -> None:
    def is_fractured(number: int) -> bool:
        daemon = start("--storage=memory", "--consistency=lww", *PORTS, name=str(number))
        return not is_read_atomic(history(clients_of(daemon)))

    assert any(map(is_fractured, range(10)))
