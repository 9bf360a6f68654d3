"""A test of a release is left out only if its copy has the same code, and uses the same code."""

from __future__ import annotations

import pytest

from release_copies import digests

FILES = {
    "tests/conftest.py": """
import pytest
from tests.helpers import connect

@pytest.fixture
def client(): return connect("fixture")

@pytest.fixture
def named(): return "named"

@pytest.fixture(autouse=True)
def always(): return "autouse"

@pytest.fixture
def unused(): return "unused fixture"
""",
    "tests/helpers.py": """
LIMIT = "constant"
def connect(how): return how, LIMIT
def unused(): return "unused function"
""",
    "tests/test_some.py": """
import pytest
import recipe

pytestmark = pytest.mark.filterwarnings("module mark")

@pytest.mark.usefixtures("named")
@pytest.mark.parametrize("given", ["parameter"])
def test_it(client, given):
    "docstring"
    assert recipe.cook("body")  # comment

def test_neighbour(): assert "other test"
def test_program(): run("examples/program.py")
""",
    "examples/recipes/recipe.py": "def cook(what): return 'imported example'",
    "examples/program.py": "print('started example')",
}


def is_changed(tmp_path, text, test="test_it"):
    """Whether the test gets another digest if this text changes in its tree."""
    assert sum(source.count(text) for source in FILES.values()) == 1
    for tree, new in (("old", text), ("new", f"{text} changed")):
        for name, source in FILES.items():
            (tmp_path / tree / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / tree / name).write_text(source.replace(text, new))
    old, new = (digests(tmp_path / tree)[f"test_some::{test}"] for tree in ("old", "new"))
    return old != new


@pytest.mark.parametrize(
    "text",
    [
        "body",
        "parameter",
        '"fixture',
        'return "named',
        '"autouse',
        "constant",
        "module mark",
        "imported",
    ],
)
def test_a_change_of_used_code_makes_another_test(tmp_path, text):
    assert is_changed(tmp_path, text)


@pytest.mark.parametrize(
    "text", ["docstring", "comment", "other test", "unused fixture", "unused function", "started"]
)
def test_another_change_leaves_the_test_a_copy(tmp_path, text):
    assert not is_changed(tmp_path, text)


def test_a_change_of_an_example_makes_another_test_of_examples(tmp_path):
    assert is_changed(tmp_path, "started", "test_program")
