"""The DAGs that executors run: each has one first source and one last sink."""

import collections
from typing import Any, List, NamedTuple, Tuple

from .._protocol.call_context import CallContext, CallId, Shape
from .._protocol.releases import RELEASE


class RewrittenDag(NamedTuple):
    """A DAG as the executors run it."""

    registered: Any
    dag: Any
    first_source: str
    last_sink: str
    context: CallContext
    #: Most calls run with this very context.
    encoded_context: str
    #: See `Call.group`.
    group: str


def with_branches(messages: Any, registered: Any, scheduler: str) -> RewrittenDag:
    """Give the form in which a call runs first."""
    dag = messages.Dag()
    dag.CopyFrom(registered)
    names = [function.name for function in dag.functions]
    sinks = [name for name in names if all(link.source != name for link in dag.connections)]
    # Only one function can commit, and only after all others have ended.
    for sink in sinks[:-1]:
        dag.connections.add(source=sink, sink=sinks[-1])
    conditional = [function for function in dag.functions if function.type == messages.MULTIEXEC]
    for function in conditional:
        # Cloudburst then brings all triggers at once. It mixes up those of a batch, and the last
        # sink must wait for the others.
        if function.batching or (len(sinks) > 1 and function.name == sinks[-1]):
            function.ClearField("type")
    sources = [name for name in names if not _predecessors(dag, name)]
    widest_join = max(collections.Counter(link.sink for link in dag.connections).values(), default=0)
    shape = Shape(
        has_branches=widest_join > 1,
        widest_join=widest_join if widest_join > 1 else 0,
        later_sources=tuple(sources[1:]),
        earlier_sinks=tuple(sinks[:-1]),
        conditional=tuple(function.name for function in conditional),
    )
    context = CallContext(CallId(scheduler=scheduler, release=RELEASE), shape)
    return RewrittenDag(
        registered, dag, sources[0], sinks[-1], context, context.encode(), f"DAG {dag.name}"
    )


def serial(rewritten: RewrittenDag, context: CallContext) -> Tuple[RewrittenDag, CallContext]:
    """Give a line of the same functions, and a context that says whose results each of them takes."""
    order = _in_order(rewritten.dag)
    line = type(rewritten.dag)()
    line.CopyFrom(rewritten.dag)
    line.ClearField("connections")
    for source, sink in zip(order, order[1:]):
        line.connections.add(source=source, sink=sink)
    sources = [(name, _predecessors(rewritten.registered, name)) for name in order]
    serial_context = context.with_shape(
        serial_order=sources, has_branches=False, widest_join=0, later_sources=()
    )
    return rewritten._replace(dag=line, first_source=order[0]), serial_context


def _in_order(dag: Any) -> List[str]:
    """Sort the functions by their connections, and otherwise as the DAG lists them."""
    left = [(function.name, set(_predecessors(dag, function.name))) for function in dag.functions]
    order: List[str] = []
    while left:
        done = set(order)
        ready = next(place for place, (_, before) in enumerate(left) if before <= done)
        order.append(left.pop(ready)[0])
    return order


def _predecessors(dag: Any, name: str) -> List[str]:
    return [link.source for link in dag.connections if link.sink == name]
