"""Makes random programs: lists of calls. A call is JSON with `kind`, `given` and `options`.

| kind | given | answer |
| --- | --- | --- |
| `run` | steps | `value`, with an item for each step; `replayed`; `called`, the calls of the callback |
| `chain` | the steps of each function | `value` and `replayed` of two calls of `finish` |
| `copies` | a number, a call | the answers of these concurrent copies of the call |
| `get`, `scan`, `put`, `increment` | as in a step | as in a step |
| `declare`, `receive` | a topic, a group | nothing, or the sorted payloads |
| `consume` | a topic, a group, a number | the payload, the key and the deliveries of each message |
| `groups` | a topic | the backlog, the delayed messages and the dead letters of each group |
| `redrive` | a topic, a group | the number of dead letters |
| `watch` | keys or a prefix; calls | the first state, and the state after each call |
| `lock` | a name | whether the token is greater than the lock's earlier ones. The call does not wait |
| `release` | a holder | nothing |

`consume` acknowledges its number of messages, each in a transaction. The next message fails.
A holder is the number of locks that were granted before its own. The option `lock` of `run` names one.
A range has any of `startAfter`, `endBefore`, `reverse` and `limit`.

The steps are `get` (keys), `scan` (prefix, maybe a range), `put` (key, value, maybe a lifetime in
milliseconds), `delete` (key), `increment` (key, amount as text), `emit` (topic, payload, maybe a key),
`pause`, `fail`, and these:

- `add` (key, amount as text, the least and the greatest sum or nulls) adds at the commit.
- `remind` (topic, whether to cancel) emits a message that is due in an hour, and may cancel it.
- `pad` (number) gives a text of this length.
- `together` (steps) takes the steps concurrently, and gives their sorted results.
- `meanwhile` (call) makes the call outside of the transaction, only in the first run of the function.

A number as a value stands for bytes of this length, in both directions. A refusal is `{"error": CODE}`.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from random import Random
from typing import Any

from differential import model

Call = dict[str, Any]
Step = list[Any]

TEXTS = ["t/a", "t/b", "t/é日本", "u"]
COUNTERS = ["n/a", "n/b"]
KEYS = TEXTS + COUNTERS
#: These keys get additions, and always hold numbers.
SUMS = ["s/a", "s/b"]
TOPIC = "orders"
#: Loops consume this topic. A message that fails twice is a dead letter.
JOBS = "jobs"
LOCKS = ["leader", "t/a"]


def call(kind: str, *given: Any, **options: Any) -> Call:
    return {"kind": kind, "given": list(given), "options": options}


class Author:
    """Draws calls. Each value that it writes is new, so an answer tells which write it shows."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.numbers = itertools.count()
        #: The name of each holder's lock, and the holders that have not released theirs.
        self.holders: list[str] = []
        self.holding: set[int] = set()

    def program(self, length: int, value_bytes_max: int) -> list[Call]:
        kinds = [self.plain_run] * 4 + [self.rivalled_run] * 3 + [self.replaced_run, self.copies]
        kinds += [self.single] * 3 + [self.rivalled_range, self.watch, self.locking, self.locking]
        kinds += [self.queueing, self.chain, self.adding_run] * 2
        calls = [self.random.choice(kinds)() for _ in range(length)]
        for one in at_limits(value_bytes_max):
            calls.insert(self.random.randrange(len(calls)), one)
        ending = [call("get", KEYS + SUMS), call("scan", ""), call("receive", TOPIC, "group")]
        workers = call("declare", JOBS, "group", deliveriesMax=2, deadLetterTopic="dead", pauseMs=1)
        groups = [call("declare", TOPIC, "group"), call("declare", "dead", "group"), workers]
        return [*groups, *calls, *ending]

    def value(self) -> str:
        return f"v{next(self.numbers)}"

    def amount(self) -> str:
        return str(self.random.choice([1, -1, 0, 7, 2**53 + 1, -(2**64)]))

    def put(self) -> Step:
        key = self.random.choice(KEYS)
        is_number = key in COUNTERS and self.random.random() < 0.9
        return ["put", key, str(next(self.numbers)) if is_number else self.value()]

    def write(self) -> Step:
        delete = ["delete", self.random.choice(KEYS)]
        return self.random.choice([self.put(), self.put(), delete, ["emit", TOPIC, self.value()]])

    def step(self, may_scan: bool = True) -> Step:
        draw = self.random.random()
        increment = ["increment", self.random.choice(COUNTERS), self.amount()]
        if draw < 0.35:
            return self.write()
        if draw < 0.5:
            return increment
        if draw < 0.6:
            # All orders of these steps give the same sorted results.
            puts = [["put", key, self.value()] for key in self.random.sample(TEXTS, 2)]
            return ["together", [increment] * self.random.randint(2, 6) + puts]
        if draw < 0.7 and may_scan:
            ranged = ["scan", "t/", self.range(["t/", "t/aa", *TEXTS[:3]])]
            return self.random.choice([["scan", self.random.choice(["t/", "n/", "u"])], ranged])
        return ["get", self.random.sample(KEYS, self.random.randint(1, 3))]

    def range(self, bounds: list[str]) -> dict[str, Any]:
        """The bounds may leave no key between them."""
        lower, upper = sorted(self.random.choices(bounds, k=2), reverse=self.random.random() < 0.1)
        limit = self.random.randint(1, 3)
        parts = {"startAfter": lower, "endBefore": upper, "reverse": True, "limit": limit}
        return {name: part for name, part in parts.items() if self.random.random() < 0.5}

    def steps(self, may_scan: bool = True) -> list[Step]:
        return [self.step(may_scan) for _ in range(self.random.randint(0, 4))]

    def ending(self, failures: float) -> list[Step]:
        writes = [self.write() for _ in range(self.random.randint(0, 2))]
        return writes + [["fail"]] * (self.random.random() < failures)

    def level(self) -> dict[str, Any]:
        """Two of five calls name no level."""
        level = self.random.choice([*model.LEVELS, None, None])
        return {"isolation": level} if level else {}

    def options(self) -> dict[str, Any]:
        options = self.level()
        if self.random.random() < 0.2:
            options["keys"] = self.random.sample(KEYS, 2)
        if self.random.random() < 0.2:
            options["fresh"] = True
        return options

    def name(self, is_new: bool = False) -> dict[str, Any]:
        name: dict[str, Any] = {"id": self.value() if is_new else f"évent.{self.random.randrange(20)}"}
        for option in ("scope", "operation", "fingerprint"):
            if self.random.random() < 0.3:
                name[option] = self.random.choice(["one", "other"])
        if self.random.random() < 0.2:
            name["rememberMs"] = 7 * model.DAY_MS
        return name

    def plain_run(self) -> Call:
        name = self.name() if self.random.random() < 0.5 else {}
        return call("run", self.steps() + self.ending(0.2), **self.options(), **name)

    def rivalled_run(self) -> Call:
        """Another transaction writes a key between the function's last read and its end."""
        rival = ["meanwhile", call("put", *self.put()[1:])]
        name = self.name(is_new=True) if self.random.random() < 0.3 else {}
        steps = [*self.steps(may_scan=False), rival, *self.ending(0.4)]
        return call("run", steps, **self.options(), **name)

    def addition(self) -> Step:
        bounds = [self.random.choice([None, None, bound]) for bound in (0, 10)]
        return ["add", self.random.choice(SUMS), str(self.random.randint(-6, 6)), *bounds]

    def steps_on_sums(self) -> list[Step]:
        key = self.random.choice(SUMS)
        others = [["get", SUMS], ["increment", key, "1"], ["put", key, "5"], ["delete", key]]
        steps = [*others, *(self.addition() for _ in range(5))]
        return self.random.sample(steps, self.random.randint(1, 4))

    def adding_run(self) -> Call:
        """A rival makes the function run again only if the function has read the rival's key."""
        rival = [
            "meanwhile",
            call("increment", self.random.choice(SUMS), self.random.choice(["3", "-3"])),
        ]
        return call("run", [*self.steps_on_sums(), rival], **self.options())

    def chain(self) -> Call:
        draw = self.random.choice([self.steps, self.steps_on_sums])
        functions = [draw() + self.ending(0.05) for _ in range(self.random.randint(2, 4))]
        return call("chain", functions, id=self.value(), **self.level())

    def rivalled_range(self) -> Call:
        """Another transaction adds a key, inside or outside of the range of a scan."""
        key = f"r/{self.random.randrange(10)}{self.value()}"
        scan = ["scan", "r/", self.range([f"r/{digit}" for digit in range(10)])]
        steps = [scan, ["meanwhile", call("put", key, "rival")], ["put", "u", self.value()]]
        return call("run", steps, **self.level())

    def watch(self) -> Call:
        """Each transaction writes one of the watched keys, so the watch has one state for each."""
        keys = self.random.sample(TEXTS[:3], self.random.randint(1, 3))
        calls = []
        for _ in range(self.random.randint(0, 3)):
            writes = [self.write() for _ in range(self.random.randint(0, 3))]
            calls.append(call("run", [*writes, ["put", self.random.choice(keys), self.value()]]))
        return call("watch", self.random.choice([keys, "t/"]), calls)

    def locking(self) -> Call:
        draw, name = self.random.random(), self.random.choice(LOCKS)
        if draw < 0.4 or not self.holding:
            if all(self.holders[holder] != name for holder in self.holding):
                self.holding.add(len(self.holders))
                self.holders.append(name)
            return call("lock", name)
        holder = self.random.choice(sorted(self.holding))
        if draw < 0.6:
            self.holding.remove(holder)
            release = call("release", holder)
            # The function may lose its lock between its reads and its commit.
            steps = [["get", KEYS], ["meanwhile", release], *self.ending(0)]
            return self.random.choice([release, call("run", steps, lock=holder, **self.options())])
        holder = self.random.choice([holder, self.random.randrange(len(self.holders))])
        named = self.name() if self.random.random() < 0.3 else {}
        return call("run", self.steps(), lock=holder, **self.options(), **named)

    def queueing(self) -> Call:
        steps = [["emit", JOBS, self.value(), *key] for key in ([], ["ada"])]
        steps += [["remind", JOBS, cancels] for cancels in (False, True)]
        emits = call("run", self.random.sample(steps, 3) + self.ending(0.2), **self.options())
        consume = call("consume", JOBS, "group", self.random.choice([0, 0, 1, 3]))
        calls = [emits, consume, call("groups", JOBS), call("redrive", JOBS, "group")]
        return self.random.choices(calls, weights=[3, 5, 2, 1])[0]

    def replaced_run(self) -> Call:
        """A duplicate replaces the attempt, and commits or fails."""
        name = self.name(is_new=True)
        duplicate = call("run", self.steps() + self.ending(0.3), waitMs=0, **name)
        steps = [*self.steps(), ["meanwhile", duplicate], *self.ending(0.4)]
        return call("run", steps, **self.options(), **name)

    def copies(self) -> Call:
        steps = [*self.steps(), ["pause"], *self.ending(0.2)]
        copied = call("run", steps, **self.options(), **self.name(is_new=True))
        return call("copies", self.random.randint(2, 4), copied)

    def single(self) -> Call:
        fresh = {"fresh": True} if self.random.random() < 0.5 else {}
        counter, amount = self.random.choice(COUNTERS), self.random.choice(["1", "-2"])
        return self.random.choice(
            [
                call("get", self.random.sample(KEYS, 3), **fresh),
                call("scan", self.random.choice(["t/", "n/"]), **fresh),
                call("scan", "", self.range(["r/3", "r/7", *KEYS]), **fresh),
                call("put", *self.put()[1:]),
                call("increment", counter, self.amount()),
                call("increment", counter, amount, id=f"count {self.random.randrange(4)}"),
                call("receive", TOPIC, "group"),
            ]
        )


