"""The README's chain prints what its comments say, also when a reader runs it again."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from daemon import BINARY
from pages import blocks_of

_, CHAIN = (block.text for block in blocks_of("README.md") if block.language == "python")


def printed(program: str, place: Path) -> str:
    environment = os.environ | {"AFT_BIN": str(BINARY)}
    return subprocess.check_output(
        [sys.executable, "-c", program], cwd=place, env=environment, text=True
    )


def test_the_chain_runs(place: Path) -> None:
    assert [printed(CHAIN, place) for _ in range(2)] == ["None\n30\n"] * 2
