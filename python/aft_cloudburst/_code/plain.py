"""Recognizes values that need no more than the pickler of the standard library."""

import itertools
from typing import Any, Dict

_CONTAINERS = frozenset([dict, list, tuple, set, frozenset])
_PLAIN = _CONTAINERS | {type(None), bool, int, float, str, bytes}


def is_plain(value: Any) -> bool:
    """Whether all parts of a value have exact built-in types."""
    level = [value]
    seen: Dict[int, Any] = {}
    while level:
        if not _PLAIN.issuperset(map(type, level)):
            return False
        # A container may contain itself.
        new = {id(part): part for part in level if type(part) in _CONTAINERS and id(part) not in seen}
        seen.update(new)
        values = [container.values() for container in new.values() if type(container) is dict]
        level = list(itertools.chain.from_iterable([*new.values(), *values]))
    return True
