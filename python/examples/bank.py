"""A bank whose functions are killed at random, with aft and without.

Money moves between the two accounts of a pair. Each transfer is a function in a process of its own. The
function writes four keys: both accounts, the pair's log and a marker. Many of these processes are killed
with SIGKILL, between two writes or at any moment. Then the same transfer is started again under the same
id, as a serverless platform would do. Meanwhile readers read the pairs.

The program counts these errors:

- Fractured reads. Each account names the transfer that wrote it last, so two different names in a pair
  show a fraction of a transfer.
- Transfers that took effect twice, or not at all, by the log and the marker.
- Accounts whose balance is not the sum of the transfers.

The bank runs twice: with transactions, and with each key written on its own.

Each pair has one transfer at a time, so that no fault comes from a race between two transfers.

python examples/bank.py    # uses the directory bank-data, or the daemon in AFT_IPC_DIR
"""

from __future__ import annotations

import argparse
import ctypes
import multiprocessing
import os
import random
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from multiprocessing.connection import wait
from typing import Any, Protocol

import aft

START_BALANCE = 500
SIDES = ("left", "right")
#: The places where a function can be killed, in the order of the function.
KILL_POINTS = ("before the first write", "between two writes", "before the commit", "after the commit")
ANY_MOMENT = "at any moment"
#: The latest kill at "any moment", in seconds after the start of the function.
MOMENT_MAX_S = 0.06
#: The exit status of a function whose transfer an earlier try has committed.
WAS_DONE = 10

# A forked process starts in milliseconds, since all modules are imported already.
processes = multiprocessing.get_context("fork")


class Store(Protocol):
    """Reads and writes keys: a transaction, or the client itself."""

    def get(self, key: str) -> bytes | None: ...

    def put(self, key: str, value: bytes) -> None: ...


@dataclass(frozen=True)
class Transfer:
    """One transfer of money. Its id is the transaction id."""

    id: str
    run: str
    pair: int
    amount: int

    def key(self, name: str) -> str:
        return f"{self.run}/pair/{self.pair}/{name}"


@dataclass(frozen=True)
class Account:
    """The value of an account's key."""

    balance: int = START_BALANCE
    #: The id of the transfer that wrote this value.
    by: str = ""

    @classmethod
    def parse(cls, value: bytes | None) -> Account:
        if value is None:
            return cls()
        balance, by = value.decode().split()
        return cls(int(balance), by)

    def __bytes__(self) -> bytes:
        return f"{self.balance} {self.by}".encode()


Reached = Callable[[str], None]


def move(store: Store, transfer: Transfer, reached: Reached) -> None:
    """Moves the money. Writes one key after the other, and calls ``reached`` at each kill point."""
    left, right = (Account.parse(store.get(transfer.key(side))) for side in SIDES)
    log = store.get(transfer.key("log")) or b""
    reached("before the first write")
    store.put(transfer.key("left"), bytes(Account(left.balance - transfer.amount, transfer.id)))
    reached("between two writes")
    store.put(transfer.key("right"), bytes(Account(right.balance + transfer.amount, transfer.id)))
    store.put(transfer.key("log"), log + transfer.id.encode() + b"\n")
    store.put(f"{transfer.run}/marker/{transfer.id}", b"done")
    reached("before the commit")


def connect() -> aft.Client:
    """All processes of the bank share one sidecar: a daemon, or the child of the first process."""
    return aft.Client() if os.environ.get("AFT_IPC_DIR") else aft.start("bank-data")


@aft.transactional
def move_in_one_transaction(txn: aft.Transaction, transfer: Transfer, reached: Reached) -> None:
    """The function, decorated for aft."""
    move(txn, transfer, reached)


def with_aft(transfer: Transfer, reached: Reached) -> bool:
    """Runs the function under the transfer's id. Returns whether an earlier try has committed."""
    with connect() as client, aft.use(client):
        return move_in_one_transaction.once(transfer.id, transfer, reached).replayed


def without_aft(transfer: Transfer, reached: Reached) -> bool:
    """Runs the same function without a transaction."""
    with connect() as client:
        move(client, transfer, reached)
    return False


def read_with_aft(client: aft.Client, keys: Sequence[str]) -> list[bytes | None]:
    """Reads keys one after the other in one transaction."""
    values: list[bytes | None] = client.run(lambda txn: [txn.get(key) for key in keys]).value or []
    return values


def read_without_aft(client: aft.Client, keys: Sequence[str]) -> list[bytes | None]:
    return [client.get(key) for key in keys]


@dataclass(frozen=True)
class Mode:
    """How functions and readers use the store."""

    name: str
    write: Callable[[Transfer, Reached], bool]
    read: Callable[[aft.Client, Sequence[str]], list[bytes | None]]


WITH = Mode("with aft", with_aft, read_with_aft)
WITHOUT = Mode("without", without_aft, read_without_aft)


