"""Carries the trace of a DAG from its plan to its functions.

As the client does, this module uses OpenTelemetry only if the program has imported it.
"""

from __future__ import annotations

import contextlib
import importlib
import sys

from aft._traceparent import API, propagator


def span(name: str, parent: str) -> contextlib.AbstractContextManager[object]:
    """Record a span below the traceparent ``parent``, or else below the current span."""
    if API not in sys.modules:
        return contextlib.nullcontext()
    context = propagator().extract({"traceparent": parent}) if parent else None
    tracer = importlib.import_module(API).get_tracer("aft.dag")
    scope: contextlib.AbstractContextManager[object] = tracer.start_as_current_span(name, context)
    return scope
