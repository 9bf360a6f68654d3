"""Answers gets. A client that polls for a future waits for the scheduler, and not for the store."""

import asyncio
import time
from collections import OrderedDict
from typing import Any, Dict, List, NamedTuple, Optional

from .._protocol import control
from .._protocol.future_keys import is_generated
from .._protocol.session_tokens import united
from .._sidecar.requests import has_value
from . import messages
from .schedulers import Schedulers
from .store import Store

#: The key under which a node's cache lists its keys for the policy ``locality``.
_REPORT_PREFIX = "ANNA_METADATA|cache_ip|"
#: A client that asks for a missing key again within this time is polling.
_POLLS_WITHIN_S = 0.1
#: The get of such a client waits for a share of the time that the key has been missing.
_PAUSE_MIN_S, _PAUSE_SHARE = 0.002, 0.25
_CLIENTS_MAX = 10_000


class _Miss(NamedTuple):
    """The last get of a client, which has found no value."""

    key: str
    since: float
    answered_at: float
    #: The scheduler whose call will write the key. Empty if there is none.
    scheduler: str


class Reads:
    """Only the event loop uses this object."""

    def __init__(self, store: Store, schedulers: Schedulers) -> None:
        self._store = store
        self._schedulers = schedulers
        #: By the reply address of each client, oldest first.
        self._misses: Dict[str, _Miss] = OrderedDict()

    async def get(self, client: str, key: str) -> Any:
        """Give the ``KeyTuple`` with the value of a key."""
        if key.startswith(_REPORT_PREFIX):
            return await self._report(key)
        miss = self._misses.pop(client, None)
        now = time.monotonic()
        if miss is None or miss.key != key or now >= miss.answered_at + _POLLS_WITHIN_S:
            miss = _Miss(key, now, now, "")
            found = await self._look(key)
        else:
            found = await self._look_again(miss)
        if not isinstance(found, str):
            return _tuple_of(key, found)
        self._misses[client] = miss._replace(answered_at=time.monotonic(), scheduler=found)
        if len(self._misses) > _CLIENTS_MAX:
            del self._misses[next(iter(self._misses))]
        return messages.KeyTuple(key=key, error=messages.KEY_MISSING)

    async def _look(self, key: str, is_polled: bool = False) -> Any:
        """Give the ``Entry`` of a key that has a value, or else `_Miss.scheduler`."""
        if not (is_polled or is_generated(key)):
            return await self._read(key, [])
        answers = await self._schedulers.ask_all(control.WANTS_FUTURE, key.encode(), b"")
        writers = [ip for ip, answer in answers.items() if answer == control.UNFINISHED]
        # Any other key may have a value before its call has ended.
        if writers and is_generated(key):
            return writers[0]
        if writers:
            return await self._read(key, []) or writers[0]
        return await self._read(key, united(b" ".join(answers.values()).decode().split()))

    async def _look_again(self, miss: _Miss) -> Any:
        if not miss.scheduler:
            missing_s = time.monotonic() - miss.since
            await asyncio.sleep(min(control.FUTURE_HELD_S, max(_PAUSE_MIN_S, _PAUSE_SHARE * missing_s)))
            return await self._look(miss.key, is_polled=True)
        question = control.WANTS_FUTURE, miss.key.encode(), control.UNTIL_END
        answer = await self._schedulers.ask(
            miss.scheduler, *question, within_s=2 + control.FUTURE_HELD_S
        )
        if answer is None or (answer == control.UNFINISHED and not is_generated(miss.key)):
            return await self._look(miss.key, is_polled=True)
        if answer == control.UNFINISHED:
            return miss.scheduler
        return await self._read(miss.key, answer.decode().split())

    async def _read(self, key: str, after: List[str]) -> Any:
        """Give the ``Entry`` of a key that has a value, or else an empty text."""
        # Only one call writes a generated key, so any value is the latest one, and needs no log scan.
        entry = await self._store.get(key, after) if is_generated(key) else None
        if entry is None or not has_value(entry):
            entry = await self._store.get(key, is_fresh=True)
        return entry if has_value(entry) else ""

    async def _report(self, key: str) -> Any:
        """List the keys that the executors of a node have lately got as references."""
        ip = key[len(_REPORT_PREFIX) :].encode()
        listed: Optional[bytes] = await self._schedulers.ask(
            self._schedulers.own, control.WANTS_REFERENCES, ip
        )
        if listed is None:
            return messages.KeyTuple(key=key, error=messages.KEY_MISSING)
        keys = messages.StringSet(keys=control.unpack(listed)).SerializeToString()
        return _last_writer_wins(key, 0, keys)


def _tuple_of(key: str, entry: Any) -> Any:
    if entry.lattice:
        return messages.KeyTuple(key=key, lattice_type=entry.lattice, payload=entry.value)
    return _last_writer_wins(key, entry.timestamp_ns, entry.value)


def _last_writer_wins(key: str, timestamp: int, value: bytes) -> Any:
    payload = messages.LWWValue(timestamp=timestamp, value=value).SerializeToString()
    return messages.KeyTuple(key=key, lattice_type=messages.LAST_WRITER_WINS, payload=payload)
