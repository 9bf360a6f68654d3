"""A call of Cloudburst carries its transaction: what that saves, and what it must not change."""

from __future__ import annotations

import contextlib
import queue
import socket
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import aft
import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Cloudburst,
    Dag,
    Installation,
    Reference,
    Steps,
    dump,
    gate,
    load,
    running,
    runs,
)
from cloudburst_stores import only_anna
from cluster import Node, on_this_machine
from daemon import until

LINK_PORT = 5012


@pytest.fixture(scope="module")
def cloudburst() -> Iterator[Cloudburst]:
    with running(Installation(), "--deadline", str(PATIENCE_S)) as started:
        yield started


def requests(cloudburst: Cloudburst, kind: str) -> float:
    name = rf'aft_request_seconds_count\{{kind="{kind}"\}}'
    return sum(node.daemon.counter(name) for node in cloudburst.nodes)


def over_two_nodes(cloudburst: Cloudburst) -> tuple[Dag, Node, Node]:
    """A DAG of two functions, the node of its source, and that of its sink."""
    dag = cloudburst.dag("ab")
    result, nodes = cloudburst.run_directly(dag.call({})), {node.name: node for node in cloudburst.nodes}
    assert result["ip"] != result["inputs"][0]["ip"]
    return dag, nodes[result["inputs"][0]["ip"]], nodes[result["ip"]]


class SlowLink:
    """The way from the executors to the scheduler, on which each message is late by `delay_s`."""

    def __init__(self, scheduler: str, cleanup: contextlib.ExitStack) -> None:
        self.ip, self.delay_s = on_this_machine(1)[0][0], 0.0
        self._scheduler, self._cleanup = scheduler, cleanup
        self._listener = cleanup.enter_context(socket.create_server((self.ip, LINK_PORT)))
        cleanup.callback(self._listener.shutdown, socket.SHUT_RDWR)
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while near := self._cleanup.enter_context(self._listener.accept()[0]):
                far = self._cleanup.enter_context(socket.socket())
                if far.connect_ex((self._scheduler, LINK_PORT)):
                    near.close()
                    continue
                for ends in [(near, far, True), (far, near, False)]:
                    self._carry(*ends)

    def _carry(self, source: socket.socket, target: socket.socket, is_late: bool) -> None:
        on_the_way = queue.SimpleQueue()
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        def take() -> None:
            with contextlib.suppress(OSError):
                while data := source.recv(1 << 16):
                    on_the_way.put((time.monotonic() + self.delay_s * is_late, data))
            on_the_way.put(None)

        def deliver() -> None:
            with contextlib.suppress(OSError):
                for due, data in iter(on_the_way.get, None):
                    time.sleep(max(0, due - time.monotonic()))
                    target.sendall(data)

        for work in (take, deliver):
            threading.Thread(target=work, daemon=True).start()


def test_four_gets_and_two_puts_wait_for_three_trips(prefix: str) -> None:
    """A trip to Anna or the scheduler takes `trip_s`, and none between the sidecars can succeed.

    A busy machine only adds time, so the quickest call bounds the number of trips.
    """
    trip_s, keys = 0.2, [f"{prefix}{number}" for number in range(4)]
    with contextlib.ExitStack() as cleanup:
        cloudburst = Cloudburst(Installation(), cleanup)
        link = SlowLink(cloudburst.ip, cleanup)
        cloudburst.start(scheduler_at=link.ip)
        dag, source, sink = over_two_nodes(cloudburst)
        first, second = source.daemon.process.pid, sink.daemon.process.pid
        cloudburst.run_directly(dag.call({"b": [["put", key, 0] for key in keys]}))
        counts = []

        def call(*between: list[object]) -> None:
            steps: dict[str, Steps] = {
                "a": [["get", keys[0]], ["count", keys[1]]],
                "b": [*between, ["get", keys[2]], ["count", keys[3]]],
            }
            counts.append(cloudburst.run_directly(dag.call(steps)))

        def resume() -> None:
            source.daemon.resume()
            sink.daemon.resume()

        def has_caught_up() -> bool:
            with contextlib.suppress(aft.StoreUnavailable):
                return load(source.client.get(keys[1])) == len(counts)
            return False

        def takes_three_trips() -> bool:
            # The source must read the commit of this call, which is only moments old.
            call()
            time.sleep(1.2 * trip_s)
            continued = requests(cloudburst, "continue")
            # A call that a busy machine makes retry needs both sidecars, and is no sample.
            too_late = threading.Timer(5 * trip_s, resume)
            sink.daemon.pause()
            began = time.monotonic()
            too_late.start()
            call(["stop", first], ["go on", second])
            took = time.monotonic() - began
            too_late.cancel()
            resume()
            until(has_caught_up, PATIENCE_S)
            return took < 4 * trip_s and requests(cloudburst, "continue") == continued

        # A young log looks up new names.
        for _ in range(200):
            call()
        assert requests(cloudburst, "continue") == 0, cloudburst.logs()
        link.delay_s = trip_s
        cloudburst.server.misbehave(delay_ms=[round(trip_s * 1000)] * 2)
        until(takes_three_trips, PATIENCE_S)
        cloudburst.server.misbehave()
        assert [cloudburst.result(key) for key in keys] == [0, len(counts)] * 2


