"""The fake's tokens of DAGs. A token names a view that never changes, and a join merges copies."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Sequence

from aft._wire import v1_pb2 as v1
from aft.errors import InvalidRequest
from aft.ids import id_of_attempt
from aft.policy import Level
from aft.testing import _limits as limits
from aft.testing._checks import Refusal
from aft.testing._cluster import Cluster, NoFittingVersion, Stored, View, Write
from aft.tokens import Token

_SEALED_START = b"\x0a\x010\x7a\x10"
"""Begins a sealed part of 16 bytes."""


def seal(cluster: Cluster, view: View, node: str) -> str:
    """Keep the view of an attempt that ends, and give its token."""
    if view.moment is None:
        view.moment = cluster.versions.last_number
    name = _SEALED_START + os.urandom(16)
    cluster.sealed[name] = view
    untold_id = view.id if id_of_attempt(view.first) is None else ""
    return str(Token(view.first, node, (), untold_id, view.isolation.isolation, "", (name,)))


def opened(cluster: Cluster, texts: Sequence[str]) -> list[View]:
    """Give a copy of the view of each token."""
    views = [_copy(_view_in(cluster, text)) for text in texts]
    if any(cluster.now_ms() - view.began_ms >= limits.TXN_LIFETIME * 1000 for view in views):
        why = f"the transaction ran for more than {limits.TXN_LIFETIME}s (txn-lifetime)"
        raise Refusal("ABORTED", "lifetime", why, state=v1.STATE_ABORTED)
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


def begin_run(cluster: Cluster, view: View, is_alone: bool) -> str:
    """Make a view that of a new run. Gives the run's attempt id, which begins as that of its try."""
    view.run, view.added = next(cluster.nonces), {}
    # The first try of an update would always pass over the newest version of a busy key.
    view.reads_at_moment = not is_alone and view.isolation is Level.READ_ATOMIC
    return f"{view.first[:-8]}{view.run ^ 0xFFFFFFFF:08x}"


def joined(views: list[View], level: Level) -> View:
    """Merge the views of parallel branches into the first one."""
    view, *others = views
    parallel = set()
    for other in others:
        try:
            view.reads.merge(other.reads)
        except NoFittingVersion:
            why = "the branches of this transaction show a fraction of another one"
            raise Refusal("ABORTED", "fractured", why, state=v1.STATE_ABORTED) from None
        view.read_back |= other.read_back
        view.lost_updates |= other.lost_updates
        view.fences |= other.fences
        _check_acks(view.acks, other.acks)
        view.acks += [ack for ack in other.acks if ack not in view.acks]
        level = max(level, other.isolation)
        for key, write in other.writes.items():
            view.writes[key], has_replaced = _joined_write(view.writes.get(key, write), write)
            parallel |= {key} if has_replaced else set()
    view.lost_updates |= {key for key in parallel if key in view.reads or key in view.read_back}
    view.isolation = max(view.isolation, level)
    if view.lost_updates and view.isolation > Level.READ_ATOMIC:
        key = min(view.lost_updates)
        why = f"parallel functions have each changed the key {key!r} from the same read"
        raise Refusal("CONFLICT", "parallel_writes", why, key, v1.STATE_ABORTED)
    return view


def _check_acks(one: list[v1.Ack], other: list[v1.Ack]) -> None:
    """Refuse branches that have each acknowledged a message. An inherited ack is one object in both."""
    inherited = {*map(id, one)} & {*map(id, other)}
    own = [ack for ack in one if id(ack) not in inherited]
    if any(ack in own for ack in other if id(ack) not in inherited):
        why = "parallel functions of this transaction have each acknowledged the message"
        raise Refusal("CONFLICT", "parallel_writes", why, state=v1.STATE_ABORTED)


def _joined_write(one: Write, other: Write) -> tuple[Write, bool]:
    """Give the write of a key after a join, and whether it has replaced a parallel write."""
    loser, winner = sorted((one, other), key=_rank)
    news = tuple(writer for writer in loser.writers if writer not in winner.writers)
    ahead = tuple(writer for writer in winner.writers if writer not in loser.writers)
    if not news or not ahead:
        return (loser if news else winner), False
    writers, amounts = (*news, *winner.writers), [amount for _, amount in news if amount is not None]
    if any(amount is None for _, amount in (*news, *ahead)):
        return Write(winner.stored, writers), True
    total = b"%d" % (int(winner.stored.value or 0) + sum(amounts))
    return Write(Stored(total, winner.stored.expires_ms), writers), False


def _rank(write: Write) -> tuple[bool, bytes]:
    """Among parallel writes, the greater value wins, and any value wins over a delete."""
    return write.stored.value is not None, write.stored.value or b""
