"""Finds the public surface of aft: one line for each name that a program of a user may rely on."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from releases import ROOT
from surface import commands, crates, daemons, sources

LIST = ROOT / "tests/public-surface.txt"
HEAD = "# The public names of aft. scripts/generators/update-surface writes this file.\n"


def lines(root: Path, program: str) -> set[str]:
    """The surface of a tree of source code, and of the program that was built from the tree."""
    script = Path(__file__).with_name("python_names.py")
    names = subprocess.check_output([sys.executable, script, root], text=True)
    return {
        *names.splitlines(),
        *commands.lines(program),
        *commands.variables(program),
        *sources.lines(root),
        *crates.lines(root),
        *daemons.lines(root, program),
    }


def listed() -> set[str]:
    return set(LIST.read_text().removeprefix(HEAD).splitlines())


def update(root: Path, program: str) -> None:
    LIST.write_text(HEAD + "".join(f"{line}\n" for line in sorted(lines(root, program))))