@dataclass
class Counts:
    """The numbers of one run."""

    transfers: int = 0
    started: int = 0
    kills: Counter[str] = field(default_factory=Counter)
    was_done: int = 0
    reads: int = 0
    fractured: int = 0
    doubled: int = 0
    lost: int = 0
    accounts_wrong: int = 0
    seconds: float = 0.0

    def is_faultless(self) -> bool:
        return not (self.fractured or self.doubled or self.lost or self.accounts_wrong)


# The functions.


def function(mode: Mode, transfer: Transfer, kill_point: str | None) -> None:
    """Runs one transfer in a process of its own."""

    def reached(here: str) -> None:
        if here == kill_point:
            os.kill(os.getpid(), signal.SIGKILL)

    was_done = mode.write(transfer, reached)
    reached("after the commit")
    if was_done:
        sys.exit(WAS_DONE)


class Delivery:
    """Runs a transfer again and again, until one process has finished it."""

    def __init__(self, mode: Mode, transfer: Transfer, kill_share: float, dice: random.Random) -> None:
        self._mode, self._transfer = mode, transfer
        self._kill_share, self._dice = kill_share, dice
        self._start()

    def _start(self) -> None:
        dies = self._dice.random() < self._kill_share
        self._killed = self._dice.choice([*KILL_POINTS, ANY_MOMENT]) if dies else None
        self.kill_at: float | None = None
        if self._killed == ANY_MOMENT:
            self.kill_at = time.monotonic() + self._dice.random() * MOMENT_MAX_S
        self.process = processes.Process(
            target=function, args=(self._mode, self._transfer, self._killed), daemon=True
        )
        self.process.start()

    def kill(self) -> None:
        self.kill_at = None
        self.process.kill()

    def is_done(self, counts: Counts) -> bool:
        """Counts a process that has ended. Starts the next one if this one was killed."""
        self.process.join()
        counts.started += 1
        status = self.process.exitcode
        if status == -signal.SIGKILL:
            counts.kills[self._killed or "by another program"] += 1
            self._start()
            return False
        if status not in (0, WAS_DONE):
            raise SystemExit(f"a function ended with status {status}; see above")
        counts.was_done += status == WAS_DONE
        return True


def deliver_all(
    mode: Mode, transfers: Sequence[Transfer], options: argparse.Namespace, show: Show
) -> None:
    """Runs all transfers: one at a time in each pair, and the pairs in parallel."""
    dice = random.Random(options.seed)
    waiting = {pair: [t for t in transfers if t.pair == pair] for pair in range(options.pairs)}
    running: dict[int, Delivery] = {}
    done = 0
    while done < len(transfers):
        for pair in waiting:
            if pair not in running and waiting[pair]:
                running[pair] = Delivery(mode, waiting[pair].pop(0), options.kill_share, dice)
        deaths = [delivery.kill_at for delivery in running.values() if delivery.kill_at is not None]
        pause = max(0.0, min(deaths) - time.monotonic()) if deaths else None
        wait([delivery.process.sentinel for delivery in running.values()], pause)
        for pair, delivery in list(running.items()):
            if delivery.process.exitcode is not None:
                if delivery.is_done(show.counts):
                    del running[pair]
                    done += 1
                    show.progress(done)
            elif delivery.kill_at is not None and delivery.kill_at <= time.monotonic():
                delivery.kill()


# The readers.


def read_pairs(mode: Mode, run: str, pairs: int, stop: Any, reads: Any, fractured: Any) -> None:
    """Reads random pairs until ``stop`` is set."""
    dice = random.Random(os.getpid())
    with connect() as client:
        while not stop.is_set():
            sides = dice.sample(SIDES, 2)
            keys = [f"{run}/pair/{dice.randrange(pairs)}/{side}" for side in sides[:1]]
            keys.append(keys[0].removesuffix(sides[0]) + sides[1])
            one, other = map(Account.parse, mode.read(client, keys))
            with reads.get_lock():
                reads.value += 1
            if one.by != other.by:
                with fractured.get_lock():
                    fractured.value += 1


# The whole run.


def run_bank(mode: Mode, options: argparse.Namespace) -> Counts:
    """Runs transfers and readers in parallel, and checks the accounts at the end."""
    run = f"{mode.name.replace(' ', '-')}-{aft.new_id()}"
    counts = Counts(transfers=options.transfers)
    stop = processes.Event()
    reads, fractured = processes.Value(ctypes.c_long, 0), processes.Value(ctypes.c_long, 0)
    arguments = (mode, run, options.pairs, stop, reads, fractured)
    readers = [
        processes.Process(target=read_pairs, args=arguments, daemon=True) for _ in range(options.readers)
    ]
    for reader in readers:
        reader.start()
    began = time.monotonic()
    transfers = plan(run, options)
    deliver_all(mode, transfers, options, Show(mode, counts, reads, fractured))
    counts.seconds = time.monotonic() - began
    stop.set()
    for reader in readers:
        reader.join()
        if reader.exitcode != 0:
            raise SystemExit(f"a reader ended with status {reader.exitcode}; see above")
    counts.reads, counts.fractured = reads.value, fractured.value
    check_books(run, transfers, counts)
    return counts


