"""The build backend of `pip install .`: maturin, after a look at the system.

On another system, cargo would compile libraries for many minutes before it came to the first error.
"""

import os
import platform
import sys

from maturin import *  # type: ignore[import-untyped]  # noqa: F403

if platform.system() != "Linux":
    sys.exit(
        f"The program aft needs Linux, and this system is {platform.system()}. "
        'Run aft in a container: see "Other systems" in docs/install.md.'
    )

os.environ.setdefault("MATURIN_NO_MISSING_BUILD_BACKEND_WARNING", "1")
