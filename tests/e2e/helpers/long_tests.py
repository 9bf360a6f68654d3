"""The tests of `tests/long-tests.txt`, which get the mark `long`."""

from __future__ import annotations

import re
from pathlib import Path

from releases import RELEASES, ROOT

FOLDER = ROOT / "tests/e2e"
_LINES = (ROOT / "tests/long-tests.txt").read_text().splitlines()
#: The file and the name in each line.
LISTED = [line.split("::") for line in _LINES if line and not line.startswith("#")]
_MIDDLE = "|".join(map(re.escape, list(RELEASES)[1:-1]))


def matches(pattern: str, name: str) -> bool:
    expression = re.escape(pattern).replace(r"\*", ".*").replace("MIDDLE", f"({_MIDDLE})")
    return re.fullmatch(expression, name) is not None


def is_long(path: Path, name: str) -> bool:
    subject_and_file = f"{path.parent.name}/{path.name}"
    return any(file == subject_and_file and matches(pattern, name) for file, pattern in LISTED)