def test_a_commit_that_the_scheduler_never_hears_of_is_not_repeated(prefix: str, tmp_path: Path) -> None:
    with contextlib.ExitStack() as cleanup:
        cloudburst = Cloudburst(Installation(), cleanup)
        link = SlowLink(cloudburst.ip, cleanup)
        cloudburst.start(scheduler_at=link.ip, executors=1)
        # An output key does not show whether this call has written it.
        future = cloudburst.single([["count", prefix], *gate(tmp_path)], response_key=prefix + "output")
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        link.delay_s = 3600
        (tmp_path / "open").touch()
        with cloudburst.without_executor(cloudburst.result(future)["process"]):
            link.delay_s = 0
        until(lambda: "under another id" in cloudburst.logs(), PATIENCE_S)
        until(lambda: "has taken effect" in cloudburst.logs(), PATIENCE_S)
        assert (cloudburst.result(prefix), runs(tmp_path / "arrived")) == (1, 1)


def test_a_call_outlives_the_sidecar_of_its_first_function(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path
) -> None:
    (dag, source, _), left, right = over_two_nodes(cloudburst), prefix + "l", prefix + "r"
    cloudburst.run_directly(dag.call({"a": [["put", left, 1], ["put", right, 1]]}))
    steps: dict[str, Steps] = {
        "a": [["get", left], ["count", prefix]],
        "b": [*gate(tmp_path), ["get", right], ["get", prefix]],
    }
    try:
        future = cloudburst.submit(dag.call(steps))
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        source.daemon.kill()
        (tmp_path / "open").touch()
        result = cloudburst.result(future)
    finally:
        source.restart()
    assert (result["inputs"][0]["read"], result["read"]) == ({left: 1}, {right: 1, prefix: 1})
    assert (cloudburst.result(prefix), runs(tmp_path / "arrived")) == (1, 1)
    until(lambda: cloudburst.result(cloudburst.single([]))["ip"] == source.name, PATIENCE_S)


@pytest.mark.parametrize("is_slow", [False, True], ids=["overwritten", "slow"])
def test_a_commit_between_two_functions_fractures_no_read(
    cloudburst: Cloudburst, prefix: str, tmp_path: Path, is_slow: bool
) -> None:
    (dag, _, sink), left, right = over_two_nodes(cloudburst), prefix + "l", prefix + "r"
    cloudburst.run_directly(dag.call({"a": [["put", left, 1], ["put", right, 1]]}))
    steps: dict[str, Steps] = {
        "a": [["get", left], ["count", prefix]],
        "b": [*gate(tmp_path), ["get", right]],
    }

    def graces() -> float:
        with sink.client.transaction() as txn:
            for key in (left, right):
                txn.put(key, dump(2).SerializeToString())
        return sink.daemon.counter("aft_grace_periods_total")

    try:
        future = cloudburst.submit(dag.call(steps))
        until(lambda: runs(tmp_path / "arrived"), PATIENCE_S)
        enough = graces() + 3 * is_slow
        # The version is collected, unless the executor begins an attempt for its slow function in time.
        until(lambda: graces() >= enough or sink.daemon.counter("aft_transactions_running"), PATIENCE_S)
    finally:
        (tmp_path / "open").touch()
    result = cloudburst.result(future)
    assert result["inputs"][0]["read"][left] == result["read"][right]
    assert cloudburst.result(prefix) == 1


@pytest.mark.parametrize(
    ("keys", "size"), [(1, 100_000), (100, 1), (400, 0)], ids=["bytes", "keys", "reads"]
)
def test_a_call_that_outgrows_its_token_needs_no_other_node(
    cloudburst: Cloudburst, prefix: str, keys: int, size: int
) -> None:
    dag, names = over_two_nodes(cloudburst)[0], [f"{prefix}{n:060}" for n in range(keys)]
    before, value = requests(cloudburst, "continue"), "x" * size or None
    steps: dict[str, Steps] = {
        "a": [["count", prefix], *(["put", key, value] if size else ["get", key] for key in names)],
        "b": [["get", key] for key in (prefix, *names)],
    }
    assert cloudburst.run(dag.call(steps))["read"] == {prefix: 1, **dict.fromkeys(names, value)}
    assert requests(cloudburst, "continue") == before
    assert cloudburst.result(prefix) == 1


def test_copies_spare_gets_and_hide_no_commit_of_their_node(cloudburst: Cloudburst, prefix: str) -> None:
    dag, _, sink = over_two_nodes(cloudburst)

    def is_read_from_copies(value: int) -> bool:
        before = requests(cloudburst, "get")
        for _ in range(10):
            assert cloudburst.run_directly(dag.call({"b": [["get", prefix]]}))["read"] == {prefix: value}
        return requests(cloudburst, "get") - before < 10

    for value in range(5):
        # No scheduler hears of this commit.
        sink.client.put(prefix, dump(value).SerializeToString())
        until(lambda value=value: is_read_from_copies(value), PATIENCE_S)


@only_anna
def test_no_copies_are_made_for_a_call_with_a_foreign_value(cloudburst: Cloudburst, prefix: str) -> None:
    dag, foreign = cloudburst.dag("a"), prefix + "foreign"
    cloudburst.store.put_object(foreign, dump("model").SerializeToString())
    cloudburst.run_directly(dag.call({"a": [["put", prefix, 1]]}))
    before = requests(cloudburst, "get")
    for _ in range(5):
        steps: Steps = [["get", foreign], ["compute", 0.02], ["get", prefix]]
        assert cloudburst.run_directly(dag.call({"a": steps}))["read"] == {foreign: "model", prefix: 1}
    assert requests(cloudburst, "get") - before == 10


@only_anna
def test_the_future_of_a_call_without_writes_is_no_commit(cloudburst: Cloudburst) -> None:
    dag = cloudburst.dag("ab")
    for future in (cloudburst.submit(dag.call({})), cloudburst.single([])):
        result = cloudburst.result(future)
        assert cloudburst.stored(future).timestamp == 1
        assert cloudburst.result(cloudburst.single([], Reference(future)))["inputs"] == [result]
        for node in cloudburst.nodes:
            assert node.client.get(future) == cloudburst.stored(future).value
