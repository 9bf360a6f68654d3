"""Each command in the documentation works, or a comment says why no test runs it."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from page_setups import prepared
from page_terminal import Terminal
from pages import PAGES, Block, blocks_in, blocks_of


def followed(blocks: list[Block]) -> list[Block]:
    return [block for block in blocks if block.is_followed]


def follow(place: Path, page: str, blocks: list[Block]) -> None:
    commands = "".join(block.text for block in blocks)
    with contextlib.closing(Terminal(place)) as terminal, prepared(terminal, page, commands):
        for block in blocks:
            terminal.follow(block)


@pytest.mark.parametrize("page", [page for page in PAGES if followed(blocks_of(page))])
def test_the_blocks_of_a_page_work(place: Path, page: str) -> None:
    follow(place, page, followed(blocks_of(page)))


def test_each_block_is_run_or_marked() -> None:
    assert {"README.md", "docs/tutorial.md", "python/README.md"} <= set(PAGES)
    blocks = [block for page in PAGES for block in blocks_of(page)]
    assert [f"{block.where}: {block.fault}" for block in blocks if block.fault] == []


@pytest.mark.parametrize(
    "text",
    [
        "```bash\naft health\n```",
        "```\naft health\n```",
        "1. Then:\n\n   ~~~sql\n   DROP TABLE store;\n   ~~~",
        "```sql\nSELECT 1;\n```\n\n*Not run by a test: readers would see this mark.*",
        "```text\n$ aft health\n```",
        "```sql\nSELECT 1;\n```\n\n<!-- Not run by a test. -->",
        "```sh\naft health\n```\n\n<!-- Tested by `tests/e2e/manual/test_documents.py::test_none`. -->",
        "```sh\naft health\n```\n\n<!-- Tested by hand. -->",
    ],
)
def test_a_block_without_a_test_or_a_mark_is_found(text: str) -> None:
    (block,) = blocks_in(text, "page.md")
    assert block.fault


@pytest.mark.parametrize(
    ("language", "text", "says"),
    [
        ("sh", "aft get missing\naft put greeting hello", "ended with 3"),
        ("sh", "aft sidecar --no-such-option &", "has ended"),
        ("console", "$ aft put greeting hello\n$ aft get greeting\nhallo", "but it printed"),
        ("python", "import aft\naft.Client().put('greeting', 7)", "WrongType"),
        ("pycon", ">>> 1 + 1\n3", "Expected"),
    ],
)
def test_a_block_that_does_not_work_is_found(place: Path, language: str, text: str, says: str) -> None:
    blocks = blocks_in(f"# Title\n\n```{language}\n{text}\n```\n", "page.md")
    with pytest.raises(AssertionError, match=f"(?s)^page.md:3: .*{says}"):
        follow(place, "page.md", blocks)
