"""What the fake refuses before it does anything of a request, as the sidecar does."""

from __future__ import annotations

import time

from aft._protocol.flow import Request
from aft._version import VERSION
from aft._wire import v1_pb2 as v1
from aft.errors import InvalidRequest, quoted
from aft.ids import created_ms
from aft.policy import Level
from aft.testing import _limits as limits

STEP_NAME_BYTES_MAX = 200
LOCK_NAME_BYTES_MAX = 512
MESSAGE_KEY_BYTES_MAX = 128

_LIKE_SECONDS = range(10**9, 10**11)
"""As seconds, these times lie between 2001 and 5138. As milliseconds, they would delete the key."""


class Refusal(Exception):
    """The failure of a request. ``state`` is the state of its attempt, if the failure changes that."""

    def __init__(self, code: str, reason: str, detail: str, key: str = "", state: int = 0) -> None:
        super().__init__(detail)
        self.failure = v1.Failure(code=code, reason=reason, detail=detail, key=key)
        self.state = state

    def caused_by(self, function: v1.Function | None) -> Refusal:
        """Say that the request's tokens can never commit. ``None`` if no function is the cause."""
        function = function or v1.Function()
        self.failure.culprit.CopyFrom(v1.Culprit(name=function.name, call=function.call))
        return self


def limits_of(isolation: Level, scans: bool) -> v1.LimitsResponse:
    """Make what a sidecar tells of itself, on a store with these abilities."""
    return v1.LimitsResponse(
        value_bytes_max=limits.VALUE_BYTES_MAX,
        message_bytes_max=limits.MESSAGE_BYTES_MAX,
        keys_max=limits.KEYS_MAX,
        isolation=isolation.number,
        isolation_detail="" if isolation is Level.SERIALIZABLE else "planned by the test",
        scans=scans,
        version="fake",
    )


def default_level_of(strongest: Level, chosen: str | None) -> Level | None:
    """Give the level of transactions that name none; ``None`` if it depends on their writes."""
    if chosen is None:
        return Level.READ_ATOMIC if strongest is Level.READ_ATOMIC else None
    if (level := Level.parse(chosen)) > strongest:
        raise InvalidRequest(f"default_isolation is {chosen!r}, but the store has only '{strongest}'")
    return level


def check_amount(
    what: str, amount: int, most: int, reason: str, option: str = "", key: str = ""
) -> None:
    """Refuse an amount above a limit. ``what`` has a place for the amount."""
    if amount > most:
        why = f"{what.format(amount)}, at most {most} are allowed" + (option and f" ({option})")
        is_size = reason.startswith("too_many") or reason.endswith("too_large")
        raise Refusal("TOO_LARGE" if is_size else "INVALID", reason, why, key)


def level_of(request: Request) -> Level:
    """Give the level that a request names, or the higher one that its steps need."""
    guarded = ("accumulate", "ack", "add", "check")
    is_guarded = any(step.WhichOneof("step") in guarded for step in request.steps)
    return max(Level(request.isolation), Level.UPDATE_ATOMIC if is_guarded else Level.READ_ATOMIC)


def check(request: Request, told: v1.LimitsResponse) -> None:
    """Raise the `Refusal` of a request that is not valid, or that the store cannot serve."""
    size, most = request.ByteSize(), limits.MESSAGE_BYTES_MAX
    check_amount("the request has {} bytes", size, most, "message_too_large", "message-bytes-max")
    check_amount(
        "the scope has {} bytes", len(request.once.scope.encode()), limits.SCOPE_BYTES_MAX, "scope"
    )
    if request.HasField("begin") and not request.once.scope:
        _check_age(request.once.id)
    _check_function(request)
    keys = sum(len(step.get.keys) + len(step.put.changes) or 1 for step in request.steps)
    check_amount("the request names {} keys", keys, limits.KEYS_MAX, "too_many_keys", "keys-max")
    for step in request.steps:
        _check_step(step, told)
    if (level := level_of(request)) > told.isolation and not request.HasField("abort"):
        raise _unsupported("not_guarded", f"isolation={str(level)!r}: {told.isolation_detail}")


def _check_function(request: Request) -> None:
    name = request.function.name
    check_amount("the name of the step has {} bytes", len(name.encode()), STEP_NAME_BYTES_MAX, "name")
    if name and request.HasField("begin") and not request.once.id:
        raise Refusal("INVALID", "token", "a named step needs tokens or an id")


