"""Reads the references among a function's arguments, and keeps large values by their versions."""

import time
from collections import OrderedDict
from typing import Any, Dict, List, NamedTuple, Tuple

from ._errors import MissingReferences
from ._sidecar import COMMITS_BEGIN, has_value
from ._store import Store, lattice_of

#: A smaller value is decoded for each call, so that no call sees what another one has changed in it.
_KEPT_BYTES_MIN = 64 << 10
#: The size of all kept values, before they were decoded.
_BYTES_MAX = 512 << 20
#: Other programs can write two values with one timestamp. So such a value is read again after this
#: time, and then whenever its age has doubled.
_FOREIGN_KEPT_S = 2.0

#: A key, and whether the function gets the decoded value.
_Name = Tuple[str, bool]


class _Kept(NamedTuple):
    version: int
    value: Any
    size: int
    #: When this version was first read, and until when it names the value.
    since: float
    until: float


class References:
    """The references of one executor. Cloudburst's own cache would keep a key's first value for ever."""

    def __init__(self, store: Store, serializer: Any) -> None:
        self._store = store
        self._serializer = serializer
        #: In the order of their last use.
        self._kept: Dict[_Name, _Kept] = OrderedDict()
        self._bytes = 0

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
            one = self._decode(name, entry, now) if entry.HasField("value") else kept[name[0]]
            self._keep(name, one)
            values[name[0]] = one.value
        return values

    def forget(self) -> None:
        """Drop all values. A function that has failed may have changed them."""
        self._kept.clear()
        self._bytes = 0

    def _decode(self, name: _Name, entry: Any, now: float) -> _Kept:
        lattice, version, before = lattice_of(entry), entry.timestamp_ns, self._kept.get(name)
        value = self._serializer.load_lattice(lattice) if name[1] else lattice.reveal()
        since = before.since if before and before.version == version else now
        kept_s = max(_FOREIGN_KEPT_S, now - since) if version < COMMITS_BEGIN else float("inf")
        return _Kept(version, value, entry.ByteSize(), since, now + kept_s)

    def _keep(self, name: _Name, one: _Kept) -> None:
        if name in self._kept:
            self._bytes -= self._kept.pop(name).size
        if one.version and one.size >= _KEPT_BYTES_MIN:
            self._kept[name] = one
            self._bytes += one.size
        while self._bytes > _BYTES_MAX:
            self._bytes -= self._kept.pop(next(iter(self._kept))).size
