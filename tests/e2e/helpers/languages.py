"""Runs the examples in other languages."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

RUN = Path(__file__).parents[3] / "examples/grpc/run"
PACKAGE_IS_MISSING = 77


def count(language: str, target: str, event: str) -> str:
    """Count an event, and return what the program prints. Skips the test if a package is missing."""
    done = subprocess.run([RUN, language, target, event], capture_output=True, text=True, check=False)
    if done.returncode == PACKAGE_IS_MISSING:
        pytest.skip(done.stderr.strip())
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()
