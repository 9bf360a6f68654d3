"""Reads the references among a function's arguments, and keeps large values by their versions."""

import logging
import time
from collections import OrderedDict
from typing import Any, Callable, Dict, Iterable, List, NamedTuple, Tuple

from .._protocol.errors import MissingReferences
from .._sidecar.requests import COMMITS_BEGIN, has_value
from .kvs_client import Store, lattice_of

#: A smaller value is read for each call.
_KEPT_BYTES_MIN = 64 << 10
#: A smaller value is decoded for each call, so that no call sees what another one has changed in it.
_SHARED_BYTES_MIN = 1 << 20
#: Up to this size, the stored bytes are kept, too. They show whether a function has changed the value.
_COMPARED_BYTES_MAX = 16 << 20
#: The size of all kept values, before they were decoded.
_BYTES_MAX = 512 << 20
#: Other programs can write two values with one timestamp. So such a value is read again after this
#: time, and then whenever its age has doubled.
_FOREIGN_KEPT_S = 2.0
#: The schedulers learn this many of the latest keys, for Cloudburst's policy ``locality``.
_REPORTED_MAX = 256

#: A key, and whether the function gets the decoded value.
_Name = Tuple[str, bool]
_log = logging.getLogger("aft_cloudburst")


class _Kept(NamedTuple):
    version: int
    value: Any
    size: int
    #: When this version was first read, and until when it names the value.
    since: float
    until: float
    #: The stored ``Entry``, if the value is data that a function may change.
    entry: Any
    reuses: int = 0
    is_shared: bool = True


class References:
    """The references of one executor. Cloudburst's own cache would keep a key's first value for ever."""

    def __init__(self, store: Store, serializer: Any) -> None:
        self._store = store
        self._serializer = serializer
        #: In the order of their last use.
        self._kept: Dict[_Name, _Kept] = OrderedDict()
        self._bytes = 0
        #: What the running function has got of these.
        self._lent: List[_Name] = []
        #: The keys of the latest references, oldest first. Another thread may copy this.
        self.latest: Dict[str, None] = {}

    def resolve(self, references: List[Any], *_: Any) -> Dict[str, Any]:
        """Replace Cloudburst's ``_resolve_ref_normal``: read the references in the transaction."""
        names = list({one.key: bool(one.deserialize) for one in references}.items())
        now = time.monotonic()
        kept = {name[0]: self._kept[name] for name in names if name in self._kept}
        kept = {key: one for key, one in kept.items() if now < one.until}
        entries = self._store.references(
            [key for key, _ in names], {key: one.version for key, one in kept.items()}
        )
        missing = [key for key, _ in names if not has_value(entries[key])]
        if missing:
            raise MissingReferences(missing)
        values = {}
        for name in names:
            entry = entries[name[0]]
            is_new = entry.HasField("value")
            one = self._decode(name, entry, now) if is_new else self._reuse(name, kept[name[0]])
            self._keep(name, one)
            values[name[0]] = one.value
        self._lent = [name for name in names if name in self._kept]
        self._note_latest(values)
        return values

    def forget_written(self, has_written: Callable[[str], bool]) -> None:
        """After a function: it may have changed what it has put, and its try may still fail."""
        while self._lent:
            name = self._lent.pop()
            if name in self._kept and has_written(name[0]):
                self._bytes -= self._kept.pop(name).size

    def forget(self) -> None:
        """Drop all values. A function that has failed may have changed them."""
        self._kept.clear()
        self._bytes = 0

    def _note_latest(self, keys: Iterable[str]) -> None:
        for key in keys:
            self.latest.pop(key, None)
            self.latest[key] = None
            if len(self.latest) > _REPORTED_MAX:
                del self.latest[next(iter(self.latest))]

    def _decode(self, name: _Name, entry: Any, now: float) -> _Kept:
        version, before = entry.timestamp_ns, self._kept.get(name)
        value = self._value_of(name, entry)
        since = before.since if before and before.version == version else now
        kept_s = max(_FOREIGN_KEPT_S, now - since) if version < COMMITS_BEGIN else float("inf")
        size = entry.ByteSize()
        if size < _SHARED_BYTES_MIN and not isinstance(value, (str, bytes)):
            return _Kept(version, value, size, since, now + kept_s, entry, is_shared=False)
        # Other objects, such as models, may fill caches of their own, and should stay shared.
        is_data = isinstance(value, (dict, list, tuple, set, bytearray)) or hasattr(
            type(value), "__array__"
        )
        is_compared = is_data and size <= _COMPARED_BYTES_MAX
        return _Kept(version, value, size, since, now + kept_s, entry if is_compared else None)

    def _value_of(self, name: _Name, entry: Any) -> Any:
        lattice = lattice_of(entry)
        return self._serializer.load_lattice(lattice) if name[1] else lattice.reveal()

    def _reuse(self, name: _Name, kept: _Kept) -> _Kept:
        """Give a kept value to a further call, or a new copy if functions change it."""
        kept = kept._replace(reuses=kept.reuses + 1)
        # A comparison costs more than a decoding, so the gaps between them double.
        is_due = kept.reuses & (kept.reuses - 1) == 0
        if kept.entry is None or (kept.is_shared and not is_due):
            return kept
        stored = self._value_of(name, kept.entry)
        if kept.is_shared:
            if not self._differ(kept.value, stored):
                return kept
            _log.warning("a function has changed the reference %r: each call now decodes it", name[0])
        return kept._replace(value=stored, is_shared=False)

    def _differ(self, used: object, stored: object) -> bool:
        try:
            return bool(self._serializer.dump(used) != self._serializer.dump(stored))
        except Exception:
            # The stored value could be serialized, so a function has put something else into it.
            return True

    def _keep(self, name: _Name, one: _Kept) -> None:
        if name in self._kept:
            self._bytes -= self._kept.pop(name).size
        if one.version and one.size >= _KEPT_BYTES_MIN:
            self._kept[name] = one
            self._bytes += one.size
        while self._bytes > _BYTES_MAX:
            self._bytes -= self._kept.pop(next(iter(self._kept))).size
