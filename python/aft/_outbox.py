"""Messages that transactions emit, and the groups that consume them.

A message is a key with the payload as its value, so it exists if and only if its transaction has
committed. The keys of a topic sort by the time of `emit`.

A group is a key, too. Each group receives all messages that exist while the group does. With one group,
an acknowledgement deletes the message. With several, it writes a key for the group, and the last group
deletes the message and these keys.
"""

from __future__ import annotations

import itertools
import os
import time
from collections.abc import Iterable
from dataclasses import dataclass

from aft import _key_values
from aft._effects import Flow, pause
from aft._flows import Settings
from aft._lifetime import DELETION, Lifetime
from aft._requests import Limits, Page, Put, Scan, Value
from aft._reserved_keys import acknowledgement_key, groups_prefix, messages_prefix
from aft._scans import scan_page
from aft.codecs import BYTES, encoded
from aft.errors import InvalidRequest
from aft.ids import escaped

__all__ = ["Message"]

PAGE_MESSAGES = 100
"""The most messages that a consumer reads at once."""

GROUPS_MAX = 100
"""The most groups of a topic."""

GROUP_LIFETIME = Lifetime(ttl_ms=7 * 86_400_000)
"""For so long, messages wait for a group that does not consume."""

RENEWAL_S = 3600.0
"""How often a consumer renews the lifetime of its group, in seconds."""

_numbers = itertools.count()


@dataclass(frozen=True)
class Message:
    """A message that a committed transaction has emitted."""

    id: str
    """A receiver that remembers the ids can ignore a message that it receives again."""

    topic: str
    payload: bytes


class Emit(Put):
    """Writes a message."""

    @property
    def needs_limits(self) -> bool:
        return True

    def check_limits(self, limits: Limits) -> None:
        super().check_limits(limits)
        if not limits.scans:
            why = "the sidecar cannot list the keys of this store, so no consumer would find the message"
            raise limits.unsupported(why, self.transaction_id)


def emit(settings: Settings, attempt: str, topic: str, payload: Value) -> Flow[str]:
    """Write a message in an attempt. Returns the message's id."""
    message_id, key = _new_message(topic)
    request = Emit(attempt, {key: encoded(BYTES, topic, payload)})
    yield from _key_values.put(settings, request)
    return message_id


def _new_message(topic: str) -> tuple[str, str]:
    """Make the id and the key of a message."""
    # The number keeps the order of messages for which the clock shows the same time.
    order = f"{time.time_ns():020d}-{next(_numbers) % 1_000_000:06d}"
    message_id = f"{order}-{os.urandom(4).hex()}"
    return message_id, messages_prefix(_checked_name(topic, "topic")) + message_id


class Consumer:
    """Takes a topic's messages for a group."""

    def __init__(self, settings: Settings, topic: str, group: str, poll: float | None) -> None:
        self._settings = settings
        self._topic = _checked_name(topic, "topic")
        self._group = escaped(_checked_name(group, "group"))
        # Written so that NaN is refused, too.
        if poll is not None and not poll > 0:
            raise InvalidRequest(f"poll is {poll}, and must be more than 0 seconds")
        self._poll_s = poll
        self._prefix = messages_prefix(topic)
        self._after = ""
        self._groups: list[str] = []
        self._renew_at = float("-inf")

    def take(self) -> Flow[list[Message]]:
        """Read the next messages. None are left if the list is empty."""
        while True:
            if not self._after:
                yield from self._join_group()
            page = yield from self._page(self._prefix, PAGE_MESSAGES, self._after, values=True)
            # After the last page, begin again: a transaction may commit after one with later messages.
            self._after = page.next
            messages = yield from self._without_handled(page)
            if messages:
                return messages
            if not self._after:
                if self._poll_s is None:
                    return []
                yield from pause(self._poll_s)

    def acknowledge(self, message: Message) -> Flow[None]:
        """Note that the group has handled a message. The last group deletes the message."""
        by_group = self._acknowledgements(message.id)
        own = by_group.pop(self._group)
        found = yield from _key_values.read_any(self._settings, None, list(by_group.values()))
        if None in found.values():
            yield from _key_values.write_any(self._settings, None, {own: b""}, GROUP_LIFETIME)
        else:
            yield from self._delete([message.id], found)

    def _acknowledgements(self, message_id: str) -> dict[str, str]:
        """Give the keys of all acknowledgements of a message, by group."""
        groups = {self._group, *self._groups}
        return {group: acknowledgement_key(self._topic, message_id, group) for group in groups}

    def _delete(self, message_ids: list[str], acknowledgements: Iterable[str]) -> Flow[None]:
        keys = [*(self._prefix + message_id for message_id in message_ids), *acknowledgements]
        yield from _key_values.write_any(self._settings, None, dict.fromkeys(keys, b""), DELETION)

    def _join_group(self) -> Flow[None]:
        """Note that the group exists, and learn of the others."""
        prefix, now = groups_prefix(self._topic), self._settings.clock()
        if now >= self._renew_at:
            own = {prefix + self._group: b""}
            yield from _key_values.write_any(self._settings, None, own, GROUP_LIFETIME)
            self._renew_at = now + RENEWAL_S
        page = yield from self._page(prefix, GROUPS_MAX)
        self._groups = [key.removeprefix(prefix) for key, _ in page.items]

    def _page(self, prefix: str, limit: int, after: str = "", values: bool = False) -> Flow[Page]:
        return scan_page(self._settings, Scan(None, prefix, after, limit, values))

    def _without_handled(self, page: Page) -> Flow[list[Message]]:
        """Leave out the messages that the group has acknowledged."""
        messages = [Message(key.removeprefix(self._prefix), self._topic, v) for key, v in page.items]
        by_id = {message.id: self._acknowledgements(message.id) for message in messages}
        keys = [key for by_group in by_id.values() for key in by_group.values()]
        found = yield from _key_values.read_any(self._settings, None, keys)
        # Groups that acknowledge at the same time do not see each other, and leave the message to later.
        done = [
            message_id
            for message_id, by_group in by_id.items()
            if None not in (found[key] for key in by_group.values())
        ]
        if done:
            yield from self._delete(done, (key for one in done for key in by_id[one].values()))
        return [message for message in messages if found[by_id[message.id][self._group]] is None]


def _checked_name(name: str, what: str) -> str:
    if not _key_values.checked_text(name, what):
        raise InvalidRequest(f"{what} must not be empty")
    return name
