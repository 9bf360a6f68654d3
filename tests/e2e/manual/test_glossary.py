"""The glossary has each term that a page sets in italics, as `scripts/checks/check-words` finds."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from pages import ROOT

GLOSSARY = "**Canary, fence**: a fault. A *ready list* is an index. A lane is not defined.\n"


def check(root: Path) -> tuple[int, str]:
    command = [sys.executable, str(ROOT / "scripts/checks/check-words"), str(root)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


def check_page(root: Path, name: str, text: str) -> tuple[int, str]:
    (root / "docs/stores").mkdir(parents=True)
    (root / "docs/glossary.md").write_text(GLOSSARY)
    (root / name).write_text(text)
    return check(root)


def test_the_glossary_has_each_term_of_the_pages() -> None:
    assert check(ROOT) == (0, "the glossary has each term\n")


@pytest.mark.parametrize("name", ["ALGORITHM.md", "docs/stores/redis.md"])
def test_a_missing_term_is_named_with_its_line(tmp_path: Path, name: str) -> None:
    text = "```sh\nls * *\n```\nA *lane* has a *lease\nrecord*.\n"
    lacks = f"{name}:4: docs/glossary.md lacks"
    assert check_page(tmp_path, name, text) == (1, f"{lacks} 'lane'\n{lacks} 'lease record'\n")


def test_other_forms_titles_and_code_need_no_line(tmp_path: Path) -> None:
    text = "*Canaries* are *fenced* in *ready lists*. **Bold** `*lane*`, *n*, *A Title of a Paper*."
    assert check_page(tmp_path, "README.md", text)[0] == 0
