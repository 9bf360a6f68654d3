"""The kinds of values that Cloudburst stores in Anna."""

import sys
from typing import Any

#: The set in which `aft anna-fill` finds the keys that no sidecar has seen: DAGs, and uploaded sets.
FILL_LIST = "aft-cloudburst/dags"
#: The warning for the put of another value under the key of a set.
HIDDEN_SET = "{!r} has a set, which only get_object gives from now on; functions read the new value"


def is_set(lattice: Any) -> bool:
    """Whether this is the lattice that Cloudburst makes of a ``set``."""
    return isinstance(lattice, sys.modules["anna.lattices"].SetLattice)
