"""Schedules of transactions that try to produce each anomaly of isolation.

The anomalies are those of Adya ("Weak Consistency", 1999), in the selection of Kleppmann's Hermitage.
Further schedules read a missing key twice. Each schedule returns whether its anomaly has happened.
"""

from __future__ import annotations

import contextlib
import itertools
import uuid
from functools import partial

import aft

LEVELS = ("read-atomic", "update-atomic", "serializable")
NEVER, READ_ATOMIC_ONLY, BELOW_SERIALIZABLE = LEVELS[:0], LEVELS[:1], LEVELS[:2]


class Table:
    """Keys below a prefix of their own. At first, x is 10 and y is 20.

    The transactions take turns on the clients. `guards_ranges` says whether a serializable
    transaction may scan.
    """

    def __init__(self, clients, level, guards_ranges):
        self.clients, self.level, self.guards_ranges = clients, level, guards_ranges
        self.prefix = f"table/{uuid.uuid4().hex}/"
        self.turns = itertools.cycle(clients)
        self.tokens = []
        self.write(x=10, y=20)

    def write(self, **values):
        """Commit values. None deletes a key."""
        with self.clients[0].transaction(after=self.tokens) as txn:
            for key, value in values.items():
                if value is None:
                    txn.delete(self.prefix + key)
                else:
                    txn.put(self.prefix + key, b"%d" % value)
        self.tokens.append(txn.token)

    def begin(self):
        """Begin a transaction that sees all commits so far."""
        return Session(self, next(self.turns).transaction(after=self.tokens, isolation=self.level))

    def step(self, node, *before):
        """Begin a function of a DAG, after these functions."""
        client = self.clients[node % len(self.clients)]
        name = str(uuid.uuid4())
        if not before:
            return Session(
                self, client.step(id=name, name=name, after=self.tokens, isolation=self.level)
            )
        return Session(self, client.step([one.end() for one in before], name=name), before)

    def join(self, node, *before):
        """Begin the last function of a DAG."""
        client = self.clients[node % len(self.clients)]
        return Session(
            self, client.step([one.end() for one in before], name="last"), before, is_last=True
        )

    def spread(self):
        """Let every node know all commits so far. Returns the rows."""
        for client in self.clients:
            with client.transaction(after=self.tokens) as txn:
                found = rows(txn, self.prefix)
        return found


def rows(txn, prefix):
    return {key.removeprefix(prefix): int(value) for key, value in txn.scan(prefix, values=True)}


class Session:
    """An open transaction, or an open function of a DAG."""

    def __init__(self, table, scope, before=(), is_last=False):
        self.table = table
        self.is_last = is_last
        self.block = contextlib.ExitStack()
        self.txn = self.block.enter_context(scope)
        self.has_scanned = any(one.has_scanned for one in before)

    def get(self, key):
        # The sidecar, and not the client, has to answer a repeated read.
        self.txn._attempt.reads.values.clear()
        value = self.txn.get(self.table.prefix + key)
        return None if value is None else int(value)

    def scan(self):
        self.has_scanned = True
        return rows(self.txn, self.table.prefix)

    def look(self, how, key):
        """Read a key by "get" or by "scan"."""
        return self.get(key) if how == "get" else self.scan().get(key)

    def put(self, **values):
        for key, value in values.items():
            self.txn.put(self.table.prefix + key, b"%d" % value)
        return self

    def delete(self, key):
        self.txn.delete(self.table.prefix + key)

    def end(self):
        with self.block:
            if self.is_last:
                self.txn.commit()
        return self.txn.token

    def abort(self):
        self.txn.abort()
        self.block.close()

    def is_unsupported(self):
        return self.has_scanned and self.table.level == "serializable" and not self.table.guards_ranges

    def commits(self):
        """Commit, and return whether the level has allowed it."""
        try:
            self.table.tokens.append(self.end())
        except aft.Conflict:
            return False
        except aft.InvalidRequest as error:
            if not (self.is_unsupported() and "keys of a scan" in str(error)):
                raise
            return False
        return True

    def must_commit(self):
        assert self.commits() or self.is_unsupported(), "a conflict without a rival"


def write_cycle(table):
    one, two = table.begin(), table.begin()
    one.put(x=11)
    two.put(x=12, y=22)
    one.put(y=21)
    one.must_commit()
    two.must_commit()
    return table.spread() not in ({"x": 11, "y": 21}, {"x": 12, "y": 22})


def aborted_read(table):
    writer, reader = table.begin().put(x=101), table.begin()
    first = reader.get("x")
    writer.abort()
    second = reader.get("x")
    reader.must_commit()
    return (first, second, table.spread()["x"]) != (10, 10, 10)


def intermediate_read(table):
    writer, reader = table.begin().put(x=101), table.begin()
    first = reader.get("x")
    writer.put(x=11).must_commit()
    table.spread()
    second = reader.get("x")
    reader.commits()
    return (first, second) != (10, 10)


def circular_information_flow(table):
    one, two = table.begin().put(x=11), table.begin().put(y=22)
    seen = one.get("y"), two.get("x")
    one.must_commit()
    two.commits()
    return seen != (20, 10)


def observed_transaction_vanishes(table):
    table.begin().put(x=11, y=19).must_commit()
    writer, reader = table.begin().put(x=12, y=18), table.begin()
    first = reader.get("x")
    writer.must_commit()
    table.spread()
    seen = first, reader.get("y"), reader.get("x")
    reader.commits()
    return seen != (11, 19, 11)


def predicate_many_preceders(table):
    reader, writer = table.begin(), table.begin()
    first = reader.scan()
    writer.put(z=30).must_commit()
    table.spread()
    second = reader.scan()
    return reader.commits() and first != second


