"""Names a span of OpenTelemetry to other processes, by W3C's header ``traceparent``.

The client never imports OpenTelemetry first. A program that has not imported it has no spans.
"""

from __future__ import annotations

import functools
import importlib
import sys
from typing import Any

API = "opentelemetry.trace"


def current() -> str:
    """Give the traceparent of the current span; empty if there is none."""
    if API not in sys.modules:
        return ""
    headers: dict[str, str] = {}
    propagator().inject(headers)
    return headers.get("traceparent", "")


def after(earlier: str) -> str:
    """Give the traceparent for a function that continues a transaction.

    The transaction stays in its trace ``earlier``, also if the current span belongs to another trace.
    """
    now = current()
    return now if not earlier or earlier.split("-")[1:2] == now.split("-")[1:2] else earlier


@functools.cache
def propagator() -> Any:
    """Give W3C's propagator. The program's global propagator may write other headers."""
    return importlib.import_module(f"{API}.propagation.tracecontext").TraceContextTextMapPropagator()
