"""The requests of one client do not delay others, and an answer that would come too late is not sent."""

from __future__ import annotations

import contextlib
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from aft._wire import anna_pb2 as anna

from daemon import Daemon, until
from wire import COMMITTED, RUNNING, Calling, Raw, response, tag

MIB = 1 << 20
#: Time that a client waits for the answer to a get or a put, in seconds.
PATIENCE = 5.0
#: Largest amount of work between two checks of the sockets, in the sidecar's units. It covers the shares
#: of all sources, and one request with as many keys as a request may have.
ROUND_UNITS = 16 * 2_048 + 2 * 65_536


@contextlib.contextmanager
def stopped(daemon: Daemon) -> Iterator[None]:
    daemon.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        daemon.process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize("client", [Raw, Calling])
def test_nothing_is_sent_for_a_get_or_put_that_waited_for_too_long(
    daemon: Daemon, client: type[Raw]
) -> None:
    with client(daemon.ipc) as raw:
        tid = raw.write({"k": b"v"}) and raw.start().id
        late = raw.request("get", tid)
        late.tuples.add(key="k")
        with stopped(daemon):
            raw.send("get", late.SerializeToString())
            assert not raw.has_answer("get", PATIENCE)
        until(lambda: daemon.counter("aft_requests_late_total") == 1)
        # A request right after the pause may count as late, too.
        while not raw.has_answer("get", 1):
            again = raw.request("get", tid)
            again.tuples.add(key="k")
            raw.send("get", again.SerializeToString())
        answer = response(raw.receive("get"))
        assert answer.response_id != late.request_id
        assert answer.tuples[0].error == anna.NO_ERROR


@pytest.mark.parametrize("client", [Raw, Calling])
def test_a_start_and_a_commit_are_answered_however_late(daemon: Daemon, client: type[Raw]) -> None:
    with client(daemon.ipc) as raw:
        tid = raw.start().id
        raw.put({"k": b"v"}, tid)
        with stopped(daemon):
            raw.send("commit", raw.commit_request(tid))
            assert not raw.has_answer("commit", PATIENCE)
        assert tag(raw.receive("commit")).status == COMMITTED
        with stopped(daemon):
            raw.send("start", raw.start_request(None))
            assert not raw.has_answer("start", PATIENCE)
        assert tag(raw.receive("start")).id


def test_lists_that_are_too_long_are_refused_by_name(raw: Raw, daemon: Daemon) -> None:
    tid = raw.start().id
    named = raw.commit(tid, *[f"10.{n >> 16}.{n >> 8 & 255}.{n & 255}" for n in range(200_000)])
    assert (named.status, named.error) == (RUNNING, anna.INVALID)
    assert "1024 nodes" in named.detail
    token = raw.commit(raw.start().id).token
    after = raw.start(None, *[token or b"t"] * 5_000)
    assert after.error == anna.INVALID
    assert "5000 tokens" in after.detail or "1024" in after.detail
    many = raw.get_response([""] * 300_000)
    assert many.error == anna.INVALID
    assert "300000 keys" in many.detail
    assert len(many.tuples) == 0
    for kind in ("get", "put"):
        # The request's name, set again and again.
        tiny = raw.request(kind, None).SerializeToString() + b"\x22\0" * 2_000_000
        # A busy machine may count the fields until the request's deadline has passed.
        until(lambda kind=kind, tiny=tiny: raw.send(kind, tiny) or raw.has_answer(kind, 12), 120)
        refused = response(raw.receive(kind))
        assert refused.error == anna.INVALID
        assert "1048576 fields" in refused.detail
    assert raw.commit(tid).status == COMMITTED
    assert daemon.counter("aft_round_units_most") <= ROUND_UNITS


def test_one_client_does_not_take_all_transactions(start: Callable[..., Daemon]) -> None:
    daemon = start("--storage", "memory", "--txn-max", "2000")
    with Calling(daemon.ipc) as greedy, Calling(daemon.ipc) as other:
        begun = [greedy.start() for _ in range(1_001)]
        refused = begun[-1]
        assert all(one.id for one in begun[:-1])
        assert (refused.id, refused.status) == ("", RUNNING)
        assert "1000 transactions" in refused.detail
        assert other.start().id, "another client can start a transaction"
        assert greedy.abort(begun[0].id)
        assert greedy.start().id, "there is room again after one has ended"


def test_large_values_hold_nobody_up(start: Callable[..., Daemon]) -> None:
    """Sixty clients read 8 MB each. The thread that serves requests does not copy the values."""
    daemon = start("--storage", "memory")
    value = bytes(8 * MIB)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(kind(daemon.ipc)) for kind in (Raw, Calling) for _ in range(30)]
        clients[0].write({"large": value})
        together = threading.Barrier(len(clients), timeout=60)

        def reply_of(client: Raw) -> bytes:
            request = client.request("get", None)
            request.tuples.add(key="large")
            together.wait()
            client.send("get", request.SerializeToString())
            return client.receive("get", 60)

        # The sidecar drops a client that leaves its reply unread for long, so the threads only read.
        with ThreadPoolExecutor(len(clients)) as threads:
            replies = list(threads.map(reply_of, clients))
    for reply in replies:
        assert anna.LWWValue.FromString(response(reply).tuples[0].payload).value == value
    assert daemon.counter("aft_round_units_most") <= ROUND_UNITS
