"""Random appends, transfers and audits, as calls of a chain and of a diamond."""

from __future__ import annotations

import itertools
import random
from dataclasses import dataclass
from typing import Any

from cloudburst_cluster import dump, messages
from cloudburst_faults.history import Operation

#: The links between the functions of each DAG. Each letter is a function, and `d` is the last one.
DAGS = {"chain": ("ab", "bd"), "diamond": ("ab", "ac", "bd", "cd")}
#: The workload moves on to other keys after this many operations, so that the lists stay short.
_OPERATIONS_PER_GROUP = 120
_GROUPS_AT_ONCE = 3
_KEYS_OF_A_KIND = 4

#: A key, and the amount to add to it. Without an amount, the step only reads.
Step = tuple[str, int | None]


def functions_of(dag: str) -> list[str]:
    return [dag + letter for letter in sorted(set("".join(DAGS[dag])))]


@dataclass(frozen=True)
class Request:
    """An operation, and the way in which a client calls it."""

    operation: Operation
    dag: str
    steps: dict[str, list[Step]]
    is_direct: bool
    #: How long the functions wait between a get and its put, so that faults also hit there.
    pause_s: float = 0

    def message(self, response_address: str) -> Any:
        operation = self.operation
        call = messages().DagCall(
            name=self.dag,
            client_id=f"operation {operation.number}" if operation.has_id else "",
            response_address=response_address if self.is_direct else "",
        )
        for function, steps in self.steps.items():
            raises = operation.raises and function == functions_of(self.dag)[-1]
            orders = {"number": operation.number, "pause_s": self.pause_s, "raises": raises}
            call.function_args[function].values.append(dump({**orders, "steps": steps}))
        return call


class Workload:
    """The keys come in groups of lists and accounts, and each operation stays within one group."""

    def __init__(self, seed: int, calls: int) -> None:
        self._random = random.Random(f"workload {seed}")
        self._numbers = itertools.count()
        self._made = 0
        # A short run lasts until each kind of fault has occurred, and makes a few thousand calls.
        self._groups = range(max(calls, 4000) // _OPERATIONS_PER_GROUP)

    def opening(self) -> list[Request]:
        """Create all keys, because a read of a missing key need not be repeatable."""
        return [self._request([(key, 0) for key in _keys(group)], has_id=True) for group in self._groups]

    def closing(self) -> list[Request]:
        audits = ([(key, None) for key in _keys(group)] for group in self._groups)
        return [self._request(steps, is_closing=True) for steps in audits]

    def next(self) -> Request:
        chance = self._random
        self._made += 1
        first = self._made // _OPERATIONS_PER_GROUP
        group = (first + chance.randrange(_GROUPS_AT_ONCE)) % len(self._groups)
        updates = chance.choice([self._append, self._transfer, lambda _: {}])(group)
        others = [key for key in _keys(group) if key not in updates]
        # Some keys are read twice, often by different functions.
        reads = chance.choices(others, k=2 if updates else 8)
        steps = [*updates.items(), *((key, None) for key in reads)]
        return self._request(steps, has_id=chance.random() < 0.5, raises=chance.random() < 0.03)

    def _append(self, group: int) -> dict[str, int]:
        lists = self._random.sample(_keys(group, "list"), self._random.randint(1, 3))
        return dict.fromkeys(lists, 0)

    def _transfer(self, group: int) -> dict[str, int]:
        payer, payee = self._random.sample(_keys(group, "account"), 2)
        amount = self._random.randint(1, 100)
        return {payer: -amount, payee: amount}

    def _request(self, steps: list[Step], **traits: bool) -> Request:
        """Spread the steps over the functions of a DAG."""
        chance = self._random
        updates = {key: amount for key, amount in steps if amount is not None}
        dag = chance.choice(sorted(DAGS))
        spread: dict[str, list[Step]] = {function: [] for function in functions_of(dag)}
        for step in steps:
            spread[chance.choice(functions_of(dag))].append(step)
        operation = Operation(next(self._numbers), updates, **traits)
        pause_s = 0.01 if chance.random() < 0.05 else 0
        return Request(operation, dag, spread, is_direct=chance.random() < 0.5, pause_s=pause_s)


def _keys(group: int, *kinds: str) -> list[str]:
    numbers = range(_KEYS_OF_A_KIND)
    return [f"{group}/{kind}{number}" for kind in kinds or ("list", "account") for number in numbers]
