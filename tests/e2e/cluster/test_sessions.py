"""Sessions that change the node. Every node reads a token's commits, or the start gives the reason."""

from __future__ import annotations

import time
from collections.abc import Callable

import aft
import pytest
from aft._wire import aft_pb2 as wire
from aft._wire import anna_pb2 as anna

from anna import Server, ours
from cluster import Cluster
from wire import COMMITTED, RUNNING

QUIET = ("--gossip-interval", "60000")
DEADLINE_S = 4.0
SLACK_S = 1.0


def committed(cluster: Cluster, number: int, **values: bytes) -> bytes:
    """Commit values on a node, and return the token."""
    raw = cluster[number].raw
    tid = raw.start().id
    raw.put(values, tid)
    ended = raw.commit(tid)
    assert ended.status == COMMITTED
    return ended.token


@pytest.mark.parametrize("options", [(), QUIET])
@pytest.mark.timed
def test_a_token_is_enough_on_another_node(
    cluster_of: Callable[..., Cluster], options: tuple[str, ...]
) -> None:
    cluster = cluster_of(2, *options)
    for round_ in range(10):
        wanted = {"k": b"%d" % round_, "l": b"%d" % round_}
        token = committed(cluster, 0, **wanted)
        began = time.monotonic()
        raw = cluster[1].raw
        tid = raw.start(None, token).id
        assert raw.get(["k", "l"], tid) == wanted
        assert raw.commit(tid).status == COMMITTED
        assert time.monotonic() - began < 1, "without gossip, the node asks the store at once"


def test_several_tokens_and_an_id(cluster_of: Callable[..., Cluster]) -> None:
    cluster = cluster_of(3, *QUIET)
    tokens = [committed(cluster, number, **{f"k{number}": b"v"}) for number in (0, 1)]
    raw = cluster[2].raw
    tag = raw.start("order-17", *tokens)
    assert tag.id.startswith("order-17")
    assert raw.get(["k0", "k1"], tag.id) == {"k0": b"v", "k1": b"v"}
    raw.put({"k2": b"v"}, tag.id)
    last = raw.commit(tag.id)
    first = cluster[0].raw
    tid = first.start(None, last.token, *tokens).id
    assert first.get(["k0", "k1", "k2"], tid) == {"k0": b"v", "k1": b"v", "k2": b"v"}


def test_it_is_read_with_all_of_its_writes(cluster_of: Callable[..., Cluster]) -> None:
    """The node indexes the token's commit as a whole, so both of its keys are new."""
    cluster = cluster_of(2, *QUIET)
    cluster[1].raw.write({"k": b"old", "l": b"old"})
    token = committed(cluster, 0, k=b"new", l=b"new")
    raw = cluster[1].raw
    tid = raw.start(None, token).id
    assert raw.get("k", tid) == {"k": b"new"}
    assert raw.get("l", tid) == {"l": b"new"}


def test_the_token_of_a_transaction_over_several_nodes(cluster_of: Callable[..., Cluster]) -> None:
    cluster = cluster_of(3, *QUIET)
    a, b, c = cluster
    with a.client.step(id=aft.new_id(), name="first") as first:
        first.put("a", b"1")
    with b.client.step(first.token, name="last") as last:
        last.put("b", b"1")
        last.commit()
    with c.client.transaction(after=last.token) as reader:
        assert reader.get_many(["a", "b"]) == {"a": b"1", "b": b"1"}


def test_a_session_goes_along_with_a_transaction(cluster_of: Callable[..., Cluster]) -> None:
    a, b, c = cluster_of(3, *QUIET)
    wrote = a.client.run(lambda txn: txn.put("k", b"1")).token
    assert wrote
    with b.client.step(after=wrote, id=aft.new_id(), name="first") as first:
        first.put("other", b"1")
    with c.client.step(first.token, name="last") as last:
        assert last.get("k") == b"1", "although the first node never read it"
        last.commit()


def test_after_the_node_that_committed_has_died(cluster_of: Callable[..., Cluster]) -> None:
    cluster = cluster_of(2, *QUIET)
    token = committed(cluster, 0, k=b"v")
    cluster[0].daemon.kill()
    raw = cluster[1].raw
    assert raw.get("k", raw.start(None, token).id) == {"k": b"v"}


def test_asked_again_the_token_is_the_same_or_as_good(cluster_of: Callable[..., Cluster]) -> None:
    a, b, c = cluster_of(3, *QUIET)
    tid = a.raw.start("order-17").id
    a.raw.put({"k": b"v"}, tid)
    a.raw.commit(tid)
    for node, answer in ((a, a.raw.commit(tid)), (b, b.raw.commit(tid)), (c, c.raw.start("order-17"))):
        assert answer.status == COMMITTED
        assert wire.CommitToken.FromString(answer.token).id == tid, node.name
        raw = next(other for other in (b, c) if other is not node).raw
        assert raw.get("k", raw.start(None, answer.token).id) == {"k": b"v"}


def test_without_writes_there_is_nothing_to_wait_for(cluster: Cluster) -> None:
    raw = cluster[0].raw
    assert raw.commit(raw.start().id).token == b""


def test_the_token_of_a_commit_that_the_store_lacks_is_dropped(cluster: Cluster) -> None:
    unheard = wire.CommitToken(id="never")
    placed = wire.CommitToken(
        id="never", node=cluster[0].name, incarnation="gone", number=7, timestamp=time.time_ns()
    )
    tokens = tuple(token.SerializeToString() for token in (unheard, placed))
    for token in tokens:
        tag = cluster[1].raw.start(None, token)
        assert (bool(tag.id), tag.status, tag.error) == (True, RUNNING, anna.NO_ERROR)
    with cluster[2].client.step(after=aft.Token(commits=tokens), id=aft.new_id(), name="first") as first:
        first.put("k", b"v")
    with cluster[0].client.step(first.token, name="last") as last:
        last.commit()
    assert cluster[0].client.get("k") == b"v"


@ours
@pytest.mark.timed
def test_while_the_store_is_away(cluster_of: Callable[..., Cluster], server: Server) -> None:
    cluster = cluster_of(2, *QUIET)
    # A running node could find the commit in the log before the store goes silent.
    cluster[1].daemon.pause()
    token = committed(cluster, 0, k=b"v")
    server.misbehave(silent=True)
    cluster[1].daemon.resume()
    began = time.monotonic()
    raw = cluster[1].raw
    tag = raw.start(None, token)
    assert time.monotonic() - began < DEADLINE_S + SLACK_S
    assert not tag.id
    assert cluster[0].raw.start(None, token).id, "the node that made the commit knows the token"
    server.misbehave()
    assert raw.get("k", raw.start(None, token).id) == {"k": b"v"}


@pytest.mark.parametrize("text", ["x", "", "AAAA", "~", "x~y", "%%%", "ü"])
def test_what_is_no_token_is_refused(cluster_of: Callable[..., Cluster], text: str) -> None:
    raw = cluster_of(1).nodes[0].raw
    answer = wire.TransactionTag.FromString(
        raw.call("start", f"{raw.address('start')}~~{text}".encode())
    )
    assert (answer.id, answer.error) == ("", anna.INVALID)
    assert answer.detail
