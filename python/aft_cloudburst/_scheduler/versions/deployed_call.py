"""The call of a deployed DAG. It has one version from its arrival to its answer."""

from typing import Any, Callable, Collection, Sequence

from ..._protocol.call_context import CallContext
from ..._protocol.versions import internal_name
from ..calls import DagCall, Placement, PlacementContext
from ..dag_rewrite import RewrittenDag, with_branches
from .needed import Version


class DeployedCall(DagCall):
    """Its request has the internal names of the functions."""

    def __init__(
        self,
        shared: PlacementContext,
        request: Any,
        dag: RewrittenDag,
        call_id: str,
        context: CallContext,
        version: Version,
        obstacle_of: Callable[[Version], str],
    ) -> None:
        super().__init__(shared, request, dag, call_id, context)
        self.version, self.version_number = version.id, version.number
        self._version = version
        self._obstacle_of = obstacle_of

    def obstacle(self) -> str:
        """Give no reason why the call cannot run any more, since its version outlives a removal."""
        return ""

    def place(self, context: CallContext, avoided: Sequence[Collection[str]]) -> Placement:
        """Choose the executors of a try. Without any, the call waits for the scheduler's loads."""
        # Cloudburst's policy raises for a function that has no executor.
        if not all(map(self._shared.policy.function_locations.get, self.pinned_functions())):
            return Placement(None, detail=self._obstacle_of(self._version))
        return super().place(context, avoided)

    def add_missing_pins(self) -> None:
        """Leave that to `DeployedDags`, which does not wait for executors."""


def rewritten(messages: Any, version: Version, scheduler: str) -> RewrittenDag:
    """Give the DAG that the executors run for a version."""
    dag = messages.Dag(name=version.manifest.dag)
    for name in version.functions():
        dag.functions.add(name=name)
    for source, sink in version.manifest.connections:
        dag.connections.add(
            source=internal_name(source, version.id), sink=internal_name(sink, version.id)
        )
    return with_branches(messages, dag, scheduler)


def rename_arguments(request: Any, version: Version) -> None:
    """Give the arguments of a ``DagCall`` to the internal names."""
    arguments = request.function_args
    for name in version.manifest.functions:
        if name in arguments:
            arguments[internal_name(name, version.id)].CopyFrom(arguments[name])
            del arguments[name]
