"""Draws DAGs from seeds, runs them as a careless platform does, and records all that they saw.

`chain_model.py` judges the records. Each written number is unique, so an answer tells its origin.
"""

from __future__ import annotations

import contextlib
import contextvars
import itertools
import random
from dataclasses import dataclass, field
from typing import NamedTuple

import aft
from aft import dag

LEVELS = ("read-atomic", "update-atomic", "serializable")
START = {"a1": 1000, "a2": 2000, "b1": 3000, "b2": 4000}
KEYS = (*START, "a3", "b3")
TRIES = 3

MIXES = (
    ("scan",),
    ("get", "scan"),
    ("put",),
    ("put", "put", "delete"),
    ("get", "put"),
    ("add", "add", "add", "get"),
    ("increment", "get"),
    ("get", "scan", "put", "delete"),
    ("get", "scan", "put", "delete", "increment", "add"),
    ("get", "scan", "put", "increment", "add", "add"),
)
"""A DAG takes its calls from one mix. With all kinds at once, few branches would commit."""


class Call(NamedTuple):
    kind: str
    key: str  # the prefix of a scan
    number: int = 0
    at_least: int | None = None
    at_most: int | None = None


@dataclass
class Function:
    name: str
    parents: list[int]
    calls: list[Call]


@dataclass
class Program:
    level: str
    functions: list[Function]  # each after its parents; the last one joins all


class Commit(NamedTuple):
    """A transaction beside the DAG."""

    client: int | None  # `None` for a client that runs no function
    writes: dict[str, int | None]


class Answer(NamedTuple):
    call: Call
    values: dict[str, int | None]  # of each key that the call shows
    time: int  # the number of commits before the call


@dataclass(eq=False)
class Run:
    name: str
    parents: list[Run]
    client: int
    began: int
    answers: list[Answer] = field(default_factory=list)
    token: aft.Token | None = None
    has_raised: bool = False

    def __repr__(self):
        calls = "".join(f"\n    {tuple(call)} {values} at {time}" for call, values, time in self.answers)
        return f"\n  {self.name} after {[run.name for run in self.parents]} on {self.client}{calls}"


@dataclass
class Try:
    runs: list[Run] = field(default_factory=list)  # the last one has committed, or has the error
    error: aft.AftError | None = None
    aborted_by: str | None = None
    has_values: bool = True  # otherwise its answers tell only their keys
    commits: list[Commit] = field(default_factory=list)  # all up to the end of the try
    stored: dict[str, int | None] = field(default_factory=dict)  # after the try


def draw(seed):
    """Make a program of two to seven functions."""
    dice = random.Random(seed)
    mix = dice.choice(MIXES)
    keys = dice.sample(KEYS, dice.choice((2, 3, 6)))
    numbers = iter(dice.sample(range(10_000, 100_000, 1000), 30))
    is_line = dice.random() < 0.25
    names = [f"step-{letter}" for letter in dice.sample("tuvwxyz", dice.randint(2 if is_line else 4, 7))]
    functions = []
    for at, name in enumerate(names):
        if is_line or at == len(names) - 1:
            parents = sorted(set(range(at)).difference(*(earlier.parents for earlier in functions)))
        else:
            parents = dice.sample(range(at), min(at, dice.choice((1, 1, 1, 2))))
        count = dice.choice((0, 1, 1, 2, 3) if at else (0, 0, 1, 2))
        calls = [draw_call(dice, dice.choice(mix), dice.choice(keys), numbers) for _ in range(count)]
        functions.append(Function("loop" if is_line and dice.random() < 0.3 else name, parents, calls))
    return Program(dice.choice(LEVELS), functions)


def draw_call(dice, kind, key, numbers):
    if kind == "scan":
        return Call(kind, key[0])
    if kind == "put":
        return Call(kind, key, next(numbers))
    if kind in ("get", "delete"):
        return Call(kind, key)
    amount = dice.choice((-3, -2, -1, 1, 2, 3))
    bounds = (START.get(key, 0) - dice.randrange(4), START.get(key, 0) + dice.randrange(4))
    given = (bound if kind == "add" and dice.random() < 0.2 else None for bound in bounds)
    return Call(kind, key, amount, *given)


class Hiccup(Exception):
    """The failure of a function that its next run does not have."""


