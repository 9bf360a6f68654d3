"""Runs a module of Cloudburst without the adapter, also on Python 3.11 and later.

alone.py MODULE ARGUMENT...
"""

import random
import runpy
import sys
from typing import Any, List


def _sample_of_set(generator: Any, population: Any, k: int) -> List[Any]:
    """Cloudburst's policy draws from sets, which Python 3.11 refuses."""
    return random.Random.sample(generator, tuple(population), k)


if __name__ == "__main__":
    setattr(random.SystemRandom, "sample", _sample_of_set)  # noqa: B010
    del sys.argv[0]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
