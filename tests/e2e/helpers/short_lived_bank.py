"""A platform that runs transfers in short-lived processes, and freezes and kills them at random.

Arguments: the program, the URL of the store, and the number of processes. Prints what it saw as JSON.
Each transfer is given to several processes. They are forked, so that Python starts only once.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import random
import select
import signal
import sys
import traceback
from dataclasses import asdict, dataclass, field
from typing import Any

import aft
import aft._transport.child
import aft.client

ACCOUNTS = [f"account/{number}" for number in range(6)]
OPENING_BALANCE = 1000
AT_ONCE = 4
TRANSFERS_EACH = 3


def transfer(number: int, txn: aft.Transaction[Any]) -> None:
    source, target = random.Random(number).sample(ACCOUNTS, 2)
    txn.put(source, txn.get(source) - number)
    txn.put(target, txn.get(target) + number)
    txn.put(f"ledger/{number}", [source, target, number])


def audit(txn: aft.Transaction[Any]) -> dict[str, Any]:
    """Check that the balances are those that the ledger gives. Gives the ledger."""
    ledger, balances = dict(txn.scan("ledger/", values=True)), dict.fromkeys(ACCOUNTS, OPENING_BALANCE)
    for source, target, amount in ledger.values():
        balances[source] -= amount
        balances[target] += amount
    assert txn.get_many(ACCOUNTS) == balances
    return ledger


def function(program: str, url: str, first: int, confirmed: list[str], pipe: int) -> None:
    client = aft.start(url, program=program, codec=aft.JSON, flags=["--log", "error"])
    os.write(pipe, b"started\n")
    for number in range(first, first + TRANSFERS_EACH):
        work = functools.partial(transfer, number)
        client.run(work, id=f"transfer-{number}", isolation="update-atomic", deadline=120)
        os.write(pipe, b"ledger/%d\n" % number)
    read = client.run(lambda txn: txn.get_many(ACCOUNTS), isolation="serializable", deadline=120)
    assert sum(read.value.values()) == OPENING_BALANCE * len(ACCOUNTS), read.value
    assert None not in client.get_many(confirmed[-5:]).values(), "a confirmed transfer is missing"


@dataclass
class Seen:
    confirmed: list[str] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)
    freezes: int = 0
    kills: int = 0


class Platform:
    def __init__(self, program: str, url: str) -> None:
        self.program, self.url = program, url
        self.seen = Seen()
        self.random = random.Random(1)
        #: The process behind each pipe. It leads a process group, which has its sidecar, too.
        self.running: dict[int, int] = {}
        self.frozen: list[int] = []

    def launch(self, first: int) -> None:
        reader, writer = os.pipe()
        if not (pid := os.fork()):
            try:
                os.setpgid(0, 0)
                function(self.program, self.url, first, self.seen.confirmed, writer)
            except BaseException:
                os.write(writer, repr(traceback.format_exc()).encode() + b"\n")
            os._exit(0)
        os.close(writer)
        self.running[reader] = pid

    def listen(self) -> None:
        """Take the reports of the processes. Each report may bring a fault upon its process."""
        readable, _, _ = select.select(self.running, [], [], 0.2)
        if self.frozen and (not readable or self.random.random() < 0.1):
            signal_group(self.frozen.pop(0), signal.SIGCONT)
        for reader in readable:
            lines = os.read(reader, 1 << 16).decode().splitlines()
            self.seen.confirmed += [line for line in lines if line.startswith("ledger/")]
            self.seen.faults += [line for line in lines if not line.startswith(("ledger/", "started"))]
            if lines:
                self.disturb(self.running[reader])
            else:
                os.close(reader)
                os.waitpid(self.running.pop(reader), 0)

    def disturb(self, pid: int) -> None:
        # The process is somewhere in its next transaction after this time.
        select.select([], [], [], self.random.random() * 0.01)
        dice = self.random.random()
        if dice < 0.15:
            signal_group(pid, signal.SIGKILL)
            self.seen.kills += 1
        elif dice < 0.35:
            signal_group(pid, signal.SIGSTOP)
            self.frozen.append(pid)
            self.seen.freezes += 1

    def run(self, processes: int) -> Seen:
        try:
            for first in range(1, processes + 1):
                while len(self.running) >= AT_ONCE:
                    self.listen()
                self.launch(first)
            while self.running:
                self.listen()
        finally:
            # A frozen sidecar cannot notice that its process has ended.
            for pid in [*self.running.values(), *self.frozen]:
                signal_group(pid, signal.SIGKILL)
        return self.seen


def signal_group(pid: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pid, number)


if __name__ == "__main__":
    json.dump(asdict(Platform(sys.argv[1], sys.argv[2]).run(int(sys.argv[3]))), sys.stdout)