def _check_age(id: str) -> None:  # noqa: A002
    made_ms = created_ms(id)
    # The real clock, as in `new_id`. By an advanced clock, every new id would be too old.
    if made_ms is not None and time.time() - made_ms / 1000 > limits.RETRY_WINDOW:
        raise too_old()


def too_old() -> Refusal:
    """Make the refusal of an id that tells its age, and may have lost its outcome."""
    why = f"the transaction id was made more than {limits.RETRY_WINDOW}s ago: give it with scope="
    return Refusal("INVALID", "too_old", why)


def _check_step(step: v1.Step, told: v1.LimitsResponse) -> None:
    kind = step.WhichOneof("step")
    is_listing = kind in ("scan", "emit", "consume") or step.watch.HasField("prefix")
    if is_listing and not told.scans:
        why = "the sidecar cannot list the keys of this store"
        raise _unsupported(
            "not_listed", why + ", so no consumer would find the message" * (kind == "emit")
        )
    if step.declare.shared:
        _check_guards("a shared group", told)
    check_amount("the key has {} bytes", len(step.emit.key.encode()), MESSAGE_KEY_BYTES_MAX, "key")
    if kind == "locks":
        _check_guards("a lock", told)
    if kind == "acquire":
        _check_guards("a lock", told)
        size = len(step.acquire.name.encode())
        check_amount("the name of the lock has {} bytes", size, LOCK_NAME_BYTES_MAX, "lock")
    for key in (*step.get.keys, step.check.key, step.add.key, step.scan.prefix, step.scan.start_after):
        _check_key(key)
    for key in (step.scan.end_before, step.watch.prefix, *step.watch.keys):
        _check_key(key)
    for change in step.put.changes:
        _check_key(change.key)
        _check_value(change.value, change.key)
        _check_expiry(change.expires_ms, change.key)
    _check_value(step.emit.payload, "")
    _check_digits(step.add.amount)
    if kind == "accumulate":
        _check_addition(step.accumulate)
    for topic in (
        step.emit.topic,
        step.consume.topic,
        step.declare.topic,
        step.declare.dead_letter_topic,
    ):
        check_amount("the topic has {} bytes", len(topic.encode()), limits.TOPIC_BYTES_MAX, "topic")
    for group in (step.consume.group, step.declare.group):
        check_amount("the group has {} bytes", len(group.encode()), limits.TOPIC_BYTES_MAX, "group")
    if kind == "declare" and step.declare.dead_letter_topic == step.declare.topic:
        raise Refusal("INVALID", "dead_letter", "a topic is not its own dead-letter topic")


def _check_expiry(expires_ms: int, key: str) -> None:
    if expires_ms in _LIKE_SECONDS:
        why = "expires_ms looks like seconds since the Unix epoch, and must be milliseconds"
        raise Refusal("INVALID", "lifetime", why, key)


def _check_digits(amount: str) -> None:
    if len(amount.lstrip("-")) > limits.DIGITS_MAX:
        why = f"is no whole number of at most {limits.DIGITS_MAX} digits"
        raise Refusal("INVALID", "amount", f"the amount {quoted(amount)} {why}")


def _check_addition(step: v1.Accumulate) -> None:
    _check_key(step.key)
    _check_expiry(step.expires_ms, step.key)
    for number in (step.amount, step.at_least, step.at_most):
        _check_digits(number)
    if step.at_least and step.at_most and int(step.at_least) > int(step.at_most):
        raise Refusal("INVALID", "bounds", "at_least is greater than at_most", step.key)


def _check_guards(what: str, told: v1.LimitsResponse) -> None:
    if told.isolation == v1.ISOLATION_READ_ATOMIC:
        raise _unsupported("not_guarded", f"{what} needs isolation levels: {told.isolation_detail}")


def _check_key(key: str) -> None:
    check_amount("the key has {} bytes", len(key.encode()), limits.KEY_BYTES_MAX, "key", key=key)


def _check_value(value: bytes, key: str) -> None:
    most = limits.VALUE_BYTES_MAX
    check_amount("the value has {} bytes", len(value), most, "value_too_large", "value-bytes-max", key)


def _unsupported(reason: str, why: str) -> Refusal:
    return Refusal("UNSUPPORTED", reason, f"{why} [sidecar fake, client {VERSION}]")
