"""What a sidecar says about its version, its store and its limits."""

from __future__ import annotations

from dataclasses import dataclass

from aft._isolation import Isolation, Level
from aft._version import VERSION
from aft.errors import Unsupported

__all__ = ["SidecarInfo"]


@dataclass(frozen=True)
class SidecarInfo:
    """What a sidecar and its store can do. A field is ``None`` if the sidecar is too old to say it."""

    version: str | None
    """The sidecar's version, such as ``"0.1.0"``. A sidecar without one cannot delete keys."""

    isolation: Isolation
    """The strongest isolation that both the store and this client support."""

    scans: bool
    """Whether the sidecar can list keys."""

    value_bytes_max: int | None
    """The largest value, in bytes."""

    message_bytes_max: int | None
    """The largest request, in bytes."""

    keys_max: int | None
    """The most keys in one request."""


@dataclass(frozen=True)
class Limits:
    """What the sidecar and its store can do. The default is a sidecar that does not tell it."""

    message_bytes: int = 0
    """The largest request, in bytes. 0 if it is not known."""

    value_bytes: int = 0
    """The largest value, in bytes. 0 if it is not known."""

    isolation: int = Level.READ_ATOMIC
    """The strongest isolation, as a number of `Level`."""

    isolation_detail: str = ""
    """Why there is no stronger isolation."""

    scans: bool = False
    """Whether keys can be listed."""

    version: str = ""
    """The sidecar's version. Empty if the sidecar is so old that it knows no deletes."""

    keys: int = 0
    """The most keys in one request. 0 if it is not known."""

    retry_window_ms: int = 0
    """The time during which an id can be retried, in milliseconds. 0 if it is not known."""

    def info(self) -> SidecarInfo:
        """Give the limits as users see them."""
        # A newer sidecar may know a stronger level.
        level = Level(min(self.isolation, max(Level)))
        sizes = (self.value_bytes or None, self.message_bytes or None, self.keys or None)
        return SidecarInfo(self.version or None, level.isolation, self.scans, *sizes)

    def unsupported(self, why: str, transaction_id: str | None) -> Unsupported:
        """Make the error for a missing ability. The message names both versions."""
        sidecar = f"sidecar {self.version}" if self.version else "sidecar without a version"
        return Unsupported(f"{why} [{sidecar}, client {VERSION}]", transaction_id)
