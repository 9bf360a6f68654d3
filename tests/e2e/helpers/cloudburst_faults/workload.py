"""Random appends, transfers, additions to sets and audits, as calls of a chain and of a diamond."""

from __future__ import annotations

import itertools
import random
from dataclasses import dataclass
from typing import Any, NamedTuple

from cloudburst_cluster import dump, messages
from cloudburst_faults.history import Operation

#: The chain runs in the executors' main processes, and the diamond in their workers.
REGISTERED, DEPLOYED = "chain", "diamond"
#: The links between the functions of each DAG. Each letter is a function, and `d` is the last one.
_LINKS = {REGISTERED: ("ab", "bd"), DEPLOYED: ("ab", "ac", "bd", "cd")}
#: The workload moves on to other keys after this many operations, so that the lists stay short.
_OPERATIONS_PER_GROUP = 120
_GROUPS_AT_ONCE = 3
_KEYS_OF_KIND = {"list": 4, "account": 4, "set": 3, "paid": 1, "revenue": 1}
_LISTS, _SETS = ("list", "account", "revenue"), ("set", "paid")


class Step(NamedTuple):
    """See `tests/cloudburst/programs/ledger.py`."""

    verb: str
    key: str
    amount: int = 0


def functions_of(dag: str) -> list[str]:
    return [dag + letter for letter in sorted(set("".join(_LINKS[dag])))]


def connections_of(dag: str) -> list[tuple[str, str]]:
    return [(dag + source, dag + sink) for source, sink in _LINKS[dag]]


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
            output_key=operation.output_key,
        )
        for function, steps in self.steps.items():
            raises = operation.raises and function == functions_of(self.dag)[-1]
            orders = {"number": operation.number, "pause_s": self.pause_s, "raises": raises}
            call.function_args[function].values.append(dump({**orders, "steps": [*map(tuple, steps)]}))
        return call


class Workload:
    """The keys come in groups, and each operation stays within one group.

    An operation reads no key that another of its steps writes, so it never sees its own writes.
    """

    def __init__(self, seed: int, calls: int) -> None:
        self._random = random.Random(f"workload {seed}")
        self._numbers = itertools.count()
        self._made = 0
        # A short run lasts until each kind of fault has occurred, and makes a few thousand calls.
        self._groups = range(max(calls, 4000) // _OPERATIONS_PER_GROUP)

    def opening(self) -> list[Request]:
        """Create all keys, because a read of a missing key need not be repeatable."""
        return [self._request(_creations(group), has_id=True) for group in self._groups]

    def closing(self) -> list[Request]:
        audits = ([*_gets(group), _get_of_output(group)] for group in self._groups)
        return [self._request(steps, is_closing=True) for steps in audits]

    def next(self) -> Request:
        chance = self._random
        self._made += 1
        first = self._made // _OPERATIONS_PER_GROUP
        group = (first + chance.randrange(_GROUPS_AT_ONCE)) % len(self._groups)
        writes = chance.choice(
            [self._append, self._transfer, self._record, self._pay, self._add, None, None]
        )
        steps = writes(group) if writes else []
        written = {step.key for step in steps}
        others = [step for step in _gets(group) if step.key not in written]
        # Some keys are read twice, often by different functions. A writer's reads invite write skew.
        steps += chance.choices(others, k=2 if writes else 8)
        has_output = chance.random() < 0.15
        if not (writes or has_output):
            steps.append(_get_of_output(group))
        return self._request(
            steps,
            output_key=_get_of_output(group).key if has_output else "",
            has_id=chance.random() < 0.5,
            raises=chance.random() < 0.05,
        )

    def _append(self, group: int) -> list[Step]:
        lists = self._random.sample(_keys(group, "list"), self._random.randint(1, 3))
        return [Step("update", key) for key in lists]

    def _transfer(self, group: int) -> list[Step]:
        payer, payee = self._random.sample(_keys(group, "account"), 2)
        amount = self._random.randint(1, 100)
        return [Step("update", payer, -amount), Step("update", payee, amount)]

    def _pay(self, group: int) -> list[Step]:
        """As in the manual, each adder of this set writes the revenue, so no reader sees only one."""
        paid, revenue = _keys(group, "paid", "revenue")
        addition = Step(self._random.choice(["add", "get and add"]), paid)
        return [addition, Step("update", revenue, self._random.randint(1, 100))]

    def _record(self, group: int) -> list[Step]:
        """A transfer that a set records."""
        return [Step("get and add", self._random.choice(_keys(group, "set"))), *self._transfer(group)]

    def _add(self, group: int) -> list[Step]:
        return [Step("add", key) for key in self._random.sample(_keys(group, "set"), 2)]

    def _request(self, steps: list[Step], output_key: str = "", **traits: bool) -> Request:
        """Spread the steps over the functions of a DAG."""
        chance = self._random
        dag = chance.choice(sorted(_LINKS))
        spread: dict[str, list[Step]] = {function: [] for function in functions_of(dag)}
        for step in steps:
            spread[chance.choice(functions_of(dag))].append(step)
        operation = Operation(
            next(self._numbers),
            updates={step.key: step.amount for step in steps if step.verb == "update"},
            additions=frozenset(step.key for step in steps if step.verb.endswith("add")),
            output_key=output_key,
            is_deployed=dag == DEPLOYED,
            **traits,
        )
        # A direct response takes the place of the output key.
        is_direct = not output_key and chance.random() < 0.5
        pause_s = 0.01 if chance.random() < 0.05 else 0
        return Request(operation, dag, spread, is_direct, pause_s)


def _keys(group: int, *kinds: str) -> list[str]:
    return [f"{group}/{kind}{number}" for kind in kinds for number in range(_KEYS_OF_KIND[kind])]


def _creations(group: int) -> list[Step]:
    updates = [Step("update", key) for key in _keys(group, *_LISTS)]
    return updates + [Step("add", key) for key in _keys(group, *_SETS)]


def _gets(group: int) -> list[Step]:
    gets = [Step("get", key) for key in _keys(group, *_LISTS)]
    return gets + [Step("get set", key) for key in _keys(group, *_SETS)]


def _get_of_output(group: int) -> Step:
    return Step("get output", f"{group}/output")
