"""Carries the trace of a DAG from its plan to its functions.

As the client does, this module uses OpenTelemetry only if the program has imported it.
"""

from __future__ import annotations

import contextlib
import importlib
import sys
from typing import Any

_API = "opentelemetry.trace"


def traceparent() -> str:
    """Give the traceparent of the current span; empty if there is none."""
    headers: dict[str, str] = {}
    if _API in sys.modules:
        _propagator().inject(headers)
    return headers.get("traceparent", "")


def span(name: str, parent: str) -> contextlib.AbstractContextManager[object]:
    """Record a span below the traceparent ``parent``, or else below the current span."""
    if _API not in sys.modules:
        return contextlib.nullcontext()
    context = _propagator().extract({"traceparent": parent}) if parent else None
    tracer = importlib.import_module(_API).get_tracer("aft.dag")
    scope: contextlib.AbstractContextManager[object] = tracer.start_as_current_span(name, context)
    return scope


def _propagator() -> Any:
    # Not the program's global propagator, which may write other headers.
    return importlib.import_module(f"{_API}.propagation.tracecontext").TraceContextTextMapPropagator()
