"""The DAGs that executors run: each has one first source and one last sink."""

from typing import Any, List, NamedTuple, Tuple

from .._protocol.plan import Plan


class Shape(NamedTuple):
    """A DAG as the executors run it."""

    registered: Any
    dag: Any
    first_source: str
    last_sink: str
    plan: Plan
    #: Most calls run with this very plan.
    encoded_plan: str


def with_branches(messages: Any, registered: Any, scheduler: str) -> Shape:
    """Give the shape in which a call runs first."""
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
    plan = Plan(
        scheduler=scheduler,
        has_branches=len({link.sink for link in dag.connections}) < len(dag.connections),
        later_sources=tuple(sources[1:]),
        earlier_sinks=tuple(sinks[:-1]),
        conditional=tuple(function.name for function in conditional),
    )
    return Shape(registered, dag, sources[0], sinks[-1], plan, plan.encode())


def in_a_row(shape: Shape, plan: Plan) -> Tuple[Shape, Plan]:
    """Give a line of the same functions, and a plan that says whose results each of them takes."""
    order = _in_order(shape.dag)
    line = type(shape.dag)()
    line.CopyFrom(shape.dag)
    line.ClearField("connections")
    for source, sink in zip(order, order[1:]):
        line.connections.add(source=source, sink=sink)
    row = [(name, _predecessors(shape.registered, name)) for name in order]
    row_plan = plan._replace(row=row, has_branches=False, later_sources=())
    return shape._replace(dag=line, first_source=order[0]), row_plan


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
