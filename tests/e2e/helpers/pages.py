"""The pages of the site, and their fenced blocks. CONTRIBUTING.md describes the marks."""

from __future__ import annotations

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[3]
#: The build of the site fails for a page that the navigation lacks.
PAGES = re.findall(r"^ +- (?:.+: )?(\S+\.md)$", (ROOT / "mkdocs.yml").read_text(), re.MULTILINE)
#: Languages that the tests can run.
RUNNABLE = {"sh", "console", "python", "pycon"}
#: Languages whose blocks hold no commands.
DATA = {"text", "json", "toml", "yaml", "mermaid"}

_BLOCK = re.compile(
    r"^(?P<indent> *)(?P<fence>```+|~~~+)(?P<language>[^\n]*)\n(?P<text>.*?)^(?P=indent)(?P=fence)$"
    r"(?:\n\n *<!-- (?P<mark>(?:Not run by a test: |Tested by )[^<>]+\.) -->$)?",
    re.MULTILINE | re.DOTALL,
)


@dataclass(frozen=True)
class Block:
    """A fenced block. `where` is the page and the line, and `mark` the text of the mark, if any."""

    where: str
    language: str
    text: str
    mark: str

    @property
    def file_name(self) -> str | None:
        """The name under which a reader saves the block, if its first line is such a name."""
        found = re.match(r"# ([\w-]+\.\w+)\n", self.text)
        return found[1] if found else None

    @property
    def is_followed(self) -> bool:
        """Whether the test of the page runs or saves this block."""
        return not self.mark and (self.language in RUNNABLE or self.file_name is not None)

    @property
    def fault(self) -> str | None:
        """Why no test stands behind this block, although the page does not say so."""
        if self.mark.startswith("Tested by "):
            return _missing_test(self.mark)
        if self.mark or self.language in RUNNABLE:
            return None
        if self.language not in DATA:
            known = ", ".join(sorted(RUNNABLE | DATA))
            return f"no test runs the language {self.language!r}: mark the block, or use one of {known}"
        if re.search(r"^(\$ |>>> )", self.text, re.MULTILINE):
            return "the block has commands: use the language console or pycon"
        return None


def _missing_test(mark: str) -> str | None:
    named = re.findall(r"`([\w/.-]+)::(\w+)`", mark)
    if not named:
        return "the mark must name a test as `PATH::NAME`"
    for path, name in named:
        source = (ROOT / path).read_text() if (ROOT / path).is_file() else ""
        if not re.search(rf"\b(def|fn) {name}\(", source):
            return f"{path} has no test {name}"
    return None


def blocks_in(text: str, page: str) -> list[Block]:
    found = []
    for block in _BLOCK.finditer(text):
        line = text.count("\n", 0, block.start()) + 1
        code = textwrap.dedent(block["text"])
        found.append(Block(f"{page}:{line}", block["language"], code, block["mark"] or ""))
    return found


def blocks_of(page: str) -> list[Block]:
    return blocks_in((ROOT / page).read_text(), page)


def prose_of(page: str) -> str:
    """The page without its blocks."""
    return _BLOCK.sub("", (ROOT / page).read_text())
