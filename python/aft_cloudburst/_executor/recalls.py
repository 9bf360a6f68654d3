"""The tries that their scheduler wants back, because it has placed them before it knew of a hot key.

They stand in the executor's queue ahead of the conflicted call whose turn it is, and would run in vain.
"""

from collections import OrderedDict
from typing import Dict, FrozenSet

from .._protocol.control import Recall
from .._protocol.errors import Recalled, Yielded
from .._protocol.try_summary import TrySummary

#: Most tries have passed this executor before their recall arrives. A try that is forgotten just runs.
_TRIES_MAX = 10_000


class Recalls:
    """The heartbeat's thread adds, and the main loop checks."""

    def __init__(self) -> None:
        self._reserved: Dict[str, FrozenSet[int]] = OrderedDict()

    def add(self, recall: Recall) -> None:
        """Take note of a recall."""
        self._reserved.update(dict.fromkeys(recall.try_names, frozenset(recall.reserved)))
        while len(self._reserved) > _TRIES_MAX:
            del self._reserved[next(iter(self._reserved))]

    def check_first(self, try_name: str) -> None:
        """Before the first function of a try: raise ``Recalled`` if it should not run."""
        if try_name in self._reserved:
            raise Recalled

    def check_later(self, try_name: str, summary: TrySummary) -> None:
        """Before a later function: raise ``Yielded`` if the try has updated a hot key already."""
        reserved = self._reserved.get(try_name)
        # Other functions may wait for a try that has sent them a message.
        if reserved and not summary.has_side_effects:
            for digest in reserved & summary.updated & summary.names.keys():
                raise Yielded(summary.names[digest])
