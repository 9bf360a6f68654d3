"""Pickles the plain data of a put in C. The cloudpickle that Cloudburst pins does so in Python.

The bytes can differ from those of cloudpickle. So this is only for stored values, and not for members
of sets or for arguments, which are compared by their bytes.
"""

import itertools
import pickle
from typing import Any, Callable, Dict

#: The newest protocol of pickle that Python 3.6 knows.
_PROTOCOL = 4
_CONTAINERS = frozenset([dict, list, tuple, set, frozenset])
_PLAIN = _CONTAINERS | {type(None), bool, int, float, str, bytes}
#: Cloudburst pickles no string and no bytes, and stores a set as a lattice of its members.
_PICKLED = _PLAIN - {str, bytes, set}


def pickling_in_c(cloudpickle: Any, dump_lattice: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap the serializer's ``dump_lattice``, unless cloudpickle is built on the pickler in C."""
    if issubclass(getattr(cloudpickle, "CloudPickler", pickle.Pickler), pickle.Pickler):
        return dump_lattice

    def dump_plain_data(serializer: Any, value: Any, *given: Any, **named: Any) -> Any:
        if type(value) in _PICKLED and not (given or named) and is_plain(value):
            # Cloudburst stores bytes as they are, and unpickles them when they are read.
            value = pickle.dumps(value, _PROTOCOL)
        return dump_lattice(serializer, value, *given, **named)

    return dump_plain_data


def is_plain(value: Any) -> bool:
    """Whether all of a value has exact built-in types. Only cloudpickle can store a user's class."""
    level = [value]
    seen: Dict[int, Any] = {}
    while level:
        if not _PLAIN.issuperset(map(type, level)):
            return False
        # A container may contain itself.
        new = {id(one): one for one in level if type(one) in _CONTAINERS and id(one) not in seen}
        seen.update(new)
        values = [one.values() for one in new.values() if type(one) is dict]
        level = list(itertools.chain.from_iterable([*new.values(), *values]))
    return True
