"""What a failure means for the tokens of a try, and for the next try of their chain."""

from __future__ import annotations

from aft._wire import v1_pb2 as v1
from aft.errors import quoted
from aft.ids import name_of_id, successor
from aft.policy import Level
from aft.results import Outcome
from aft.testing._checks import Refusal
from aft.testing._cluster import Cluster, View
from aft.testing._runs import Kind, Run, in_order


def prefers_moment(cluster: Cluster, view: View) -> bool:
    """Whether the run of a later function reads the versions on which its siblings can agree."""
    if view.is_alone or view.isolation is Level.SERIALIZABLE:
        return False
    if _has_owner(view.run):
        return view.run.function.has_siblings
    return cluster.prefers_moment.get(view.id, view.run.kind is Kind.UNNAMED)


def _has_owner(run: Run) -> bool:
    """Whether the caller knows the branches, and so chooses the way of each try."""
    return run.kind is Kind.PLANNED or run.function.has_siblings


def end(cluster: Cluster, name: str, refusal: Refusal) -> None:
    """Abort the id of a try. Each later use of its tokens gets the refusal."""
    if name not in cluster.outcomes:
        cluster.decide(name, Outcome.ABORTED)
        cluster.failures[name] = refusal.failure


def aborted_by(function: v1.Function | None) -> Refusal:
    """Make the answer for the tokens of an aborted id."""
    by = f" by the step {quoted(function.name)}" if function and function.name else ""
    why = f"the transaction was aborted{by}"
    return Refusal("ABORTED", "settled_aborted", why, state=v1.STATE_ABORTED).caused_by(function)


def why_aborted(cluster: Cluster, name: str) -> Refusal:
    """Give the refusal with which an id has ended."""
    refusal = aborted_by(None)
    if name in cluster.failures:
        refusal.failure.CopyFrom(cluster.failures[name])
    return refusal


def _change_way(cluster: Cluster, view: View, runs: list[Run], to_moment: bool) -> None:
    """Let the next try choose its versions in the other way. Only a new id tells the tries apart."""
    if view.isolation is not Level.SERIALIZABLE and not any(map(_has_owner, runs)):
        end(cluster, name_of_id(view.id), aborted_by(None))
        cluster.prefers_moment[successor(view.id)] = to_moment


def disagreement(cluster: Cluster, view: View, runs: list[Run]) -> Refusal:
    """Refuse branches whose reads do not fit together."""
    if view.id in cluster.prefers_moment or any(run.kind is Kind.NAMED for run in runs):
        _change_way(cluster, view, runs, to_moment=True)
    why = "the branches of this transaction show a fraction of another one"
    return Refusal("ABORTED", "fractured", why, state=v1.STATE_ABORTED).caused_by(None)


def conflict(cluster: Cluster, view: View, changed: list[str]) -> Refusal:
    """Refuse an attempt whose keys have changed. Its own reads leave the tokens good."""
    runs = in_order([view.run, *view.joined_runs])
    reads = ((run, key) for run in runs if run is not view.run for key in changed if run.has_read(key))
    reader, key = next(reads, None) or (_binding_reader(cluster, view, runs, changed[0]), changed[0])
    why = f"another transaction has written the key {key!r}"
    if reader.function.name:
        why += f" (in the reads of {reader})"
    refusal = Refusal("CONFLICT", "conflict", why, key, v1.STATE_ABORTED)
    if view.passed_over.intersection(changed):
        _change_way(cluster, view, runs, to_moment=False)
    elif reader is view.run:
        return refusal
    return refusal.caused_by(reader.function)


def _binding_reader(cluster: Cluster, view: View, runs: list[Run], key: str) -> Run:
    """Find the run that rules the newest version of a key out, by an older read from the same commit."""
    newest = cluster.versions.latest_version(key)
    older = [other for other in (newest.write_set if newest else ()) if other in view.reads]
    return next((run for run in runs if any(map(run.has_read, older))), view.run)


def blame_adder(view: View, refusal: Refusal) -> Refusal:
    """Name the step whose addition has left its bounds."""
    earlier = reversed(in_order([*view.run.parents, *view.joined_runs]))
    adder = next((run for run in earlier if run.effect_on(refusal.failure.key).addition), view.run)
    if adder.function.name:
        refusal.failure.detail += f" (in the additions of {adder})"
    return refusal.caused_by(adder.function)


def check_outdated_updates(view: View) -> None:
    """Refuse a plan that would overwrite a version which it has passed over. No guard would notice."""
    outdated = view.passed_over & view.writes.keys()
    if not outdated or view.isolation > Level.READ_ATOMIC:
        return
    read: set[str] = set()
    for run in in_order([view.run, *view.joined_runs]):
        if run.kind is Kind.PLANNED:
            read.update(filter(run.has_read, outdated))
        if written := read & run.effects.keys():
            why = f"{run} has written {quoted(min(written))}, whose newest value the plan has not read"
            raise Refusal("CONFLICT", "needs_row", why, min(written)).caused_by(run.function)
