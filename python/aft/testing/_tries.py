"""Which versions a try of a chain reads, and what its failure means for its tokens and the next try."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator

from aft._flows.base.session import CUMULATIVE
from aft._wire import aft_pb2 as wire
from aft._wire import v1_pb2 as v1
from aft.errors import quoted
from aft.ids import name_of_id, successor
from aft.policy import Level
from aft.results import Outcome
from aft.testing._checks import Refusal
from aft.testing._cluster import FIRST_TIMESTAMP, Cluster, View, Way
from aft.testing._runs import Kind, Run, in_order


def choose_versions(cluster: Cluster, view: View, resume: v1.Resume) -> None:
    """Decide which keys a later function reads at the moment, on which its siblings can agree."""
    view.is_alone |= view.run.function.name in view.last_steps
    view.reads_at_moment = _prefers_moment(view)
    if not view.reads_at_moment:
        return
    moment = view.moment or 0
    own = _keys_of_session(cluster, moment, resume)
    view.newest = own | view.updated | view.side_keys | _keys_of_commits(cluster, moment, view.after)


def note_side_commits(cluster: Cluster, view: View, told: v1.SideCommits) -> None:
    """Let a run and the later ones read what its client has committed beside it."""
    view.side_keys |= {*_keys_of_session(cluster, view.moment or 0, told), *told.checked_keys}
    view.newest |= view.side_keys


def _prefers_moment(view: View) -> bool:
    if view.is_alone or view.level is Level.SERIALIZABLE:
        return False
    if view.run.kind is Kind.UNNAMED:
        return view.way is not Way.NEWEST
    return view.run.function.has_siblings or view.way is Way.AT_MOMENT


def _keys_of_session(cluster: Cluster, moment: int, told: v1.Resume | v1.SideCommits) -> set[str]:
    times = told.session_times
    # A cumulative token also stands for the commits of other clients, so the times are more exact.
    if told.HasField("session_times") and times.others_up_to_ns <= FIRST_TIMESTAMP + moment:
        return cluster.versions.keys_after(
            moment, lambda number: FIRST_TIMESTAMP + number in times.latest_ns
        )
    return _keys_of_commits(cluster, moment, told.session)


def _keys_of_commits(cluster: Cluster, moment: int, commits: Iterable[bytes]) -> set[str]:
    tokens = list(map(wire.CommitToken.FromString, commits))
    numbers = {token.number for token in tokens}
    all_up_to = max((token.number for token in tokens if token.timestamp == CUMULATIVE), default=0)
    return cluster.versions.keys_after(moment, lambda number: number in numbers or number <= all_up_to)


def _has_owner(run: Run) -> bool:
    """Whether the caller knows the branches, and so chooses the way of each try."""
    return run.kind is Kind.PLANNED or run.function.has_siblings


def end(cluster: Cluster, name: str, refusal: Refusal, fingerprint: bytes = b"") -> None:
    """Abort the id of a try. Later uses of its tokens get the refusal, unless they are of other work."""
    if name not in cluster.outcomes:
        cluster.decide(name, Outcome.ABORTED)
        cluster.failures[name] = refusal.failure, fingerprint


def aborted_by(function: v1.Function | None) -> Refusal:
    """Make the answer for the tokens of an aborted id."""
    by = f" by the step {quoted(function.name)}" if function and function.name else ""
    why = f"the transaction was aborted{by}"
    return Refusal("ABORTED", "settled_aborted", why, state=v1.STATE_ABORTED).caused_by(function)


def why_aborted(cluster: Cluster, name: str, fingerprint: bytes) -> Refusal:
    """Give the refusal with which an id has ended."""
    refusal = aborted_by(None)
    if name in cluster.failures:
        failure, of_work = cluster.failures[name]
        if of_work in (b"", fingerprint):
            refusal.failure.CopyFrom(failure)
    return refusal


def placed_later(cluster: Cluster, tried_id: str, fingerprint: bytes) -> str | None:
    """Give the successor under which work has committed, after a sum of this try was out of range."""
    if why_aborted(cluster, name_of_id(tried_id), fingerprint).failure.reason != "out_of_range":
        return None
    while (outcome := cluster.outcomes.get(name_of_id(tried_id))) is Outcome.ABORTED:
        tried_id = successor(tried_id)
    return tried_id if outcome is Outcome.COMMITTED else None


def _change_way(
    cluster: Cluster,
    view: View,
    runs: list[Run],
    way: Way,
    updated: Iterable[str] = (),
    last_steps: Iterable[str] = (),
) -> None:
    """Let the next try choose its versions in the other way. Only a new id tells the tries apart."""
    if not any(map(_has_owner, runs)):
        end(cluster, name_of_id(view.id), aborted_by(None))
        cluster.ways[successor(view.id)] = way, frozenset(updated), frozenset(last_steps)


def disagreement(cluster: Cluster, view: View, runs: list[Run]) -> Refusal:
    """Refuse branches whose reads do not fit together."""
    has_names = any(run.kind is Kind.NAMED for run in runs)
    has_read_newest = view.way is Way.NEWEST or (has_names and view.way is Way.USUAL)
    if has_read_newest and view.level is not Level.SERIALIZABLE:
        _change_way(cluster, view, runs, Way.AT_MOMENT)
    why = "the branches of this transaction show a fraction of another one"
    return Refusal("ABORTED", "fractured", why, state=v1.STATE_ABORTED).caused_by(None)


def conflict(cluster: Cluster, view: View, changed: list[str]) -> Refusal:
    """Refuse an attempt whose keys have changed. Its own reads leave the tokens good."""
    runs = in_order([view.run, *view.joined_runs])
    reads = ((run, key) for run in runs if run is not view.run for key in changed if run.has_read(key))
    reader, key = next(reads, None) or (_binding_reader(cluster, view, runs, changed[0]), changed[0])
    if reader.kind is Kind.PLANNED:
        reader = min(reader, _binding_reader(cluster, view, runs, key), key=runs.index)
    why = f"another transaction has written the key {key!r}"
    if reader.function.name:
        why += f" (in the reads of {reader})"
    refusal = Refusal("CONFLICT", "conflict", why, key, v1.STATE_ABORTED)
    if reader is view.run and not reader.passed_over:
        return refusal
    if any(run.passed_over for run in runs):
        # Branches that have disagreed keep the moment. Steps outside leave it, or else the keys.
        behind = _behind_branches(view, runs)
        last_steps = {run.function.name for run in behind if run.kind is Kind.NAMED}
        last_steps -= {run.function.name for run in runs[: len(runs) - len(behind)]}
        last_steps |= view.last_steps | _names_of_lone_updaters(runs)
        if view.way is Way.AT_MOMENT and reader.function.name in last_steps:
            _change_way(cluster, view, runs, view.way, view.updated, last_steps)
        elif view.way is Way.AT_MOMENT and key not in view.updated:
            updated = (outdated for outdated, _ in _outdated_updates(runs))
            _change_way(cluster, view, runs, view.way, {key, *view.updated, *updated}, last_steps)
        else:
            _change_way(cluster, view, runs, Way.NEWEST)
    return refusal.caused_by(reader.function)


def _binding_reader(cluster: Cluster, view: View, runs: list[Run], key: str) -> Run:
    """Find the run that rules the newest version of a key out, by an older read from the same commit."""
    newest = cluster.versions.latest_version(key)
    older = [other for other in (newest.write_set if newest else ()) if other in view.reads]
    return next((run for run in runs if any(map(run.has_read, older))), view.run)


def lost_delivery(view: View, receipt: str, why: str) -> Refusal:
    """Make the conflict of an acknowledgement. That of an earlier step makes the tokens useless."""
    for run in in_order([*view.run.parents, *view.joined_runs]):
        if receipt in run.receipts:
            why += ". A job or a loop acknowledges when it returns: a chain must commit before that"
            return Refusal("CONFLICT", "conflict", why).caused_by(run.function)
    return Refusal("CONFLICT", "conflict", why)


def blame_adder(view: View, refusal: Refusal) -> Refusal:
    """Name the step whose addition has left its bounds."""
    earlier = reversed(in_order([*view.run.parents, *view.joined_runs]))
    adder = next((run for run in earlier if _bounds(run, refusal.failure.key)), view.run)
    if adder.function.name:
        refusal.failure.detail += f" (in the additions of {adder})"
    return refusal.caused_by(adder.function)


def _bounds(run: Run, key: str) -> bool:
    addition = run.effect_on(key).addition
    return addition is not None and (addition.at_least, addition.at_most) != (-math.inf, math.inf)


def _outdated_updates(runs: list[Run]) -> Iterator[tuple[str, Run]]:
    """List the written keys whose newest version a run has passed over, each with that run."""
    readers: dict[str, Run] = {}
    for run in runs:
        readers = dict.fromkeys(run.passed_over, run) | readers
        yield from ((key, readers.pop(key)) for key in sorted(readers.keys() & run.effects.keys()))


def _has_siblings(run: Run, runs: list[Run]) -> bool:
    descendants = {run}
    for other in runs:
        if descendants.intersection(other.parents):
            descendants.add(other)
    return len(descendants.union(in_order([run]))) < len(runs)


def _names_of_lone_updaters(runs: list[Run]) -> set[str]:
    """Name the steps without siblings that have updated a key from an old version."""
    readers = {run for _, run in _outdated_updates(runs) if run.kind is Kind.NAMED}
    return {run.function.name for run in readers if not _has_siblings(run, runs)}


def _behind_branches(view: View, runs: list[Run]) -> list[Run]:
    """Give the runs that come behind all branches."""
    run = view.run
    if len(in_order([run])) < len(runs):
        return []
    position = len(runs) - 1
    # The run before is the only real parent if all earlier runs lead to it.
    while position > 0 and (len(run.parents) == 1 or len(in_order([runs[position - 1]])) == position):
        position -= 1
        run = runs[position]
    return runs[position:]


def check_outdated_updates(cluster: Cluster, view: View, *, only_of_plans: bool = False) -> None:
    """Refuse to erase a commit that one block would have read. Above read-atomic, the guards do that."""
    if view.level > Level.READ_ATOMIC or not view.run.parents:
        return
    runs = in_order([view.run, *view.joined_runs])
    for key, reader in _outdated_updates(runs):
        if reader.kind is Kind.PLANNED:
            why = f"the plan has written {quoted(key)}, whose newest value {reader} has not read"
            raise Refusal("CONFLICT", "needs_row", why, key).caused_by(reader.function)
        # A branch may need the old version to agree with its siblings.
        if not (only_of_plans or _has_siblings(reader, runs) or _has_owner(reader)):
            raise conflict(cluster, view, [key])