def plan(run: str, options: argparse.Namespace) -> list[Transfer]:
    """Chooses the amounts of the transfers."""
    dice = random.Random(options.seed)
    return [
        Transfer(id=aft.new_id(), run=run, pair=number % options.pairs, amount=dice.randint(1, 20))
        for number in range(options.transfers)
    ]


def check_books(run: str, transfers: Sequence[Transfer], counts: Counts) -> None:
    """Counts transfers that took effect twice or not at all, and accounts with a wrong balance."""
    with connect() as client:
        for pair in sorted({transfer.pair for transfer in transfers}):
            own = [transfer for transfer in transfers if transfer.pair == pair]
            logged = Counter((client.get(own[0].key("log")) or b"").decode().split())
            marked = [client.get(f"{run}/marker/{transfer.id}") is not None for transfer in own]
            counts.doubled += sum(logged[transfer.id] > 1 for transfer in own)
            counts.lost += sum(
                not (mark and logged[transfer.id]) for mark, transfer in zip(marked, own, strict=True)
            )
            moved = sum(transfer.amount for transfer in own)
            left, right = (Account.parse(client.get(own[0].key(side))) for side in SIDES)
            counts.accounts_wrong += left.balance != START_BALANCE - moved
            counts.accounts_wrong += right.balance != START_BALANCE + moved


class Show:
    """Shows the progress: a bar on a terminal, a few lines in a log."""

    def __init__(self, mode: Mode, counts: Counts, reads: Any, fractured: Any) -> None:
        self.counts = counts
        self._mode, self._reads, self._fractured = mode, reads, fractured
        self._is_terminal = sys.stderr.isatty()

    def progress(self, done: int) -> None:
        total = self.counts.transfers
        quarter = max(1, total // 4)
        if not self._is_terminal and done % quarter and done != total:
            return
        width = 24 * done // total
        bar = "#" * width + "." * (24 - width)
        deaths = f"{self.counts.kills.total()} killed"
        seen = f"{self._fractured.value} of {self._reads.value} reads fractured"
        line = f"{self._mode.name:9} [{bar}] {done}/{total} transfers, {deaths}, {seen}"
        begin, end = ("\r\x1b[K", "" if done < total else "\n") if self._is_terminal else ("", "\n")
        print(f"{begin}{line}", end=end, file=sys.stderr, flush=True)


def table(with_: Counts, without: Counts) -> str:
    """Shows the numbers of both runs side by side."""
    rows: list[tuple[str, object, object] | None] = [
        ("transfers", with_.transfers, without.transfers),
        ("functions started", with_.started, without.started),
        *(
            (f"  killed {place}", with_.kills[place], without.kills[place])
            for place in places(with_, without)
        ),
        ("retries of a committed transfer", with_.was_done, "-"),
        ("pairs read", with_.reads, without.reads),
        ("seconds", f"{with_.seconds:.1f}", f"{without.seconds:.1f}"),
        None,
        ("fractured reads", with_.fractured, without.fractured),
        ("transfers logged twice", with_.doubled, without.doubled),
        ("transfers lost", with_.lost, without.lost),
        ("accounts wrong at the end", with_.accounts_wrong, without.accounts_wrong),
    ]
    line = "-" * 58
    lines = [line if row is None else f"{row[0]:34}{row[1]!s:>12}{row[2]!s:>12}" for row in rows]
    return "\n".join([f"{'':34}{'with aft':>12}{'without':>12}", line, *lines])


def places(*all_counts: Counts) -> list[str]:
    seen = {place for counts in all_counts for place in counts.kills}
    known = [*KILL_POINTS, ANY_MOMENT]
    return [place for place in known if place in seen] + sorted(seen.difference(known))


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__.split("\n", 1)[0] if __doc__ else None)
    parser.add_argument(
        "--transfers", type=int, default=400, help="number of transfers in each of the two runs (400)"
    )
    parser.add_argument("--pairs", type=int, default=4, help="number of pairs of accounts (4)")
    parser.add_argument("--readers", type=int, default=2, help="number of reader processes (2)")
    parser.add_argument(
        "--kill-share",
        type=float,
        default=0.4,
        help="share of functions that are killed, from 0 to 1 (0.4)",
    )
    parser.add_argument("--seed", type=int, default=1, help="seed of the random amounts and kills (1)")
    options = parser.parse_args()
    if options.transfers < 1 or options.pairs < 1 or not 0 <= options.kill_share < 1:
        parser.error(
            "--transfers and --pairs must be at least 1, and --kill-share at least 0 and less than 1"
        )
    return options


def main() -> int:
    options = arguments()
    print(
        f"{options.transfers} transfers in {options.pairs} pairs, {options.readers} readers;",
        f"{options.kill_share:.0%} of the functions are killed and started again",
        file=sys.stderr,
    )
    with connect():  # A child lives as long as this block.
        seen_with = run_bank(WITH, options)
        seen_without = run_bank(WITHOUT, options)
    print()
    print(table(seen_with, seen_without))
    if not seen_with.is_faultless():
        print("aft has broken its promise; please report this with the seed", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
