"""What each call must answer, as the manual says. The model shares no code with any client."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from typing import Any

LEVELS = ["read-atomic", "update-atomic", "serializable"]
DAY_MS = 86_400_000
KEY_BYTES_MAX = 32 << 10
RESULT_BYTES_MAX = 1 << 20
TOPIC_BYTES_MAX = 2048
NAME_BYTES_MAX = {"id": 256, "scope": 256}
#: Clients send the digest of a longer operation.
OPERATION_BYTES_MAX = 1024
KEYS_MAX = 65_536
GUARDS_MAX = 10_000
DIGITS_MAX = 1000
TTL_MS_MAX = 100 * 365 * DAY_MS
REMEMBER_MS_MAX = 366 * DAY_MS
WAIT_MS_MAX = 60_000
LOCK_BYTES_MAX = 512
PAGE_KEYS = 1000


class RefusedError(Exception):
    """Holds the code."""


def require(condition: object, code: str = "INVALID") -> None:
    if not condition:
        raise RefusedError(code)


def checked(key: str) -> str:
    require(0 < len(key.encode()) <= KEY_BYTES_MAX and not key.startswith("_aft.results/"))
    return key


def listed(values: dict[str, Any], prefix: str, bounds: dict[str, Any]) -> list[str]:
    # Texts have the order of their UTF-8.
    keys = sorted(key for key, value in values.items() if value is not None and key.startswith(prefix))
    keys = [key for key in keys if key > bounds.get("startAfter", "")]
    keys = [key for key in keys if "endBefore" not in bounds or key < bounds["endBefore"]]
    return (keys[::-1] if bounds.get("reverse") else keys)[: bounds.get("limit")]


@dataclass
class Message:
    payload: str
    key: str | None = None
    is_delayed: bool = False
    deliveries: int = 0


@dataclass
class Group:
    """The only group of a topic."""

    deliveries_max: int | None = None
    due: list[Message] = field(default_factory=list)
    delayed: list[Message] = field(default_factory=list)
    dead_letters: list[Message] = field(default_factory=list)


@dataclass
class Attempt:
    """One run of a function. It needs no snapshot, because no function reads after its `meanwhile`."""

    model: Model
    level: int
    is_first: bool
    #: Whether the call has named its level. Otherwise the attempt is serializable once it has written.
    is_named: bool
    has_emitted: bool = False
    #: The committed values that the attempt has read.
    reads: dict[str, Any] = field(default_factory=dict)
    writes: dict[str, Any] = field(default_factory=dict)
    messages: list[tuple[str, Message]] = field(default_factory=list)
    #: The prefix and the range of each scan, with the committed keys that it has found.
    scans: list[tuple[str, dict[str, Any], list[str]]] = field(default_factory=list)
    is_replaced: bool = False
    #: The additions to keys that the attempt has neither read nor written.
    amounts: dict[str, int] = field(default_factory=dict)
    #: The least and the greatest sum of each addition.
    bounds: dict[str, list[tuple[int | None, int | None]]] = field(default_factory=dict)

    def get(self, keys: list[str]) -> list[Any]:
        require(len(keys) <= KEYS_MAX, "TOO_LARGE")
        for key in map(checked, keys):
            if key not in self.writes:
                self.reads.setdefault(key, self.model.values.get(key))
            if key in self.amounts:
                self.writes[key] = str(int(self.reads[key] or 0) + self.amounts.pop(key))
        return [self.writes[key] if key in self.writes else self.reads[key] for key in keys]

    def scan(self, prefix: str, bounds: dict[str, Any] | None = None) -> list[str]:
        bounds = bounds or {}
        self.scans.append((prefix, bounds, listed(self.model.values, prefix, bounds)))
        return listed({**self.model.values, **self.writes}, prefix, bounds)

    def put(self, key: str, value: str | int, ttl_ms: int = 0) -> None:
        require(isinstance(value, str) or value <= self.model.value_bytes_max, "TOO_LARGE")
        require(ttl_ms <= TTL_MS_MAX)
        self.replace(key, value)

    def delete(self, key: str) -> None:
        self.replace(key, None)

    def replace(self, key: str, value: Any) -> None:
        self.writes[checked(key)] = value
        self.amounts.pop(key, None)
        self.bounds.pop(key, None)

    def add(self, key: str, amount: str, least: int | None, greatest: int | None) -> None:
        self.level = max(self.level, LEVELS.index("update-atomic"))
        self.bounds.setdefault(key, []).append((least, greatest))
        if key in self.reads or key in self.writes:
            self.increment(key, amount)
        else:
            self.amounts[key] = self.amounts.get(key, 0) + int(amount)

    def increment(self, key: str, amount: str) -> str:
        (before,) = self.get([key])
        self.level = max(self.level, LEVELS.index("update-atomic"))
        require(before is None or re.fullmatch(r"-?\d+", before))
        total = str(int(before or 0) + int(amount))
        require(len(total.lstrip("-")) <= DIGITS_MAX)
        self.writes[key] = total
        return total

    def emit(self, topic: str, payload: str, key: str | None = None) -> None:
        require(len(topic) <= TOPIC_BYTES_MAX)
        self.has_emitted = True
        self.messages.append((topic, Message(payload, key)))

    def remind(self, topic: str, cancels: bool) -> None:
        self.has_emitted = True
        if not cancels:
            self.messages.append((topic, Message("later", is_delayed=True)))

    def pause(self) -> None:
        """Time has no effect."""

    def fail(self) -> None:
        raise RefusedError("OF_THE_FUNCTION")

    def pad(self, length: int) -> str:
        return "x" * length

    def together(self, steps: list[list[Any]]) -> list[str]:
        return sorted(found for found in self.take(steps) if found is not None)

    def meanwhile(self, call: dict[str, Any]) -> None:
        if self.is_first:
            self.is_replaced = "id" in call["options"]
            self.model.answer(call)

    def take(self, steps: list[list[Any]]) -> list[Any]:
        return [getattr(self, name)(*given) for name, *given in steps]

    def is_serializable(self) -> bool:
        if self.is_named:
            return LEVELS[self.level] == "serializable"
        return bool(self.writes or self.amounts or self.has_emitted)

    def guarded(self, has_failed: bool) -> list[str]:
        """The keys that must be unchanged. A failure rests on all reads."""
        if LEVELS[self.level] == "read-atomic":
            return []
        guards_all = has_failed or self.is_serializable()
        return [key for key in self.reads if guards_all or key in self.writes]

    def must_run_again(self, has_failed: bool) -> bool:
        changed = (self.model.values.get(key) != self.reads[key] for key in self.guarded(has_failed))
        scans = self.scans if self.is_serializable() else []
        phantoms = (listed(self.model.values, prefix, bounds) != keys for prefix, bounds, keys in scans)
        return self.is_replaced or any(changed) or any(phantoms)

    def commit(self) -> None:
        require(len(self.guarded(has_failed=False)) <= GUARDS_MAX, "TOO_LARGE")
        for key, bounds in self.bounds.items():
            total = int(self.get([key])[0])
            for least, greatest in bounds:
                require(least is None or least <= total, "PRECONDITION_FAILED")
                require(greatest is None or total <= greatest, "PRECONDITION_FAILED")
        self.model.values.update(self.writes)
        for topic, message in self.messages:
            group = self.model.group_of.get(topic, Group())
            (group.delayed if message.is_delayed else group.due).append(message)


class Model:
    """A store whose transactions run one after the other."""

    def __init__(self, value_bytes_max: int) -> None:
        self.value_bytes_max = value_bytes_max
        self.values: dict[str, Any] = {}
        #: By the topic.
        self.group_of: dict[str, Group] = {}
        #: For each scope and id that has taken effect: what the work was, and its result.
        self.done: dict[tuple[Any, Any], tuple[dict[str, Any], Any]] = {}
        #: The name of each holder's lock. `None` after its release.
        self.holders: list[str | None] = []

    def answer(self, call: dict[str, Any]) -> Any:
        try:
            return getattr(self, call["kind"])(*call["given"], **call["options"])
        except RefusedError as refused:
            return {"error": refused.args[0]}

    def run(self, steps: list[list[Any]], is_first: bool = True, **options: Any) -> dict[str, Any]:
        check_options(options)
        name = (options.get("scope"), options.get("id"))
        if name in self.done:
            return {"value": self.replay(name, options), "replayed": True, "called": 0}
        self.fence(options)
        level = LEVELS.index(options.get("isolation", "update-atomic"))
        attempt = Attempt(self, level, is_first, is_named="isolation" in options)
        attempt.get(options.get("keys", []))
        try:
            value = attempt.take(steps)
        except RefusedError:
            if not attempt.must_run_again(has_failed=True):
                raise
            return self.run(steps, is_first=False, **options)
        if attempt.must_run_again(has_failed=False):
            return self.run(steps, is_first=False, **options)
        self.fence(options)
        attempt.commit()
        if "id" in options:
            self.done[name] = (
                options,
                value if len(json.dumps(value)) <= RESULT_BYTES_MAX else "missing",
            )
        return {"value": value, "replayed": False, "called": 1}

    def chain(self, functions: list[list[list[Any]]], **options: Any) -> list[Any]:
        """A chain means what one block means."""
        found = self.run([step for steps in functions for step in steps], **options)["value"]
        return [{"value": found, "replayed": replayed} for replayed in (False, True)]

    def fence(self, options: dict[str, Any]) -> None:
        require("lock" not in options or self.holders[options["lock"]], "LOCK_LOST")

    def replay(self, name: tuple[Any, Any], asked: dict[str, Any]) -> Any:
        first, value = self.done[name]
        for option in {"operation", "fingerprint"} & first.keys() & asked.keys():
            require(first[option] == asked[option], "ID_REUSED")
        return value

    def copies(self, count: int, call: dict[str, Any]) -> list[Any]:
        return [self.answer(call) for _ in range(count)]

    def alone(self, *step: Any) -> Any:
        return self.run([list(step)])["value"][0]

    def get(self, keys: list[str], **_: Any) -> Any:
        return self.alone("get", keys)

    def scan(self, *given: Any, **_: Any) -> Any:
        return self.alone("scan", *given)

    def put(self, key: str, value: str) -> None:
        self.alone("put", key, value)

    def increment(self, key: str, amount: str, **options: Any) -> Any:
        work = {"operation": f"{key} {amount}"} if options else {}
        return self.run([["increment", key, amount]], **options, **work)["value"][0]

    def watch(self, target: list[str] | str, calls: list[dict[str, Any]]) -> list[dict[str, Any]]:
        require(target != [])
        states, before = [], {}
        for call in [None, *calls]:
            if call:
                self.answer(call)
            if isinstance(target, list):
                states.append({key: self.values.get(key) for key in target})
                continue
            now = {key: value for key, value in self.values.items() if key.startswith(target)}
            states.append({key: value for key, value in now.items() if value != before.get(key)})
            before = now
        return states

    def lock(self, name: str) -> bool:
        require(len(name.encode()) <= LOCK_BYTES_MAX)
        require(name not in self.holders, "LOCK_HELD")
        self.holders.append(name)
        return True

    def release(self, holder: int) -> None:
        self.holders[holder] = None

    def declare(self, topic: str, _group: str, **options: Any) -> None:
        self.group_of[topic] = Group(options.get("deliveriesMax"))

    def receive(self, topic: str, _group: str) -> list[str]:
        group = self.group_of[topic]
        waiting, group.due = group.due, []
        return sorted(message.payload for message in waiting)

    def consume(self, topic: str, _group: str, count: int) -> list[list[Any]]:
        group = self.group_of[topic]
        delivered = group.due[: count + 1]
        for message in delivered:
            message.deliveries += 1
        del group.due[:count]
        if group.due and group.due[0].deliveries == group.deliveries_max:
            group.dead_letters.append(group.due.pop(0))
        return [[message.payload, message.key, message.deliveries] for message in delivered]

    def groups(self, topic: str) -> list[list[int]]:
        group = self.group_of[topic]
        return [[len(group.due), len(group.delayed), len(group.dead_letters)]]

    def redrive(self, topic: str, _group: str) -> int:
        group = self.group_of[topic]
        dead, group.dead_letters = group.dead_letters, []
        group.due += [Message(message.payload, message.key) for message in dead]
        return len(dead)


def check_options(options: dict[str, Any]) -> None:
    require(options.get("id") != "")
    require("id" in options or not {"scope", "rememberMs"} & options.keys())
    require(options.get("rememberMs", 0) <= REMEMBER_MS_MAX)
    require(options.get("waitMs", 0) <= WAIT_MS_MAX)
    for option, limit in NAME_BYTES_MAX.items():
        require(len(options.get(option, "").encode()) <= limit)
