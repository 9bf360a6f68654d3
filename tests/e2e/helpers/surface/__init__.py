"""Finds the public surface of aft: one line for each name that a program of a user may rely on.

`tests/public-surface.txt` keeps the lines, each after the version that first had the line.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

from releases import RELEASES, ROOT
from surface import commands, crates, daemons, signatures, sources

LIST = ROOT / "tests/public-surface.txt"
HEAD = """\
# The public surface of aft. Each line begins with the version that first had the line.
# scripts/generators/update-surface adds lines. The lines of a release stay for ever.
"""
#: Signatures that one line cannot show, and the signature that takes their calls: the second positional
#: argument may also be `options`. `python/tests/test_earlier_programs.py` makes such calls.
OVERLOADS = {
    f"python {name}(function, options)": f"python {name}(function, *, options)"
    for name in ("aft.Transactional", "aft.aio.AsyncTransactional")
}


class Product:
    """The surface of a tree of source code, and of the program that was built from the tree."""

    def __init__(self, root, program):
        self.program = program
        script = Path(__file__).with_name("python_names.py")
        names = subprocess.check_output([sys.executable, script, root], text=True)
        self.lines = {
            *names.splitlines(),
            *commands.lines(program),
            *commands.variables(program),
            *sources.lines(root),
            *crates.lines(root),
            *daemons.lines(root, program),
        }

    def keeps(self, line):
        """Whether programs that rely on the line still work."""
        line = OVERLOADS.get(line, line)
        if line in self.lines:
            return True
        if line.startswith("python ") and "(" in line:
            name = line[: line.index("(") + 1]
            return any(signatures.accepts(new, line) for new in self.lines if new.startswith(name))
        return line.startswith("command ") and commands.accepts(self.program, line)


def parse(text):
    """The first version of each line of a list."""
    entries = (entry.split(" ", 1) for entry in text.splitlines() if not entry.startswith("#"))
    return {line: version for version, line in entries}


def update(root, program):
    """Add the new lines of the product to the list. Drop lines that no release had, if they are gone."""
    version = re.search(r'^version = "(.+)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[1]
    assert version not in RELEASES, f"{version} is released: raise the version first"
    released = {line: first for line, first in parse(LIST.read_text()).items() if first in RELEASES}
    write(dict.fromkeys(Product(root, program).lines, version) | released)


def write(listed):
    LIST.write_text(HEAD + "".join(f"{listed[line]} {line}\n" for line in sorted(listed)))