class Platform:
    """Runs one program under its own prefix. The last of the three clients runs no function.

    A calm platform has no writer beside the DAG, and delivers each function once.
    """

    def __init__(self, clients, program, seed, *, is_calm=False):
        self.clients = clients
        self.program = program
        self.dice = dice = random.Random(f"platform {seed}")
        self.prefix = f"{seed}/"
        kinds = {call.kind for function in program.functions for call in function.calls}
        # A report is of interest only beside a busy writer.
        chances = (0.8,) if kinds <= {"get", "scan"} else (0, 0, 0.15, 0.6)
        self.write_chance = 0 if is_calm else dice.choice(chances)
        self.mishap_chance = 0 if is_calm else dice.choice((0, 0, 0.15))
        self.writers = dice.choice(([None], [None, 0, 1]))
        self.commits = []
        self.commit(None, START)

    def commit(self, client, writes):
        with self.clients[-1 if client is None else client].transaction() as txn:
            for key, value in writes.items():
                self.perform(txn, Call("delete" if value is None else "put", key, value))
        self.commits.append(Commit(client, writes))

    def disturb(self, chance, client):
        """Perhaps commit beside the DAG. No key is missing twice, since that would not be unique."""
        if self.dice.random() >= chance:
            return
        gone = {key for commit in self.commits for key, value in commit.writes.items() if value is None}
        keys = [key for key in self.dice.sample(KEYS, self.dice.choice((1, 1, 2, 4))) if key not in gone]
        number = 1_000_000 * len(self.commits)
        writes = {key: None if key in START and self.dice.random() < 0.1 else number for key in keys}
        contextvars.Context().run(self.commit, client, writes)

    def perform(self, txn, call):
        """Make a call, and give the values that it shows."""
        key = self.prefix + call.key
        match call.kind:
            case "get":
                value = txn.get(key)
                return {call.key: value and int(value)}
            case "scan":
                listed = {found.removeprefix(self.prefix): int(value) for found, value in txn.items(key)}
                return {known: None for known in KEYS if known.startswith(call.key)} | listed
            case "increment":
                return {call.key: txn.increment(key, call.number)}
            case "put":
                txn.put(key, b"%d" % call.number)
            case "delete":
                txn.delete(key)
            case "add":
                txn.add(key, call.number, at_least=call.at_least, at_most=call.at_most)
        return {}

    def work(self, txn, function, run):
        for call in function.calls:
            run.answers.append(Answer(call, self.perform(txn, call), len(self.commits)))
            self.disturb(self.write_chance / 4, None)

    def begin_run(self, record, function, parents):
        self.disturb(self.write_chance, self.dice.choice(self.writers))
        parents = self.dice.sample(parents, len(parents))
        record.runs.append(Run(function.name, parents, self.dice.randrange(2), len(self.commits)))
        return record.runs[-1]

    @contextlib.contextmanager
    def recording(self):
        record = Try()
        try:
            yield record
        except aft.AftError as error:
            record.error = error
        record.commits = self.commits.copy()
        record.stored = self.perform(self.clients[-1], Call("scan", ""))


class NamedSteps(Platform):
    def tries(self):
        """Run the DAG, and again if its branches have disagreed."""
        for number in range(TRIES):
            with self.recording() as record:
                self.run_all(record)
            yield record
            retried = ("fractured", "conflict") if number else ("fractured",)
            if record.error is None or record.error.reason not in retried:
                return

    def run_all(self, record):
        *steps, last = self.program.functions
        delivered = []
        for function in steps:
            parents = [self.dice.choice(delivered[parent]) for parent in function.parents]
            delivered.append(self.deliver(record, function, parents))
        # The last function is stuck, while another run of an earlier one gives the order up.
        if self.dice.random() < self.mishap_chance:
            run = self.dice.choice(delivered)[0]
            record.runs.append(Run(run.name, run.parents, run.client, len(self.commits)))
            with self.step(run) as txn:
                txn.abort()
            record.aborted_by = run.name
        parents = [self.dice.choice(delivered[parent]) for parent in last.parents]
        self.finish(last, self.begin_run(record, last, parents))

    def deliver(self, record, function, parents):
        """Give the runs of a function whose tokens may go on."""
        runs = []
        while not runs or self.dice.random() < 2 * self.mishap_chance:
            run = self.begin_run(record, function, parents)
            with contextlib.suppress(Hiccup):
                with self.step(run) as txn:
                    self.work(txn, function, run)
                    run.has_raised = self.dice.random() < self.mishap_chance
                    if run.has_raised:
                        raise Hiccup
                run.token = txn.token
                runs.append(run)
        return runs

    def step(self, run):
        client = self.clients[run.client]
        if run.parents:
            return client.step([parent.token for parent in run.parents], name=run.name)
        return client.step(id=self.prefix, isolation=self.program.level, name=run.name)

    def finish(self, function, run):
        def last(txn):
            self.work(txn, function, run)
            return "receipt"

        def duplicate(txn):
            txn.put(self.prefix + "duplicate", b"1")

        tokens = [parent.token for parent in run.parents]
        result = self.clients[run.client].finish(tokens, last, name=run.name, retries=0)
        assert (result.value, result.replayed) == ("receipt", False)
        if self.mishap_chance:
            result = self.clients[1 - run.client].finish(tokens, duplicate, name=run.name)
            assert (result.value, result.replayed) == ("receipt", True)


@dag.function
def planned(txn, platform, record, function, *parents):
    run = platform.begin_run(record, function, parents)
    platform.work(txn, function, run)
    return run


def outline(program):
    """Give one run of each function, with the keys that its calls would show."""
    runs = []
    for function in program.functions:
        runs.append(Run(function.name, [runs[parent] for parent in function.parents], 0, 1))
        for call in function.calls:
            keys = KEYS if call.kind in ("get", "scan", "increment") else ()
            runs[-1].answers.append(Answer(call, {key: None for key in keys if call.key in key}, 1))
    return runs


class Plan(Platform):
    """Runs the program with `aft.dag`, and records the last try."""

    count = 0

    def tries(self):
        def plan():
            self.count += 1
            record.runs.clear()
            calls = []
            for function in self.program.functions:
                parents = [calls[parent] for parent in function.parents]
                calls.append(dag.call(planned, self, record, function, *parents))
            dag.gather(calls[-1])

        client = self.clients[0]
        with self.recording() as record:
            dag.run(plan, client=client, on=dag.Local(client), isolation=self.program.level)
        if isinstance(record.error, aft.Conflict):
            # The refusal may come in either try and before any function, so the whole program counts.
            record.runs = outline(self.program)
            record.has_values = False
        elif self.count > 1:
            # Nothing disturbs the plan, so it runs again only to put its functions in a row.
            for earlier, later in itertools.pairwise(record.runs):
                later.parents = [earlier]
        yield record
