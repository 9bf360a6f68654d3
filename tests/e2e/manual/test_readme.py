"""The programs of the README print what their comments say, also when a reader runs them again."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from pathlib import Path

from daemon import BINARY
from pages import blocks_of
from postgres_server import Postgres

CHAIN, JOB = (block.text for block in blocks_of("README.md") if block.language == "python")


def printed(program: str, place: Path, **variables: str) -> str:
    environment = os.environ | {"AFT_BIN": str(BINARY)} | variables
    return subprocess.check_output(
        [sys.executable, "-c", program], cwd=place, env=environment, text=True
    )


def test_the_chain_runs(place: Path) -> None:
    assert [printed(CHAIN, place) for _ in range(2)] == ["None\n30\n"] * 2


def test_the_job_runs(place: Path) -> None:
    with contextlib.closing(Postgres()) as server:
        url = server.start().url
        assert [printed(JOB, place, DATABASE_URL=url) for _ in range(2)] == ["mail for lamp\n"] * 2
        assert server.sql("SELECT count(*) FROM orders") == "2"
