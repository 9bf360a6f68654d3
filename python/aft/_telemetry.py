"""Reports retries and transactions: to the logger ``aft``, to the client's hook, and to OpenTelemetry.

The client never imports OpenTelemetry first. A program that has not imported it has no exporter, either.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from aft._protocol.flow import Flow
from aft._version import VERSION
from aft.errors import AftError, Conflict, quoted
from aft.policy import Retry

API = "opentelemetry.trace"


def is_on() -> bool:
    """Whether a span can be recorded or handed on. Many libraries import OpenTelemetry without a use."""
    if API not in sys.modules:
        return False
    api, current_context = _state()
    # The public function for the provider reads the environment each time.
    return getattr(api, "_TRACER_PROVIDER", True) is not None or bool(current_context())


@functools.cache
def _state() -> tuple[Any, Callable[[], object]]:
    # This sets the provider that the environment names.
    _tracer()
    return _api(), importlib.import_module("opentelemetry.context").get_current


def traceparent(span: Any = None) -> str:
    """Give the traceparent of a span, by default of the current one; empty if there is none."""
    if span is None and not is_on():
        return ""
    headers: dict[str, str] = {}
    propagator().inject(headers, None if span is None else _api().set_span_in_context(span))
    return headers.get("traceparent", "")


def traceparent_after(earlier: str) -> str:
    """Give the traceparent for a function that continues a transaction.

    The transaction stays in its trace ``earlier``, also if the current span belongs to another trace.
    """
    now = traceparent()
    return now if not earlier or earlier.split("-")[1:2] == now.split("-")[1:2] else earlier


@functools.cache
def propagator() -> Any:
    """Give W3C's propagator. The program's global propagator may write other headers."""
    return importlib.import_module(f"{API}.propagation.tracecontext").TraceContextTextMapPropagator()


if TYPE_CHECKING:
    import logging


class Done(Protocol):
    """What the span of a run tells of its result."""

    @property
    def id(self) -> str: ...

    @property
    def attempts(self) -> int: ...

    @property
    def replayed(self) -> bool: ...


T = TypeVar("T")
D = TypeVar("D", bound=Done)


def logger() -> logging.Logger:
    """Give the client's logger. A program without failures does not pay for the import."""
    import logging

    return logging.getLogger("aft")


def report_retry(retry: Retry, hook: Callable[[Retry], object] | None) -> None:
    """Report that a try has failed, and that another one follows."""
    # A program that has not imported `logging` has no handler for these levels.
    if "logging" in sys.modules:
        why = retry.error.message if isinstance(retry.error, AftError) else retry.error
        which = "a new transaction" if retry.id is None else f"transaction {quoted(retry.id)}"
        text = "try %d of %s has failed, the next one begins in %.3f s: %s"
        # Conflicts are a part of normal work.
        log = logger().debug if isinstance(retry.error, Conflict) else logger().info
        log(text, retry.failures, which, retry.pause_s, why)
    if API in sys.modules:
        facts = {"error.type": _code_of(retry.error), "aft.pause_s": retry.pause_s}
        _api().get_current_span().add_event("aft.retry", facts)
    if hook is not None:
        try:
            hook(retry)
        except Exception:
            # A broken counter must not change the outcome of a transaction.
            logger().exception("on_retry has raised")


def report_failed_callback(callback: object) -> None:
    """Log the present exception of a callback of ``on_commit``."""
    logger().exception("the transaction has committed, and its callback %s failed", quoted(callback))


def report_warning(id: str, reason: str, detail: str, key: str) -> None:  # noqa: A002
    """Log a warning of the sidecar: a request has succeeded, and its program probably has a fault."""
    about = f" (key {key!r})" if key and key not in detail else ""
    text = detail if detail.isprintable() else repr(detail)
    logger().warning("%s in the transaction %r: %s%s", reason, id, text, about)


def report_wait(error: AftError, within_s: float) -> None:
    """Report that a call begins to wait for the next sidecar."""
    if "logging" in sys.modules:
        logger().info("waiting up to %.3g s for a sidecar that restarts: %s", within_s, error.message)


def report_repeated_commit(attempt: str, why: str) -> None:
    """Report that the outcome of a commit is not known, and that the client asks again."""
    if "logging" in sys.modules:
        logger().info("asking again for the outcome of %s: %s", attempt, why)


def traced(name: str, run: Flow[D]) -> Flow[D]:
    """Give a run one span for all its tries. The span is the parent of the function's own spans."""
    return _in_span(name, run) if is_on() else run


def _in_span(name: str, run: Flow[D]) -> Flow[D]:
    with _tracer().start_as_current_span(name) as span:
        try:
            done = yield from run
        except Exception as error:
            span.set_attribute("error.type", _code_of(error))
            raise
        span.set_attributes(
            {"aft.id": done.id, "aft.attempts": done.attempts, "aft.replayed": done.replayed}
        )
        return done


def begin_span(name: str) -> Any:
    """Begin the span of a ``with`` block; ``None`` without OpenTelemetry.

    The span does not become the current one: frameworks enter and leave blocks in different contexts.
    """
    return _tracer().start_span(name) if is_on() else None


def below(span: Any, flow: Flow[T]) -> Flow[T]:
    """Make a span of `begin_span` the current one while a flow runs."""
    return flow if span is None else _below(span, flow)


def _below(span: Any, flow: Flow[T]) -> Flow[T]:
    with _api().use_span(span, record_exception=False, set_status_on_exception=False):
        return (yield from flow)


def dag_span(name: str, parent: str) -> contextlib.AbstractContextManager[object]:
    """Record a function's span below the traceparent ``parent``, or else below the current span."""
    if API not in sys.modules:
        return contextlib.nullcontext()
    context = propagator().extract({"traceparent": parent}) if parent else None
    tracer = _api().get_tracer("aft.dag")
    scope: contextlib.AbstractContextManager[object] = tracer.start_as_current_span(name, context)
    return scope


def end_span(span: Any, transaction_id: str | None, error: BaseException | None) -> None:
    """End a span of `begin_span`."""
    if transaction_id is not None:
        span.set_attribute("aft.id", transaction_id)
    if error is not None:
        span.set_attribute("error.type", _code_of(error))
        span.set_status(_api().StatusCode.ERROR)
    span.end()


def _code_of(error: BaseException) -> str:
    return error.code if isinstance(error, AftError) else type(error).__name__


def _api() -> Any:
    return importlib.import_module(API)


@functools.cache
def _tracer() -> Any:
    # This tracer also follows a provider that the program sets later.
    return _api().get_tracer("aft", VERSION)
