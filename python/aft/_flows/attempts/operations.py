"""The reads and writes of an attempt. Flows that write run one at a time: see `Attempt.lock`."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from aft._flows.attempts.attempt import Attempt
from aft._flows.attempts.phases import RUNNING
from aft._flows.attempts.precedence import Use
from aft._flows.base.retries import ask
from aft._process import NOTED_PID
from aft._protocol.arguments import (
    DELETION,
    UNLIMITED,
    Lifetime,
    bytes_of,
    checked_amount,
    checked_key,
    decimal_of,
    distinct_keys,
    encoded_writes,
)
from aft._protocol.encoding import (
    FRESH,
    STEP,
    add_step,
    field,
    get_many_step,
    get_step,
    parsed,
)
from aft._protocol.flow import Flow, Request, shielded
from aft._protocol.replies import decoded_values, ttl_of, value_in
from aft._protocol.sidecar import (
    BUFFER_BYTES_MAX,
    BUFFER_KEYS_MAX,
    CHECKED_BYTES_MIN,
    WRITE_BYTES,
    Bounds,
    check_sizes,
)
from aft._wire import v1_pb2 as v1
from aft.codecs import BYTES, Codec, decoded, encoded
from aft.errors import (
    AftError,
    InvalidRequest,
    quoted,
)
from aft.policy import Level

FEW_WRITES_MAX = 16
"""The most writes of one call that are buffered one by one. If one cannot wait, all are made again."""

PLAIN_KEY_LENGTH_MAX = 128
"""Each store takes a key of this many characters. The sidecar judges a longer key at once."""


def get(
    attempt: Attempt, keys: Sequence[str], codec: Codec[Any] = BYTES, fresh: bool = False
) -> Flow[dict[str, Any]]:
    """Read distinct keys."""
    attempt.check_running()
    if fresh and attempt.reads.has_missing:
        attempt.reads.forget_missing()
    attempt.note_nested(keys, Use.READ)
    is_written = not attempt.writes.written.keys().isdisjoint(keys)
    found = _known(attempt, keys) if attempt.reads.values else {}
    if len(found) < len(keys):
        asked = [key for key in keys if key not in found] if found else keys
        step = get_step(asked[0]) if len(asked) == 1 else get_many_step(asked)
        found |= attempt.reads.note_reply(
            (yield from attempt.send([step], is_written, FRESH if fresh else b""))
        )
        # The reply may show what another call has written meanwhile.
        attempt.note_nested(keys, Use.READ)
    return decoded_values({key: found[key] for key in keys}, codec)


def ttl(attempt: Attempt, key: str) -> Flow[float | None]:
    """Read the rest of a key's lifetime."""
    attempt.note_nested((checked_key(key),), Use.READ)
    result = yield from read_step(attempt, v1.Step(get=v1.Get(keys=[key])))
    attempt.note_nested((key,), Use.READ)
    return ttl_of(result.entries[0], attempt.settings.wall_clock())


def read_step(attempt: Attempt, step: v1.Step, fresh: bool = False) -> Flow[v1.StepResult]:
    """Take a step that reads, behind all earlier writes."""
    attempt.check_running()
    return (yield from attempt.send(_fields_of(step), True, FRESH if fresh else b"")).results[-1]


def put(
    attempt: Attempt, writes: Mapping[str, Any], lifetime: Lifetime, codec: Codec[Any]
) -> Flow[None]:
    """Write keys, all or none. Other transactions see the writes after the commit."""
    attempt.check_running()
    try:
        given, size = encoded_writes(codec, writes)
        if size >= CHECKED_BYTES_MIN:
            yield from check_sizes(attempt.sidecar, given, size, attempt.settings.deadline_s)
        attempt.writes.note_overlap(given, attempt.id)
        attempt.note_nested(given, Use.WRITE)
        # The caller may change its own buffers afterwards.
        values = {key: bytes(value) for key, value in given.items()}
        waiting = list(values.items())
        while waiting and buffers(attempt, *waiting[-1], lifetime, BYTES, is_in_turn=True):
            waiting.pop()
        changes = [(key, value, lifetime) for key, value in waiting]
        step = attempt.writes.steps_for(changes) if changes else []
    except BaseException as error:
        attempt.writes.note_failure(object(), error, len(writes))
        raise
    if waiting:
        yield from _write(attempt, step, len(values), sum(len(k) * 4 + len(v) for k, v in waiting))
        attempt.writes.written_bytes += WRITE_BYTES * len(waiting)
        attempt.writes.written.update(dict.fromkeys(values, lifetime is DELETION))


def delete(attempt: Attempt, keys: Iterable[str]) -> Flow[None]:
    """Delete keys."""
    # A text is refused here. Other wrong keys are failed writes.
    listed = distinct_keys(keys) if isinstance(keys, str) else keys
    return put(attempt, dict.fromkeys(listed, b""), DELETION, BYTES)


