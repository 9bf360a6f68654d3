#!/usr/bin/env python3
"""Runs the Python client of `aft bench ipc --python`, which is a part of the crate aft-bench."""

import runpy
from pathlib import Path

runpy.run_path(
    str(Path(__file__).parents[2] / "crates/testing/bench/src/ipc/client.py"), run_name="__main__"
)
