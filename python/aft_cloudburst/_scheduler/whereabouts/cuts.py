"""The pairs of nodes between which a trigger was lost. New tries keep their functions on one side."""

from typing import Collection, Dict, FrozenSet, Sequence, Set

from ..admission.call import Clock

#: Only a further lost try shows that a partition has not healed.
_AVOIDED_S = 30.0


def _node_of(location: str) -> str:
    return location.rpartition(":")[0] or location


class Cuts:
    """One thread makes all changes, and any thread may read."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._until: Dict[FrozenSet[str], float] = {}

    def __bool__(self) -> bool:
        return bool(self._until)

    def add(self, sender: str, receiver: str) -> None:
        """Take note that one executor has not reached another one."""
        nodes = frozenset(map(_node_of, (sender, receiver)))
        if len(nodes) == 2:
            self._until = {**self._until, nodes: self._clock() + _AVOIDED_S}

    def expire(self) -> None:
        """Forget the cuts that may have healed."""
        if self._until:
            self._until = {nodes: until for nodes, until in self._until.items() if self._clock() < until}

    def unfit(self, replicas: Sequence[Collection[str]], chosen: Collection[str]) -> Set[str]:
        """Name the replicas that are cut off from a chosen executor, or from all of some function."""
        groups = [*([one] for one in chosen), *filter(None, replicas)]
        return {
            location
            for location in set().union(*replicas)
            if any(all(self._is_cut(location, other) for other in group) for group in groups)
        }

    def _is_cut(self, one: str, other: str) -> bool:
        return frozenset((_node_of(one), _node_of(other))) in self._until