def put_if(
    attempt: Attempt, key: str, value: Any, expected: Any, lifetime: Lifetime, codec: Codec[Any]
) -> Flow[bool]:
    """Write a key if it has the expected value. The commit checks that it still has that value."""
    wanted = None if expected is None else bytes(encoded(codec, key, expected))

    def is_expected(found: bytes | None) -> bool:
        if found is None or wanted is None:
            return found == wanted
        # Equal values can have different bytes, as a `dict` in another order has.
        return found == wanted or (decoded(codec, key, found) == expected) is True

    with _change_of(attempt, key):
        is_first_read = not attempt.name
        if is_expected((yield from get(attempt, [key], fresh=True))[key]):
            yield from put(attempt, {key: value}, lifetime, codec)
            return True
    if not is_first_read:
        yield from _check_refusal(attempt, key, is_expected)
    return False


def update(
    attempt: Attempt, key: str, function: Callable[[Any], Any], lifetime: Lifetime, codec: Codec[Any]
) -> Flow[bytes | None]:
    """Replace a key's value by what a function makes of it. Returns the new bytes."""
    with _change_of(attempt, key):
        old = (yield from get(attempt, [key]))[key]
        new = shielded(lambda: function(None if old is None else decoded(codec, key, old)))
        if new is not None:
            data = bytes_of(codec, key, new)
            yield from put(attempt, {key: data}, lifetime, BYTES)
            return data
        if old is not None:
            yield from delete(attempt, [key])
            return None
    yield from _check_refusal(attempt, key, lambda found: found is not None)
    return None


def _change_of(attempt: Attempt, key: str) -> contextlib.AbstractContextManager[None]:
    """Guard a key from its read to its write, against other transactions and other threads."""
    checked_key(key)
    attempt.raise_level(Level.UPDATE_ATOMIC)
    return undisturbed(attempt, key)


def _addition_to(attempt: Attempt, key: str) -> contextlib.AbstractContextManager[None]:
    """Guard a counter against other threads. The sidecar raises the level for the step itself."""
    attempt.note_level(Level.UPDATE_ATOMIC)
    return undisturbed(attempt, key)


@contextlib.contextmanager
def undisturbed(attempt: Attempt, key: str, is_prefix: bool = False) -> Iterator[None]:
    """Let no write of another thread come between a read and a write. The caller has the turn."""
    attempt.writes.note_overlap((key,), attempt.id)
    outer, attempt.writes.changing = attempt.writes.changing, (key, threading.get_ident(), is_prefix)
    try:
        yield
    finally:
        # Only the function of an `update` can begin a change inside another one.
        attempt.writes.changing = outer if outer and outer[1] == threading.get_ident() else None


def _check_refusal(
    attempt: Attempt, key: str, would_write: Callable[[bytes | None], bool]
) -> Flow[None]:
    """Raise ``Conflict`` if a call has written nothing only because its value of a key is outdated.

    The commit guards only keys that are written. The attempt may be bound to an older version by its
    earlier reads, so this looks at the store's version from outside.
    """
    if key in attempt.writes.written:
        return
    request = parsed(get_step(key) + FRESH)
    if would_write(value_in((yield from ask(request, attempt.settings.deadline_s, attempt.id)))):
        # The attempt may have read the write of an earlier function, which only the sidecar knows.
        question = Request(confirm=True)
        if attempt.isolation is None:
            # No write has raised the level. This is the only name that cannot weaken the default.
            question.isolation = Level.SERIALIZABLE.number
        yield from attempt.send([question.SerializeToString()])


def increment(attempt: Attempt, key: str, by: int, lifetime: Lifetime) -> Flow[int]:
    """Add to a counter. Returns the sum."""
    attempt.check_running()
    step = add_step(checked_key(key), checked_amount(by), lifetime)
    with _addition_to(attempt, key):
        if attempt.writes.waiting and key in attempt.writes.written:
            # In one request with the write, a value that is no number would end the attempt.
            yield from attempt.send([], with_buffer=True)
        # Additions give the same value in any order. Only a serializable call may rely on its sum.
        is_serializable = Level.SERIALIZABLE in (attempt.isolation, attempt.known_level)
        attempt.note_nested((key,), Use.ADD, relies_on_sum=is_serializable)
        result = yield from _write(attempt, [step], 1, len(key) * 4 + WRITE_BYTES)
        attempt.writes.written[key] = False
    return int(result.total)


