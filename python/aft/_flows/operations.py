"""The reads and writes of an attempt."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from aft._flows.precedence import Use
from aft._flows.retries import ask, require
from aft._flows.sender import Sender
from aft._protocol.arguments import (
    DELETION,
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
    put_step,
)
from aft._protocol.flow import Flow, Request, shielded
from aft._protocol.replies import decoded_values, ttl_of, value_in
from aft._protocol.sidecar import (
    BUFFER_BYTES_MAX,
    BUFFER_KEYS_MAX,
    CHECKED_BYTES_MIN,
    WRITE_BYTES,
    check_sizes,
)
from aft._wire import v1_pb2 as v1
from aft.codecs import BYTES, Codec, decoded, encoded
from aft.errors import (
    InvalidRequest,
    quoted,
)
from aft.policy import Level


class Operations(Sender):
    """The flows that read and write keys. Flows that write run one at a time: see `Attempt.lock`."""

    def get(
        self, keys: Sequence[str], codec: Codec[Any] = BYTES, fresh: bool = False
    ) -> Flow[dict[str, Any]]:
        """Read distinct keys. An older sidecar ignores ``fresh``."""
        self.check_running()
        if fresh and self._has_missing:
            self._forget_missing()
        self.note_nested(keys, Use.READ)
        is_written = not self.written.keys().isdisjoint(keys)
        found = self._known(keys) if self._read else {}
        if len(found) < len(keys):
            asked = [key for key in keys if key not in found] if found else keys
            step = get_step(asked[0]) if len(asked) == 1 else get_many_step(asked)
            found |= self.values_in((yield from self.send([step], is_written, FRESH if fresh else b"")))
            # The reply may show what another call has written meanwhile.
            self.note_nested(keys, Use.READ)
        return decoded_values({key: found[key] for key in keys}, codec)

    def require(self, feature: str) -> Flow[None]:
        """Raise ``Unsupported`` if the sidecar would ignore an option."""
        return require(self.settings, self.sidecar, feature)

    def ttl(self, key: str) -> Flow[float | None]:
        """Read the rest of a key's lifetime."""
        self.note_nested((checked_key(key),), Use.READ)
        result = yield from self.step(v1.Step(get=v1.Get(keys=[key])))
        self.note_nested((key,), Use.READ)
        return ttl_of(result.entries[0], self.settings.wall_clock())

    def step(self, step: v1.Step, fresh: bool = False) -> Flow[v1.StepResult]:
        """Take a step that reads, behind all earlier writes."""
        self.check_running()
        return (yield from self.send(_fields_of(step), True, FRESH if fresh else b"")).results[-1]

    def put(self, writes: Mapping[str, Any], lifetime: Lifetime, codec: Codec[Any]) -> Flow[None]:
        """Write keys, all or none. Other transactions see the writes after the commit."""
        self.check_running()
        try:
            given, size = encoded_writes(codec, writes)
            if size >= CHECKED_BYTES_MIN:
                yield from check_sizes(self.sidecar, given, size, self.settings.deadline_s)
            self._note_overlap(given)
            self.note_nested(given, Use.WRITE)
            # The caller may change its own buffers afterwards.
            values = {key: bytes(value) for key, value in given.items()}
            waiting = list(values.items())
            while waiting and self.buffers(*waiting[-1], lifetime, BYTES, is_in_turn=True):
                waiting.pop()
            step = put_step([(key, value, lifetime) for key, value in waiting]) if waiting else []
        except BaseException as error:
            self._note_failed_write(object(), error, len(writes))
            raise
        if waiting:
            yield from self._write(step, len(values), sum(len(k) * 4 + len(v) for k, v in waiting))
            self._written_bytes += WRITE_BYTES * len(waiting)
            self.written.update(dict.fromkeys(values, lifetime is DELETION))

    def delete(self, keys: Iterable[str]) -> Flow[None]:
        """Delete keys."""
        # A text is refused here. Other wrong keys are failed writes.
        listed = distinct_keys(keys) if isinstance(keys, str) else keys
        return self.put(dict.fromkeys(listed, b""), DELETION, BYTES)

    def put_if(
        self, key: str, value: Any, expected: Any, lifetime: Lifetime, codec: Codec[Any]
    ) -> Flow[bool]:
        """Write a key if it has the expected value. The commit checks that it still has that value."""
        wanted = None if expected is None else bytes(encoded(codec, key, expected))

        def is_expected(found: bytes | None) -> bool:
            if found is None or wanted is None:
                return found == wanted
            # Equal values can have different bytes, as a `dict` in another order has.
            return found == wanted or (decoded(codec, key, found) == expected) is True

        with self._change_of(key):
            is_first_read = not self.name
            if is_expected((yield from self.get([key], fresh=True))[key]):
                yield from self.put({key: value}, lifetime, codec)
                return True
        if not is_first_read:
            yield from self._check_refusal(key, is_expected)
        return False

    def update(
        self, key: str, function: Callable[[Any], Any], lifetime: Lifetime, codec: Codec[Any]
    ) -> Flow[bytes | None]:
        """Replace a key's value by what a function makes of it. Returns the new bytes."""
        with self._change_of(key):
            old = (yield from self.get([key]))[key]
            new = shielded(lambda: function(None if old is None else decoded(codec, key, old)))
            if new is not None:
                data = bytes_of(codec, key, new)
                yield from self.put({key: data}, lifetime, BYTES)
                return data
            if old is not None:
                yield from self.delete([key])
                return None
        yield from self._check_refusal(key, lambda found: found is not None)
        return None

    def _change_of(self, key: str) -> contextlib.AbstractContextManager[None]:
        """Guard a key from its read to its write, against other transactions and other threads."""
        checked_key(key)
        self.isolation = max(self.isolation, Level.UPDATE_ATOMIC)
        return self.undisturbed(key)

    @contextlib.contextmanager
    def undisturbed(self, key: str, is_prefix: bool = False) -> Iterator[None]:
        """Let no write of another thread come between a read and a write. The caller has the turn."""
        self._note_overlap((key,))
        outer, self._changing = self._changing, (key, threading.get_ident(), is_prefix)
        try:
            yield
        finally:
            # Only the function of an `update` can begin a change inside another one.
            self._changing = outer if outer and outer[1] == threading.get_ident() else None

    def _check_refusal(self, key: str, would_write: Callable[[bytes | None], bool]) -> Flow[None]:
        """Raise ``Conflict`` if a call has written nothing only because its value of a key is outdated.

        The commit guards only keys that are written. The attempt may be bound to an older version by its
        earlier reads, so this looks at the store's version from outside.
        """
        if key in self.written or "confirm" not in self.sidecar.features:
            return
        request = parsed(get_step(key) + FRESH)
        if would_write(value_in((yield from ask(request, self.settings.deadline_s, self.id)))):
            # The attempt may have read the write of an earlier function, which only the sidecar knows.
            yield from self.send([Request(confirm=True).SerializeToString()])

    def increment(self, key: str, by: int, lifetime: Lifetime) -> Flow[int]:
        """Add to a counter. Returns the sum."""
        self.check_running()
        step = add_step(checked_key(key), checked_amount(by), lifetime)
        with self._change_of(key):
            if self._buffer and key in self.written:
                # In one request with the write, a value that is no number would end the attempt.
                yield from self.send([], with_buffer=True)
            # Additions give the same value in any order. Only a serializable call may rely on its sum.
            self.note_nested((key,), Use.ADD, relies_on_sum=self.isolation is Level.SERIALIZABLE)
            result = yield from self._write([step], 1, len(key) * 4 + WRITE_BYTES)
            self.written[key] = False
        return int(result.total)

    def add(
        self, key: str, by: int, at_least: int | None, at_most: int | None, lifetime: Lifetime
    ) -> Flow[None]:
        """Add to a counter at the commit."""
        self.check_running()
        addition = v1.Accumulate(key=checked_key(key), amount=decimal_of(by, "by"), **lifetime)
        addition.at_least = "" if at_least is None else decimal_of(at_least, "at_least")
        addition.at_most = "" if at_most is None else decimal_of(at_most, "at_most")
        if at_least is not None and at_most is not None and at_least > at_most:
            raise InvalidRequest(f"at_least is above at_most, so no value of {quoted(key)} fits")
        yield from require(self.settings, self.sidecar, "additions", "txn.add")
        with self._change_of(key):
            if self._buffer and key in self.written:
                # In one request with the write, a value that is no number would end the attempt.
                yield from self.send([], with_buffer=True)
            self.note_nested((key,), Use.ADD)
            step = _fields_of(v1.Step(accumulate=addition))
            yield from self._write(step, 1, len(key) * 4 + WRITE_BYTES)
            self.written[key] = False

    def change_queue(self, step: v1.Step) -> Flow[str]:
        """Emit, acknowledge or cancel a message with the commit. Returns the id of a new message."""
        self.check_running()
        emit = step.emit
        if not step.HasField("emit") or emit.key or emit.delay_ms or emit.at_ms:
            yield from self.require("queue")
        return (yield from self._write(_fields_of(step), 1, step.ByteSize() + WRITE_BYTES)).message_id

    def _write(self, step: list[bytes], keys: int, size: int) -> Flow[v1.StepResult]:
        """Take a step that writes, behind all earlier writes."""
        this = object()
        self._writes += 1
        self._doubtful_writes[this] = None
        try:
            if (
                size > BUFFER_BYTES_MAX
                or keys > BUFFER_KEYS_MAX
                or not self._fits_beside_buffer(keys, size)
            ):
                yield from self.send([], with_buffer=True)
            reply = yield from self.send(step, with_buffer=True)
        except BaseException as error:
            self._note_failed_write(this, error, keys)
            raise
        del self._doubtful_writes[this]
        self._written_bytes += size
        return reply.results[-1]

    def _note_failed_write(self, write: object, error: BaseException, keys: int) -> None:
        self._doubtful_writes[write] = error
        # The sidecar holds nothing of a refused write of one key. Of several keys, some may be held.
        if isinstance(error, (InvalidRequest, TypeError)) and keys == 1:
            del self._doubtful_writes[write]


def _fields_of(step: v1.Step) -> list[bytes]:
    return [field(STEP, step.SerializeToString())]
