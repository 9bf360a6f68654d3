"""One trace for a DAG, if OpenTelemetry is installed."""

from __future__ import annotations

import contextlib
import functools
import importlib
from collections.abc import Iterator, Mapping
from typing import Any


@functools.cache
def _library() -> tuple[Any, Any] | None:
    """Import the tracer and the codec of traceparents at the first use: the import is slow."""
    try:
        trace = importlib.import_module("opentelemetry.trace")
        codec = importlib.import_module("opentelemetry.trace.propagation.tracecontext")
    except ImportError:
        return None
    return trace.get_tracer("aft.dag"), codec.TraceContextTextMapPropagator()


@contextlib.contextmanager
def span(name: str, attributes: Mapping[str, str], parent: str = "") -> Iterator[str]:
    """Record a span below the traceparent ``parent``, or else below the current span.

    Yields the traceparent of the new span, which is empty if no trace is recorded.
    """
    library = _library()
    if library is None:
        yield ""
        return
    tracer, codec = library
    context = codec.extract({"traceparent": parent}) if parent else None
    with tracer.start_as_current_span(name, context, attributes=attributes):
        headers: dict[str, str] = {}
        codec.inject(headers)
        yield headers.get("traceparent", "")
