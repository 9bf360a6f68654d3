"""A real cluster of one node for the tests of an application. See docs/cloudburst/testing.md."""

from .._commands.scheduler import CannotStart
from ._cluster import Cluster

__all__ = ["CannotStart", "Cluster"]
