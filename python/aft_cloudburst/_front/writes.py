"""Answers puts. Each one is a commit, of which all schedulers know before the client does."""

import asyncio
from typing import Any, Dict, NamedTuple

from .._protocol.errors import Refused
from .._protocol.lattices import FILL_LIST
from . import messages
from .schedulers import Schedulers
from .store import Store

_RESERVED = "_aft."


class _Put(NamedTuple):
    written: Any
    done: "asyncio.Future[None]"


class Writes:
    """Only the event loop uses this object."""

    def __init__(self, store: Store, schedulers: Schedulers) -> None:
        self._store = store
        self._schedulers = schedulers
        #: The last unfinished put of each reply address.
        self._last: Dict[str, _Put] = {}

    def put(self, client: str, written: Any) -> "asyncio.Future[None]":
        """Write a ``KeyTuple`` after the client's earlier ones. The result may raise ``Refused``."""
        last = self._last.get(client)
        # A client with the adapter repeats a put that takes long. A second commit could replace the
        # write of a call that has seen the first one.
        if last is not None and _content_of(last.written) == _content_of(written):
            return last.done
        put = self._last[client] = _Put(written, asyncio.ensure_future(self._put(written, last)))
        put.done.add_done_callback(lambda _: self._last.get(client) is put and self._last.pop(client))
        return put.done

    async def _put(self, written: Any, earlier: Any) -> None:
        if earlier is not None:
            await asyncio.wait([earlier.done])
            # Otherwise a long series of puts would keep all its values in memory.
            del earlier
        await self._schedulers.tell_commit(await self._commit(written))

    async def _commit(self, written: Any) -> bytes:
        if written.key.startswith(_RESERVED):
            raise Refused(f"the keys that begin with {_RESERVED} are reserved")
        if written.lattice_type in (messages.SET, messages.ORDERED_SET):
            return await self._merge(written)
        if written.lattice_type != messages.LAST_WRITER_WINS:
            raise Refused(
                f"only values and sets can be stored, and not the lattice {written.lattice_type}"
            )
        stored = messages.LWWValue.FromString(written.payload)
        # This is a scheduler's error, which must not replace a result. Any other timestamp is ignored.
        if not stored.timestamp:
            return await self._store.put_if_missing(written.key, stored.value)
        return await self._store.put(written.key, stored.value)

    async def _merge(self, written: Any) -> bytes:
        # A merge rewrites its whole set. So this list gets only the sets that a get could not find.
        if written.key == FILL_LIST:
            return b""
        if not written.payload:
            listed = messages.StringSet(keys=[written.key]).SerializeToString()
            return await self._store.merge(FILL_LIST, messages.SET, listed)
        return await self._store.merge(written.key, written.lattice_type, written.payload)


def _content_of(written: Any) -> Any:
    return written.key, written.lattice_type, written.payload
