"""The keys that each node has lately got as references, in place of the reports of Anna's caches."""

import time
from typing import Dict, List, Sequence, Tuple

#: An executor repeats its list more often than this, unless it is dead.
_KEPT_S = 15.0


class ReferencedKeys:
    """The dispatcher's lock guards this object."""

    def __init__(self) -> None:
        #: By ``ip:thread``: when the list has arrived, and its keys.
        self._lists: Dict[str, Tuple[float, Sequence[str]]] = {}

    def note(self, location: str, keys: Sequence[str]) -> None:
        """Replace the list of an executor."""
        self._lists[location] = time.monotonic(), keys

    def of_node(self, ip: str) -> List[str]:
        """List the keys of all executors at an address."""
        lists = [keys for location, (_, keys) in self._lists.items() if location.startswith(f"{ip}:")]
        return sorted({key for keys in lists for key in keys})

    def expire(self) -> None:
        """Forget the lists of dead executors."""
        since = time.monotonic() - _KEPT_S
        self._lists = {location: one for location, one in self._lists.items() if one[0] > since}
