"""The generated parts of the manual, which stand between marks."""

from __future__ import annotations

import os
import platform
import re
import subprocess
from pathlib import Path

PAGE = "docs/performance.md"


def replace(page: Path, mark: str, text: str) -> None:
    """Replace what stands between the two marks of this name."""
    before, opening, rest = page.read_text().partition(f"<!-- {mark} -->\n")
    _, closing, after = rest.partition(f"<!-- /{mark} -->")
    if not closing:
        raise RuntimeError(f"{page} lacks the marks <!-- {mark} --> and <!-- /{mark} -->")
    page.write_text(f"{before}{opening}{text}\n{closing}{after}")


def table_of(cells: list[list[str]]) -> str:
    """Lay out a head and further lines, whose first column has titles and the others figures."""
    head, *lines = cells
    rule = ["---", *["---:"] * (len(head) - 1)]
    return "\n".join(f"| {' | '.join(line)} |" for line in (head, rule, *lines))


def machine(program: str) -> str:
    """Begin the sentences that say what was measured, and where."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    processor = model[1] if model else platform.machine()
    version = subprocess.check_output([program, "--version"], text=True).split()[1]
    return f"Machine: {len(os.sched_getaffinity(0))} cores of {processor}. aft {version}"
