"""The clocks of the clients that the fixture of pytest redirects to a fake.

These are functions of a module. So a client that a test derives from such a client can be pickled, and
follows the next test's fake.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from aft.testing._fake import FakeAft

fake: FakeAft | None = None
"""The fake of the running test."""


def clock() -> float:
    """Take the place of ``time.monotonic``."""
    present = fake
    return time.monotonic() if present is None else present._clock()


def wall_clock() -> float:
    """Take the place of ``time.time``."""
    present = fake
    return time.time() if present is None else present._wall_clock()
