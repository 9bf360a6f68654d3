"""The fake's tokens of DAGs. A token names a view that never changes, and a join merges copies."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Sequence

from aft._protocol.flow import Request
from aft._wire import v1_pb2 as v1
from aft.errors import InvalidRequest
from aft.ids import id_of_attempt
from aft.testing import _limits as limits
from aft.testing import _overlaps as overlaps
from aft.testing import _tries as tries
from aft.testing._checks import Refusal
from aft.testing._cluster import Cluster, NoFittingVersion, View
from aft.testing._runs import Run, in_order
from aft.testing._steps import apply
from aft.tokens import Token

_SEALED_START = b"\x0a\x010\x7a\x10"
"""Begins a sealed part of 16 bytes."""


def seal(cluster: Cluster, view: View, node: str) -> str:
    """Keep the view of an attempt that ends, and give its token."""
    if view.is_alone:
        view.moment = cluster.versions.last_number
    name = _SEALED_START + os.urandom(16)
    cluster.sealed[name] = view
    untold_id = view.id if id_of_attempt(view.first) is None else ""
    return str(Token(view.first, node, (), untold_id, view.isolation.isolation, "", (name,)))


def opened(cluster: Cluster, texts: Sequence[str]) -> list[View]:
    """Give a copy of the view of each token."""
    views = [_copy(_view_in(cluster, text)) for text in texts]
    age_s = max((cluster.now_ms() - view.began_ms for view in views), default=0) / 1000
    remembered_s = (view.to_remember[1] / 1000 for view in views if view.to_remember)
    if age_s >= max([limits.RETRY_WINDOW, *remembered_s]):
        why = "the token is older than the store's memory of ids, so its transaction may have committed"
        raise Refusal("INVALID", "token_expired", why)
    if age_s >= limits.TXN_LIFETIME:
        why = f"the transaction ran for more than {limits.TXN_LIFETIME}s (txn-lifetime)"
        raise Refusal("ABORTED", "lifetime", why, state=v1.STATE_ABORTED).caused_by(None)
    return views


def first_view(cluster: Cluster, texts: Sequence[str]) -> View:
    """Give the view of the first token, also if it is too old: its transaction may have committed."""
    first, *_ = (_view_in(cluster, text) for text in texts or [""])
    return first


def _view_in(cluster: Cluster, text: str) -> View:
    try:
        token = Token.parse(text)
    except InvalidRequest:
        raise Refusal("INVALID", "token", "this is not the token of a function") from None
    view = cluster.sealed.get(b"".join(token.sealed))
    if view is None or (view.first, view.isolation.isolation) != (token.attempt, token.isolation):
        raise Refusal("INVALID", "foreign_token", "the token was changed, or comes from another store")
    return view


def _copy(view: View) -> View:
    parts = {name: part.copy() for name, part in vars(view).items() if hasattr(part, "copy")}
    return dataclasses.replace(view, **parts)


def begin_run(cluster: Cluster, view: View, request: Request) -> str:
    """Make a view that of a new run. Gives the run's attempt id, which begins as that of its try."""
    view.run = Run(request.function, tuple(dict.fromkeys((view.run, *view.joined_runs))))
    view.joined_runs = ()
    view.is_alone = request.resume.is_alone
    tries.choose_versions(cluster, view, request.resume)
    return f"{view.first[:-8]}{next(cluster.nonces) ^ 0xFFFFFFFF:08x}"


def joined(cluster: Cluster, views: list[View], function: v1.Function) -> View:
    """Merge the views of parallel branches into the first one, for a function."""
    view, *others = views
    view.isolation = max(branch.isolation for branch in views)
    view.names_level = any(branch.names_level for branch in views)
    view.has_written = any(branch.has_written for branch in views)
    if not others:
        return view
    view.joined_runs = tuple(other.run for other in others)
    view.has_branches = True
    runs = in_order(branch.run for branch in views)
    if any(other.first != view.first for other in others):
        if function.name and all(other.id == view.id for other in others):
            raise overlaps.duplicate_step(runs[0])
        why = "these tokens are of two transactions; join only the branches of one try"
        raise Refusal("INVALID", "token", why)
    overlaps.check(runs, view.join_level)
    if _disagree_on_birth(views):
        raise tries.disagreement(cluster, view, runs)
    try:
        for other in others:
            _merge(view, other)
    except NoFittingVersion:
        raise tries.disagreement(cluster, view, runs) from None
    view.writes.clear()
    view.additions.clear()
    for run in runs:
        for key, effect in run.effects.items():
            apply(view, key, effect)
    return view


def _disagree_on_birth(views: Sequence[View]) -> bool:
    """Whether one branch has found a key that another has missed, and no function has asked again."""
    read = {key: version.stored for view in views for key, version in view.reads.versions.items()}
    found = {key for key, stored in read.items() if stored.at(views[0].began_ms) is not None}
    found.difference_update(*(view.reads.appeared for view in views))
    missing = (view.reads for view in views if view.reads.missing or view.reads.ranges)
    return any(key in reads and key not in reads.versions for reads in missing for key in found)


def _merge(view: View, other: View) -> None:
    """Take over all of another branch but its writes."""
    view.reads.merge(other.reads)
    view.moment = max(view.moment or 0, other.moment or 0)
    view.after |= other.after
    view.side_keys |= other.side_keys
    view.fences |= other.fences
    _check_acks(view.acks, other.acks)
    view.acks += [ack for ack in other.acks if ack not in view.acks]


def check_branches(view: View) -> list[v1.Warning]:
    """Judge the overlaps for a commit, whose level may be above that of the joins."""
    if not view.has_branches:
        return []
    return overlaps.check(in_order([view.run, *view.joined_runs]), view.join_level)


def _check_acks(one: list[v1.Ack], other: list[v1.Ack]) -> None:
    """Refuse branches that have each acknowledged a message. An inherited ack is one object in both."""
    inherited = {*map(id, one)} & {*map(id, other)}
    own = [ack for ack in one if id(ack) not in inherited]
    if any(ack in own for ack in other if id(ack) not in inherited):
        why = "parallel functions of this transaction have each acknowledged the message"
        raise Refusal("CONFLICT", "parallel_writes", why, state=v1.STATE_ABORTED).caused_by(None)
