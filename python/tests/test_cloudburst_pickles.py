"""Only plain data may skip cloudpickle, which pickles in Python in the version that Cloudburst pins."""

import collections
import enum

import pytest

from aft_cloudburst._code.plain import is_plain


@pytest.mark.parametrize(
    "value", [None, 7, 0.5, (), [{"id": 1, (2, "b"): [b"c", {3}, frozenset([True])]}] * 3]
)
def test_built_in_types_are_plain(value):
    assert is_plain(value)


def test_a_container_may_contain_itself():
    value = [{}]
    value[0]["owner"] = value
    assert is_plain(value)


@pytest.mark.parametrize(
    "other", [len, dict, lambda: 1, collections.namedtuple("Pair", "a")(1), enum.IntEnum("Kind", "A").A]
)
def test_any_other_type_at_any_place_is_left_to_cloudpickle(other):
    for value in (other, [1, [other]], {"key": (other,)}, {other: 1}, [{other}]):
        assert not is_plain(value)
