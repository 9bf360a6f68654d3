"""A repeated call has the fingerprint of the first one exactly if its arguments are equal."""

import collections
import hashlib
import itertools
import os
import pickle
import subprocess
import sys

import cloudpickle
import pytest

from aft_cloudburst._protocol.fingerprints import digest_by_value

#: Prints the pickles of values, no two of which are equal.
CLIENT = """
import abc, collections, dataclasses, datetime, decimal, enum, typing, uuid
import cloudpickle

@dataclasses.dataclass(frozen=True)
class Order:
    "A generated text would show the set."
    number: int
    tags: frozenset = frozenset("abcdef")

@dataclasses.dataclass(frozen=True)
class Refund:
    "The same fields."
    number: int
    tags: frozenset = frozenset("abcdef")

class Color(enum.Enum):
    RED, BLUE = 1, 2

class Point(typing.NamedTuple):
    x: int

class Slotted(abc.ABC):
    __slots__ = ("secret",)
    def __init__(self, secret):
        self.secret = secret

class Node:
    def __init__(self, name, parent=None):
        self.name, self.parent, self.children = name, parent, set()
        if parent:
            parent.children.add(self)

class Tags(set): pass
class Table(dict): pass
class Row(list): pass

def tree(last):
    root = Node("root")
    return [Node(name, root) for name in ("a", "b", "c", last)][0]

def adding(amount):
    return lambda value: Order(value + amount)

letters = set("abcdefgh")
for value in [
    Order(1), Order(2), Refund(1), Order(1, frozenset("abcdeg")), {Order(1), Order(2), Order(3)},
    Color.RED, Color.BLUE, Point(1), Point(2), (1,), [1], Slotted(1), Slotted(2), tree("d"), tree("e"),
    letters, frozenset(letters), Tags(letters), Tags("abc"), dict.fromkeys(letters, 1),
    Table.fromkeys(letters, 1), Table.fromkeys(letters, 2), Row([1, 2]), Row([2, 1]),
    collections.defaultdict(list, dict.fromkeys(letters, 1)), collections.Counter(letters),
    adding(1), adding(2), Order, Refund, type("Rate", (), {"value": 1}), type("Rate", (), {"value": 2}),
    decimal.Decimal("1.5"), datetime.date(2020, 1, 2), uuid.UUID(int=5), bytearray(b"a"), 1j, range(3),
]:
    print(cloudpickle.dumps(value).hex())
"""


def by_value(*bodies):
    return digest_by_value(("f", 0, body) for body in bodies)


def fingerprint(*values):
    return by_value(*map(cloudpickle.dumps, values))


def test_a_restarted_client_has_the_same_fingerprints():
    def of_client(seed):
        environment = {**os.environ, "PYTHONHASHSEED": seed}
        printed = subprocess.check_output([sys.executable, "-c", CLIENT], env=environment, text=True)
        return [by_value(bytes.fromhex(line)) for line in printed.split()]

    first = of_client("1")
    assert of_client("2") == first
    assert len(set(first)) == len(first)


def test_values_that_a_function_can_tell_apart_differ():
    ordered = [collections.OrderedDict.fromkeys(keys) for keys in ("xy", "yx")]
    values = [1, 1.0, True, "1", b"1", None, [], (), {}, set(), [[1], 2], [1, [2]], [[1, 2]], *ordered]
    values += [["ab", "c"], ["a", "bc"], {1: 2, 3: 4}, {1: 4, 3: 2}, {2: 1, 4: 3}, 2**80, "\ud800"]
    assert len({fingerprint(value) for value in values}) == len(values)
    assert fingerprint(1, 2) != fingerprint(2, 1)


def test_it_makes_no_difference_which_objects_are_identical():
    row, text = [1, [2]], "text" * 3
    assert fingerprint([row, row, text, text]) == fingerprint([row, [1, [2]], text, "".join(text)])


def test_no_code_of_an_argument_runs_and_no_module_is_needed(tmp_path):
    assert by_value(b"\x80\x02cos\nmkdir\n(V%s/made\ntR." % bytes(tmp_path))
    assert not list(tmp_path.iterdir())
    absent = b"\x80\x02cabsent\nOrder\n)\x81}(%s%sub."
    one, other = b"Va\nK\x01", b"Vb\nK\x02"
    assert by_value(absent % (one, other)) == by_value(absent % (other, one))


@pytest.mark.parametrize(
    "body",
    [
        b"\x80 no pickle %d",
        pickle.dumps([1]) + b" and more %d",
        # The result of this call is dropped, but it changes the list.
        b"\x80\x02]q\x00cabsent\nfill\nh\x00I%d\n\x86R0.",
    ],
)
def test_what_a_value_does_not_show_counts_by_its_bytes(body):
    assert by_value(body % 1) != by_value(body % 2)


def test_a_dense_graph_counts_by_its_bytes():
    nodes = [[number] for number in range(30)]
    for one, other in itertools.product(nodes, nodes):
        one.append(other)
    body = pickle.dumps(nodes)
    assert by_value(body) == hashlib.sha256(b"'f' 0 %d %s" % (len(body), body)).digest()
