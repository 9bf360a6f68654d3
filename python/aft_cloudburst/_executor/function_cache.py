"""The code of the functions that an executor runs without a DAG.

It stays apart from Cloudburst's own cache: an executor refuses each pin once that cache has a function,
and a pin keeps its code until the executor ends.
"""

import hashlib
import time
import types
from typing import Any, Callable, Dict, FrozenSet, NamedTuple, Optional, Tuple

from .._protocol.backoff import poll
from .kvs_client import Store, lattice_of

#: How long a new function may need to reach this node from the scheduler's node.
_FUNCTION_ARRIVES_S = 3.0
#: A scheduler knows nothing of the registrations at other schedulers. So code is compared this often.
_TRUSTED_S = 5.0


class _Code(NamedTuple):
    function: Any
    #: The timestamp and the digest of the stored bytes.
    version: Tuple[int, bytes]
    #: The marks of the schedulers' registrations that are known to be no newer than this code.
    marks: FrozenSet[str] = frozenset()
    trusted_until: float = 0.0


class RegisteredCode:
    """Gives each single call the code of its function's last registration."""

    def __init__(
        self, retrieve: Callable[[str, Any, Any], Any], store: Store, is_committed: bool
    ) -> None:
        #: Whether the scheduler commits a registration itself, as on the branch aft-support.
        self._is_committed = is_committed
        self._retrieve = retrieve
        self._store = store
        self._loaded: Dict[str, _Code] = {}

    def find(self, name: str, mark: str, library: Any) -> Any:
        """Give a function, or ``None``. ``mark`` names the scheduler's last registration of it."""
        known = self._loaded.get(name)
        if known is not None and mark in known.marks and time.monotonic() < known.trusted_until:
            return known.function
        read_at = time.monotonic()
        timeout_s = min(_FUNCTION_ARRIVES_S, self._store.deadline_s)
        code = poll(lambda: self._read(name, known, library), timeout_s)
        if code is None:
            return None
        self._loaded[name] = code._replace(marks=code.marks | {mark}, trusted_until=read_at + _TRUSTED_S)
        return code.function

    def forget(self, name: str) -> None:
        """Drop the code of a function."""
        self._loaded.pop(name, None)

    def _read(self, name: str, known: Optional[_Code], library: Any) -> Optional[_Code]:
        """Load the stored code. Gives ``known`` if the store has no other."""
        versions = []

        def get(key: str, **_: Any) -> Dict[str, Any]:
            entry = self._store.sidecar.get_registered(key, self._is_committed)
            versions.append((entry.timestamp_ns, hashlib.sha256(entry.value).digest()))
            # Known code is not decoded again, so a registered class keeps its instance.
            is_known = known is not None and known.version == versions[-1]
            return {key: None if is_known else lattice_of(entry)}

        function = self._retrieve(name, types.SimpleNamespace(get=get), library)
        return known if function is None else _Code(function, versions[-1])