def add(
    attempt: Attempt, key: str, by: int, at_least: int | None, at_most: int | None, lifetime: Lifetime
) -> Flow[None]:
    """Add to a counter at the commit."""
    attempt.check_running()
    addition = v1.Accumulate(key=checked_key(key), amount=decimal_of(by, "by"), **lifetime)
    addition.at_least = "" if at_least is None else decimal_of(at_least, "at_least")
    addition.at_most = "" if at_most is None else decimal_of(at_most, "at_most")
    if at_least is not None and at_most is not None and at_least > at_most:
        raise InvalidRequest(f"at_least is above at_most, so no value of {quoted(key)} fits")
    with _addition_to(attempt, key):
        if attempt.writes.waiting and key in attempt.writes.written:
            # In one request with the write, a value that is no number would end the attempt.
            yield from attempt.send([], with_buffer=True)
        attempt.note_nested((key,), Use.ADD)
        step = _fields_of(v1.Step(accumulate=addition))
        yield from _write(attempt, step, 1, len(key) * 4 + WRITE_BYTES)
        attempt.writes.written[key] = False


def change_queue(attempt: Attempt, step: v1.Step) -> Flow[str]:
    """Emit, acknowledge or cancel a message with the commit. Returns the id of a new message."""
    attempt.check_running()
    return (yield from _write(attempt, _fields_of(step), 1, step.ByteSize() + WRITE_BYTES)).message_id


def _write(attempt: Attempt, step: list[bytes], keys: int, size: int) -> Flow[v1.StepResult]:
    """Take a step that writes, behind all earlier writes."""
    this = object()
    attempt.writes.count += 1
    attempt.writes.doubtful[this] = None
    try:
        if (
            size > BUFFER_BYTES_MAX
            or keys > BUFFER_KEYS_MAX
            or not _fits_beside_buffer(attempt.sidecar.limits, keys, size)
        ):
            yield from attempt.send([], with_buffer=True)
        reply = yield from attempt.send(step, with_buffer=True)
    except BaseException as error:
        attempt.writes.note_failure(this, error, keys)
        raise
    del attempt.writes.doubtful[this]
    attempt.writes.written_bytes += size
    return reply.results[-1]


def _fields_of(step: v1.Step) -> list[bytes]:
    return [field(STEP, step.SerializeToString())]


def buffers(
    attempt: Attempt,
    key: str,
    value: Any,
    lifetime: Lifetime,
    codec: Codec[Any],
    is_in_turn: bool = False,
) -> bool:
    """Put a write into the buffer, if it can wait there. Otherwise the caller uses `put`."""
    limits = attempt.sidecar.limits
    writes = attempt.writes
    now_s = time.monotonic()
    if limits is None or codec is not BYTES or type(value) is not bytes or now_s >= attempt.send_at_s:
        return False
    if writes.changing is not None and not is_in_turn:
        return False
    size = len(checked_key(key)) * 4 + len(value) + WRITE_BYTES
    if (
        len(key) > PLAIN_KEY_LENGTH_MAX
        or (
            writes.written_bytes + size > limits.harmless_bytes
            and not writes.has_room(limits, value, size)
        )
        or (lifetime and "keep_ttl" in lifetime and key in writes.written)
    ):
        return False
    if attempt.phase is not RUNNING or attempt.pid != NOTED_PID[0]:
        attempt.check_running()
    if attempt.nested is not None:
        attempt.note_nested((key,), Use.WRITE)
    writes.add(key, value, lifetime, now_s, size)
    if attempt.phase is not RUNNING:
        # Another thread has sent the commit meanwhile, perhaps without this write.
        attempt.check_running()
    if writes.changing is not None:
        writes.note_overlap((key,), attempt.id)
    return True


def buffers_all(attempt: Attempt, writes: Mapping[str, Any], codec: Codec[Any]) -> bool:
    """Do what `buffers` does with a few writes. Otherwise the caller gives all of them to `put`."""
    if type(writes) is not dict or not 0 < len(writes) <= FEW_WRITES_MAX:
        return False
    try:
        for key, value in writes.items():
            if not buffers(attempt, key, value, UNLIMITED, codec):
                return False
    except AftError:
        # `put` raises the error again, and notes that the transaction must not commit.
        return False
    except BaseException as error:
        # A signal has interrupted the loop, and only some of the writes wait.
        attempt.writes.doubtful[object()] = error
        raise
    return True


def _known(attempt: Attempt, keys: Sequence[str]) -> dict[str, bytes | None]:
    """Give the values for which a read needs no request."""
    limits = attempt.sidecar.limits
    if limits is None or limits.reads_newest or time.monotonic() >= attempt.send_at_s:
        return {}
    own = attempt.writes.written.keys() & keys
    read = attempt.reads.values
    found = {key: read[key] for key in keys if key in read and key not in own}
    return found | attempt.writes.values_of(own) if own else found


def _fits_beside_buffer(limits: Bounds | None, keys: int, size: int) -> bool:
    """Whether writes fit into one request with the buffer, which takes at most half of it."""
    return limits is None or (keys <= limits.keys_max // 2 and size <= limits.message_bytes_max // 4)
