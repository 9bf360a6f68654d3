"""With the cloudpickle that Cloudburst pins, the plain data of a put is pickled in C."""

import collections
import enum
import pickle
from types import SimpleNamespace

import pytest

from aft_cloudburst._upstream.plain_pickles import pickling_in_c

PINNED = SimpleNamespace(CloudPickler=pickle._Pickler)


def handed_on(value, *given):
    """What reaches Cloudburst's own `dump_lattice`."""
    return pickling_in_c(PINNED, lambda _, value, *__: value)(None, value, *given)


@pytest.mark.parametrize(
    "value", [None, 7, 0.5, (), [{"id": 1, (2, "b"): [b"c", {3}, frozenset([True])]}] * 3]
)
def test_plain_data_arrives_as_its_pickle(value):
    assert pickle.loads(handed_on(value)) == value


def test_a_container_may_contain_itself():
    value = [{}]
    value[0]["owner"] = value
    loaded = pickle.loads(handed_on(value))
    assert loaded[0]["owner"] is loaded


@pytest.mark.parametrize(
    "other", [len, dict, lambda: 1, collections.namedtuple("Pair", "a")(1), enum.IntEnum("Kind", "A").A]
)
def test_any_other_type_at_any_place_is_left_to_cloudpickle(other):
    for value in (other, [1, [other]], {"key": (other,)}, {other: 1}, [{other}]):
        assert handed_on(value) is value


@pytest.mark.parametrize("value", ["text", b"bytes", {(1, 2)}])
def test_what_cloudburst_stores_in_another_way_stays_as_it_is(value):
    assert handed_on(value) is value


def test_a_value_for_a_named_lattice_stays_as_it_is():
    assert handed_on([1, 2], object) == [1, 2]


def test_a_newer_cloudpickle_is_left_alone():
    assert pickling_in_c(SimpleNamespace(CloudPickler=pickle.Pickler), len) is len
