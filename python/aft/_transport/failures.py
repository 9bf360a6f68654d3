"""Tells the errors of sockets from those of signal handlers, and makes exceptions of them."""

from __future__ import annotations

import time

from aft.errors import SidecarUnavailable


def is_from_signal_handler(error: OSError, until: float) -> bool:
    """Whether the error of a socket operation comes from a signal handler, not from the socket.

    The socket itself times out only after ``until``.
    """
    if isinstance(error, TimeoutError):
        return time.monotonic() < until
    return is_raised_by_python(error)


def is_raised_by_python(error: Exception) -> bool:
    """Whether Python code raised an ``OSError``. The system's own errors have a number."""
    return isinstance(error, OSError) and error.errno is None


def system_error(error: Exception, transaction_id: str | None, *, is_sent: bool) -> SidecarUnavailable:
    """Make the error for a request that failed with an error of the operating system."""
    why = "the sidecar's answer cannot be read" if is_sent else "the sidecar cannot be asked"
    return SidecarUnavailable(f"{why}: {error}", transaction_id, sent=is_sent)


def not_sent(why: str, transaction_id: str | None) -> SidecarUnavailable:
    """Make the error for a request that the sidecar has not received."""
    return SidecarUnavailable(why, transaction_id, sent=False)


def not_answered(within_s: float, transaction_id: str | None) -> SidecarUnavailable:
    """Make the error for a request that was sent and not answered in time."""
    why = f"the sidecar did not answer within {within_s:.3g} s"
    return SidecarUnavailable(why, transaction_id, sent=True)
