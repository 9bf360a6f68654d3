"""The executors that Cloudburst knows, although no report of theirs has reached this scheduler.

Such an executor has just started, has died, or was configured without this scheduler. Whether its port
takes a connection tells the dead ones from the others, and time tells the rest apart.
"""

from typing import Callable, Dict, List

#: An executor that knows this scheduler reports several times within this period.
_FIRST_REPORT_S = 3.0


class _Port:
    def __init__(self, now: float) -> None:
        self.is_open = False
        self.changed_at = now
        #: Whether `is_open` has stayed the same for `_FIRST_REPORT_S`.
        self.is_settled = False


class Unreported:
    """Any thread may call `add`, and one thread makes all other changes."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._ports: Dict[str, _Port] = {}

    def add(self, location: str) -> None:
        """Begin to watch the port of an executor."""
        self._ports.setdefault(location, _Port(self._clock()))

    def remove(self, location: str) -> None:
        """Forget an executor that has reported."""
        self._ports.pop(location, None)

    def locations(self) -> List[str]:
        """List the executors whose ports are watched."""
        return list(self._ports)

    def check(self, is_reachable: Callable[[str], bool]) -> None:
        """Look at each port."""
        now = self._clock()
        for location, port in list(self._ports.items()):
            if is_reachable(location) != port.is_open:
                port.is_open = not port.is_open
                port.changed_at = now
            port.is_settled = now >= port.changed_at + _FIRST_REPORT_S

    def is_undecided(self, location: str) -> bool:
        """Whether it is too early to say that an executor is dead, or that it will never report."""
        port = self._ports.get(location)
        return port is not None and not port.is_settled

    def dead(self) -> Dict[str, float]:
        """Give the dead executors, and since when their ports are closed."""
        ports = list(self._ports.items())
        return {name: port.changed_at for name, port in ports if port.is_settled and not port.is_open}
