#!/usr/bin/env python3
"""Does what `scripts/benchmark client` does, in this interpreter and without a build."""

import runpy
import sys
from pathlib import Path

if __name__ == "__main__":
    sys.path.append(str(Path(__file__).resolve().parents[2] / "scripts/bench"))
    sys.argv.insert(1, "client")
    runpy.run_module("benchmark", run_name="__main__")
