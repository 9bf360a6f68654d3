"""What the store has of deployed DAGs. Each method that asks the store may raise ``Unanswered``."""

import json
import logging
import time
from importlib import import_module
from typing import Any, Callable, Iterable, List, Mapping, NamedTuple, Optional, Sequence

from ..._protocol.errors import Refused
from ..._protocol.versions import Manifest, internal_name
from ..._upstream.anna_failover import SchedulersAnna

_CATALOG = "aft-cloudburst/deployments"
_VERSIONS = "aft-cloudburst/version/"
_log = logging.getLogger("aft_cloudburst")


class Entry(NamedTuple):
    """A deployment or a removal. Of two entries of a DAG, the greater one counts."""

    dag: str
    number: int
    #: The id of the version. Empty for a removal.
    version: str = ""

    def encode(self) -> str:
        return json.dumps(self)

    @staticmethod
    def decode(text: str) -> "Entry":
        """Raise ``ValueError`` or ``TypeError`` for any other text. A later release may add fields."""
        dag, number, version, *_ = json.loads(text)
        return Entry(str(dag), int(number), str(version))


class Catalog:
    """Only Cloudburst's main loop uses this object."""

    def __init__(self, anna: SchedulersAnna, key_of_function: Callable[[str], str]) -> None:
        self._anna = anna
        self._key_of_function = key_of_function

    def entries(self, waits_s: Sequence[float]) -> List[Entry]:
        """Read all entries. Each try waits for one of these times."""
        stored = self._anna.read(_CATALOG, waits_s)
        members = stored.reveal() if stored is not None else set()
        return list(_decoded(members if isinstance(members, (set, frozenset)) else [members]))

    def add(self, entry: Entry) -> None:
        """Store an entry."""
        self._put(_CATALOG, import_module("anna.lattices").SetLattice({entry.encode().encode()}))

    def manifest(self, version: str, waits_s: Sequence[float]) -> Optional[Manifest]:
        """Read a version without its code. ``None`` if the store has lost it."""
        stored = self._anna.read(_VERSIONS + version, waits_s)
        return None if stored is None else Manifest.decode(stored.reveal())

    def store(self, version: str, manifest: Manifest, code: Mapping[str, bytes]) -> None:
        """Store a version. Nothing uses it until it has an entry, or a scheduler needs it."""
        for function, body in code.items():
            self._put(self._key_of_function(internal_name(function, version)), _value(body))
        self._put(_VERSIONS + version, _value(manifest.encode()))

    def _put(self, key: str, lattice: Any) -> None:
        if not self._anna.put_listed(key, lattice):
            raise Refused(f"the store has refused {key!r}; the scheduler's log may have the cause")


def _value(body: bytes) -> Any:
    return import_module("anna.lattices").LWWPairLattice(int(time.time() * 1000), body)


def _decoded(members: Iterable[bytes]) -> Iterable[Entry]:
    for member in members:
        try:
            yield Entry.decode(member.decode())
        except (ValueError, TypeError):
            _log.warning("%s has a member that is no deployment, which is ignored", _CATALOG)
