"""Checks the history of many transactions over several nodes, while nodes die.

The history of a single node is not enough here, so the functions record what they read and write.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable

import aft
from aft._wire import aft_pb2 as wire

from cluster import Cluster, Node
from daemon import until
from isolation import INITIAL, Transaction, is_read_atomic
from test_history import fractured_copies

KEYS = 8
#: Number of transactions that are enough for a check. A busy machine takes longer for them.
ENOUGH = 50
SESSIONS = 6
#: At a higher level, the checks of the commits would hide fractured reads from the judge.
LEVEL: aft.Isolation = "read-atomic"
CURED = (aft.RetryableError, aft.SidecarUnavailable)


class Session:
    """One user. Each transaction runs on any nodes, and starts after the one before has ended."""

    def __init__(self, number: int, cluster: Cluster) -> None:
        self.number, self.cluster = number, cluster
        self.dice = random.Random(number)
        self.seen = aft.Token()
        self.values = iter(range(number + SESSIONS, 10_000_000, SESSIONS))
        self.done: list[Transaction] = []
        self.lost = 0
        # For each key that both branches wrote, the values that may have been overwritten.
        self.overwritten: dict[int, list[int]] = {}

    def transaction(self) -> None:
        """Run one DAG. Record its reads and writes if it took effect."""
        seen = Transaction(self.number)
        self.overwritten = {}
        shape = self.dice.choice([self.chain, self.diamond])
        try:
            self.seen |= shape(seen)
        except aft.OutcomeUnknown as unknown:
            if self.resolved(unknown) is not aft.Outcome.COMMITTED:
                return
            if seen.writes:
                token = wire.CommitToken(id=unknown.id).SerializeToString()
                self.seen |= aft.Token(commits=(token,))
        except CURED:
            self.lost += 1
            return
        self.done.append(seen)

    def resolved(self, unknown: aft.OutcomeUnknown) -> aft.Outcome:
        while True:
            try:
                return self.node().client.resolve(unknown, deadline=2)
            except (aft.OutcomeUnknown, aft.SidecarUnavailable):
                continue

    def node(self) -> Node:
        return self.dice.choice(self.cluster.nodes)

    def chain(self, seen: Transaction) -> aft.Token:
        token = None
        for _ in range(self.dice.randrange(3)):
            first = {} if token else {"id": aft.new_id(), "after": self.seen, "isolation": LEVEL}
            with self.node().client.step(token, name="link", **first) as txn:
                self.work(txn, seen, seen.writes)
            token = txn.token
        client = self.node().client
        alone = client.transaction(after=self.seen, isolation=LEVEL)
        with client.step(token, name="last") if token else alone as txn:
            self.work(txn, seen, seen.writes)
            txn.commit()
        return txn.token

    def diamond(self, seen: Transaction) -> aft.Token:
        nodes = self.dice.sample(self.cluster.nodes, 3)
        client = nodes[0].client
        with client.step(after=self.seen, id=aft.new_id(), name="source", isolation=LEVEL) as source:
            self.work(source, seen, seen.writes)
        branches = []
        before = dict(seen.writes)
        for node in nodes[1:]:
            with node.client.step(source.token, name=f"branch/{len(branches)}") as branch:
                own = dict(before)
                self.work(branch, seen, own)
            branches.append(branch.token)
        with self.node().client.step(branches, name="last") as last:
            self.settle(last, seen)
            self.work(last, seen, seen.writes)
            last.commit()
        return last.token

    def settle(self, txn: aft.Transaction, seen: Transaction) -> None:
        """Read the keys that both branches wrote, to learn which value counts."""
        if seen.writes:
            found = txn.get_many(map(str, seen.writes))
            for key, value in seen.writes.items():
                read = int(found[str(key)] or INITIAL)
                assert read in (value, *self.overwritten.get(key, ())), "the value is not its own"
                seen.writes[key] = read

    def work(self, txn: aft.Transaction, seen: Transaction, visible: dict[int, int]) -> None:
        """Read and write at random. `visible` has the transaction's own writes that this function can
        see.
        """
        for _ in range(self.dice.randrange(1, 3)):
            some = self.dice.sample(range(KEYS), self.dice.randrange(1, 4))
            if self.dice.random() < 0.5:
                self.read(txn, seen, visible, some)
            else:
                values = {key: next(self.values) for key in some}
                txn.put_many({str(key): b"%d" % value for key, value in values.items()})
                for key, value in values.items():
                    if key in seen.writes and seen.writes[key] != visible.get(key):
                        self.overwritten.setdefault(key, []).append(seen.writes[key])
                    visible[key] = seen.writes[key] = value

    def read(
        self, txn: aft.Transaction, seen: Transaction, visible: dict[int, int], some: list[int]
    ) -> None:
        found = txn.get_many(map(str, some))
        for key in some:
            value = int(found[str(key)] or INITIAL)
            if key in visible:
                assert value == visible[key], "the transaction does not read its own write"
                continue
            # A missing key may appear later.
            seen.reads = [read for read in seen.reads if read != (key, INITIAL)]
            seen.reads.append((key, value))


def run(cluster: Cluster, seconds: float, disturb: Callable[[float], None]) -> list[Session]:
    sessions = [Session(number, cluster) for number in range(SESSIONS)]
    failures: list[BaseException] = []
    over = time.monotonic() + seconds
    is_calm = threading.Event()

    def goes_on() -> bool:
        if not is_calm.is_set():
            return True
        late = time.monotonic() - over
        return late < 0 or (late < 60 and sum(len(session.done) for session in sessions) <= ENOUGH)

    def serve(session: Session) -> None:
        try:
            while goes_on():
                session.transaction()
        except BaseException as failure:
            failures.append(failure)

    for node in cluster:
        assert node.client
    threads = [threading.Thread(target=serve, args=(session,)) for session in sessions]
    for thread in threads:
        thread.start()
    try:
        disturb(over)
    finally:
        is_calm.set()
    for thread in threads:
        thread.join()
    assert not failures, failures
    return sessions


def history(sessions: list[Session]) -> dict[int, Transaction]:
    each = [transaction for session in sessions for transaction in session.done]
    return dict(enumerate(each, 1))


def check(transactions: dict[int, Transaction]) -> None:
    assert is_read_atomic(transactions)
    doctored = fractured_copies(transactions)
    assert doctored
    for copy in random.Random(1).sample(doctored, min(10, len(doctored))):
        assert not is_read_atomic(copy), "the check does not find the fault"


def test_in_peace(cluster: Cluster) -> None:
    sessions = run(cluster, 2.0, lambda over: None)
    transactions = history(sessions)
    assert len(transactions) > ENOUGH
    assert sum(session.lost for session in sessions) < len(transactions)
    check(transactions)
    cluster.wait_until_idle()


def test_while_nodes_are_killed(cluster: Cluster) -> None:
    dice = random.Random(7)
    killed = []

    def kill(over: float) -> None:
        while time.monotonic() < over or len(killed) <= 3:
            threading.Event().wait(dice.uniform(0.2, 0.6))
            node = dice.choice(cluster.nodes)
            node.restart()
            killed.append(node)

    transactions = history(run(cluster, 5.0, kill))
    assert len(transactions) > ENOUGH
    check(transactions)
    # All nodes end with the same values. Each value comes from a committed transaction.
    keys = [str(key) for key in range(KEYS)]
    found: list[dict[str, bytes | None]] = []

    def agree() -> bool:
        found[:] = [node.client.get_many(keys) for node in cluster]
        return found[0] == found[1] == found[2]

    until(agree)
    written = {(key, value) for t in transactions.values() for key, value in t.writes.items()}
    assert {(int(key), int(value or b"0")) for key, value in found[0].items()} <= written
