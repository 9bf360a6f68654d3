"""A function whose results no JSON argument could describe."""

import collections
import decimal

Point = collections.namedtuple("Point", "x y")


class Order:
    def __init__(self):
        self.lamps = 1


def make(library, key, name):
    """Count the call under a key, and return the result with this name."""
    library.put(key, (library.get(key) or 0) + 1)
    row = {"name": "lamp", "sizes": (1, 2)}
    cycle = []
    cycle.append(cycle)
    doubled = ["x" * 100_000]
    for _ in range(40):
        doubled = [doubled, doubled]
    return {
        "shared": [row, row, {7: -(10**30)}, [str(number) for number in range(1500)] * 2],
        "bytes": b"\x80\x04]",
        "set": [{1}],
        "nan": [float("nan")],
        "tuple key": {(1, 2): 3},
        "instance": Order(),
        "named tuple": Point(1, 2),
        "counter": collections.Counter("aab"),
        "decimal": {"price": decimal.Decimal("1.5")},
        "cycle": cycle,
        "doubled": doubled,
    }[name]


def describe(_library, *arguments):
    return ascii(arguments)
