"""A repeated deployment keeps its version, and any other code gets a new one."""

import pickle

import pytest

from aft_cloudburst._client.code_digest import digest_of_code

protocols = pytest.mark.parametrize("protocol", [3, 4, 5])


@protocols
@pytest.mark.parametrize("text", ["shop.py", "long " * 20_000, b"code"], ids=["short", "long", "bytes"])
def test_it_does_not_matter_whether_equal_strings_are_one_object(protocol, text):
    copy, items = text[:1] + text[1:], [1]
    shared = pickle.dumps([text, text, items, "later", items], protocol)
    apart = pickle.dumps([text, copy, items, "later", items], protocol)
    assert shared != apart
    assert digest_of_code(shared) == digest_of_code(apart)


@protocols
def test_each_other_difference_matters(protocol):
    one, other = [], []
    values = [
        ["ab", "cd", "ab"],
        ["ab", "cd", "cd"],
        ["ab", "cd", b"cd"],
        ["ab", "cd", 1],
        ["ab", "cd", 2],
        [one, other, one],
        [one, other, other],
        [one, other, []],
    ]
    assert len({digest_of_code(pickle.dumps(value, protocol)) for value in values}) == len(values)
