"""Sidecars for tests of functions that use transactions: one in memory, and a real one."""

from aft.testing._fake import FakeAft
from aft.testing._faults import Fault, Killed
from aft.testing._sidecar import MemorySidecar

__all__ = ["FakeAft", "Fault", "Killed", "MemorySidecar"]
