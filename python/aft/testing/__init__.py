"""Sidecars for tests of functions that use transactions."""

from aft.testing._fake import FakeAft
from aft.testing._faults import Fault, Killed
from aft.testing._sidecar import MemorySidecar

__all__ = ["FakeAft", "Fault", "Killed", "MemorySidecar"]