def at_limits(value_bytes_max: int) -> Iterator[Call]:
    """Calls at each limit, and just beyond it."""
    for more in (0, 1):
        key = "k" * (model.KEY_BYTES_MAX + more)
        yield call("run", [["put", key, "1"], ["get", [key]], ["delete", key]])
        yield call("get", [key])
        yield call("run", [["put", "large", value_bytes_max + more], ["delete", "large"]])
        yield call("run", [["put", "lasting", "1", model.TTL_MS_MAX + more * 1000]])
        yield call("run", [["emit", "t" * (model.TOPIC_BYTES_MAX + more), "unheard"]])
        yield call("run", [], id=f"remembered {more}", rememberMs=model.REMEMBER_MS_MAX + more * 1000)
        yield call("run", [], id=f"waiting {more}", waitMs=model.WAIT_MS_MAX + more * 1000)
        for option, limit in model.NAME_BYTES_MAX.items():
            # A limit counts bytes, and not letters.
            named = {"id": f"{option} {more}", option: "é" * (limit // 2) + "x" * more}
            yield call("run", [["put", "named", option]], **named)
        for last in "aba":
            yield call(
                "run", [], id=f"long {more}", operation=last.rjust(model.OPERATION_BYTES_MAX + more)
            )
        # The JSON of the result has four more bytes than its text.
        padded = call("run", [["pad", model.RESULT_BYTES_MAX - 4 + more]], id=f"result {more}")
        yield from (padded, padded)
        read = ["get", [f"g{number}" for number in range(model.GUARDS_MAX - 1 + more)]]
        yield call(
            "run", [read, ["get", ["guarded"]], ["put", "guarded", "1"]], isolation="serializable"
        )
    # A scan of several pages.
    puts = [["put", f"p/{number:04}", ""] for number in range(model.PAGE_KEYS + 10)]
    scan = ["scan", "p/", {"startAfter": "p/0002", "reverse": True}]
    yield call("run", [*puts, scan, *(["delete", key] for _, key, _ in puts)])
    yield call("watch", [], [])
    yield call("lock", "é" * (model.LOCK_BYTES_MAX // 2) + "x")
    yield call("run", [["put", "sum", "9" * model.DIGITS_MAX], ["increment", "sum", "1"]])
    yield call("get", [f"g{number}" for number in range(model.KEYS_MAX + 1)])
    for key in ("", "_aft.results/event"):
        yield call("run", [["put", key, "1"]])
        yield call("increment", key, "1")
    yield call("run", [["put", "empty", ""], ["get", ["empty"]]])
    yield call("run", [], id="")
    yield call("run", [], scope="without an id")
    yield call("run", [], rememberMs=model.DAY_MS)