def predicate_of_a_write(table):
    """One transaction deletes the row with the value 20, while another one changes that value."""
    updater, deleter = table.begin(), table.begin()
    updater.put(y=updater.get("y") + 10)
    [key] = [key for key, value in deleter.scan().items() if value == 20]
    updater.must_commit()
    deleter.delete(key)
    return deleter.commits()


def lost_update(table):
    one, two = table.begin(), table.begin()
    one.put(x=one.get("x") + 1)
    two.put(x=two.get("x") + 1)
    one.must_commit()
    return two.commits()


def read_skew(table):
    reader, writer = table.begin(), table.begin()
    first = reader.get("x")
    writer.put(x=writer.get("x") + 2, y=writer.get("y") - 2).must_commit()
    table.spread()
    total = first + reader.get("y")
    reader.commits()
    return total != 30


def read_skew_over_two_commits(table):
    """The reader sees an effect, and not its cause."""
    reader = table.begin()
    cause = reader.get("x")
    table.begin().put(x=11).must_commit()
    follower = table.begin()
    follower.put(y=follower.get("x") + 10).must_commit()
    table.spread()
    effect = reader.get("y")
    return reader.commits() and (cause, effect) == (10, 21)


def write_skew(table):
    one, two = table.begin(), table.begin()
    one.put(x=one.get("x") + one.get("y"))
    two.put(y=two.get("x") + two.get("y"))
    one.must_commit()
    return two.commits()


def write_skew_on_a_predicate(table):
    one, two = table.begin(), table.begin()
    one.put(v=len(one.scan()))
    two.put(w=len(two.scan()))
    one.must_commit()
    return two.commits()


def cycle_through_a_reader(table):
    """Only the transaction without writes makes the other two unserializable (Fekete et al., 2004)."""
    slow, deposit = table.begin(), table.begin()
    total = slow.get("x") + slow.get("y")
    deposit.put(y=deposit.get("y") + 5).must_commit()
    reader = table.begin()
    assert (reader.get("x"), reader.get("y")) == (10, 25)
    reader.must_commit()
    return slow.put(x=total).commits()


def reread(first, second, table, *, writes="seat", was_deleted=False, migrates=False):
    """A transaction finds the seat free, a rival takes it, and the first looks again and writes."""
    if was_deleted:
        table.write(seat=0)
        table.write(seat=None)
    session = table.step(0) if migrates else table.begin()
    assert session.look(first, "seat") is None
    table.write(seat=1)
    table.spread()
    if migrates:
        session = table.join(1, session)
    session.look(second, "seat")
    return session.put(**{writes: 2}).commits()


def conflict_without_a_rival(first, second, table):
    table.write(y=None)
    session = table.begin()
    for how in (first, second):
        assert [session.look(how, key) for key in "xyz"] == [10, None, None]
    return not (session.put(x=1, y=2, z=3).commits() or session.is_unsupported())


def branches_lose_an_update(key, table):
    """Two parallel branches add 1 to one key."""
    root = table.step(0)
    branches = [table.step(node, root) for node in (1, 0)]
    seen = [branch.get(key) or 0 for branch in branches]
    for branch, value in zip(branches, seen, strict=True):
        branch.put(**{key: value + 1})
    try:
        return table.join(0, *branches).commits() and table.spread()[key] != seen[0] + 2
    except aft.TransactionAborted:
        return False


def blind_writes_of_branches_conflict(table):
    root = table.step(0)
    branches = [table.step(node, root) for node in (1, 0)]
    for value, branch in enumerate(branches):
        branch.put(x=value)
    return not table.join(0, *branches).commits()


#: Each schedule, with the levels at which its anomaly happens.
SCHEDULES = {
    "G0": (write_cycle, NEVER),
    "G1a": (aborted_read, NEVER),
    "G1b": (intermediate_read, NEVER),
    "G1c": (circular_information_flow, NEVER),
    "OTV": (observed_transaction_vanishes, NEVER),
    "PMP": (predicate_many_preceders, BELOW_SERIALIZABLE),
    "PMP of a write": (predicate_of_a_write, READ_ATOMIC_ONLY),
    "P4": (lost_update, READ_ATOMIC_ONLY),
    "G-single": (read_skew, NEVER),
    "G-single over two commits": (read_skew_over_two_commits, BELOW_SERIALIZABLE),
    "G2-item": (write_skew, BELOW_SERIALIZABLE),
    "G2": (write_skew_on_a_predicate, BELOW_SERIALIZABLE),
    "G2 through a reader": (cycle_through_a_reader, BELOW_SERIALIZABLE),
    "branches: lost update": (partial(branches_lose_an_update, "x"), NEVER),
    "branches: lost update of a missing key": (partial(branches_lose_an_update, "z"), NEVER),
    "branches: blind writes conflict": (blind_writes_of_branches_conflict, NEVER),
}
for looks in itertools.product(("get", "scan"), repeat=2):
    twice, name = partial(reread, *looks), " and ".join(looks)
    SCHEDULES |= {
        f"{name}: lost update": (twice, READ_ATOMIC_ONLY),
        f"{name}: lost update of a deleted key": (partial(twice, was_deleted=True), READ_ATOMIC_ONLY),
        f"{name}: lost update in two functions": (partial(twice, migrates=True), READ_ATOMIC_ONLY),
        f"{name}: phantom": (partial(twice, writes="other"), BELOW_SERIALIZABLE),
        f"{name}: conflict without a rival": (partial(conflict_without_a_rival, *looks), NEVER),
    }
