"""The executors that have another release of the adapter, and so get no calls."""

import logging
from typing import Callable, Collection, Dict, List, NamedTuple

from .._protocol.releases import mismatch

_log = logging.getLogger("aft_cloudburst")


class _Refused(NamedTuple):
    #: The connection of the executor's reports.
    socket: bytes
    why: str


class RefusedExecutors:
    """The dispatcher's lock guards this object."""

    def __init__(self) -> None:
        self._by_location: Dict[str, _Refused] = {}

    def add(self, location: str, release: str, socket: bytes) -> None:
        """Take a report of such an executor. ``release`` is empty if it names none."""
        refused = _Refused(socket, mismatch(f"the executor {location}", release, "scheduler"))
        if self._by_location.get(location) != refused:
            self._by_location[location] = refused
            _log.error("an executor gets no calls, because %s", refused.why)

    def remove(self, location: str) -> None:
        """Take note that an executor of this release has the location now."""
        self._by_location.pop(location, None)

    def check(self, is_connected: Callable[[bytes], bool]) -> None:
        """Forget those that have exited."""
        for location, refused in list(self._by_location.items()):
            if not is_connected(refused.socket):
                del self._by_location[location]

    def locations(self) -> List[str]:
        """List them as ``ip:thread``."""
        return list(self._by_location)

    def refusal_of(self, locations: Collection[str]) -> str:
        """Say why a call cannot run on these executors. Empty if it can."""
        return next((one.why for name, one in self._by_location.items() if name in locations), "")
