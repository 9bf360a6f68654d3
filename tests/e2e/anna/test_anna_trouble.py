"""Anna fails. Requests are answered in time, no answer becomes false, and work continues later."""

from __future__ import annotations

import contextlib
import signal
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from aft._wire import aft_pb2 as aft
from aft._wire import anna_pb2 as anna

from anna import IP, Reader, Server, cpu_seconds, ours, storage
from daemon import Daemon, until
from door import Door, get, put
from loopback import UNRESOLVABLE
from wire import ABORTED, COMMITTED, RUNNING, Failed, NoAnswer, Raw, tag
from workload import Workload

pytestmark = ours

# Extra time, in seconds, that promised deadlines get on a busy machine.
SLACK_S = 1.0


def judge(work: Workload, serve: Callable[..., Daemon], daemon: Daemon) -> None:
    """The history is read-atomic. Nothing is lost when the next incarnation reads from the store."""
    work.check()
    with Raw(daemon.ipc) as raw:
        before = work.newest(raw)
    assert all(before.values())
    daemon.kill()
    with Raw(serve().ipc) as raw:
        assert work.newest(raw) == before


FAULTS: dict[str, dict[str, object]] = {
    "lost": {"drop_requests": 0.1, "drop_replies": 0.1, "seed": 1},
    "late, doubled, out of order": {
        "delay_ms": [0, 40],
        "twice": 0.5,
        "reorder": 0.5,
        "seed": 2,
    },
    "misdirected": {"wrong_thread": 0.3, "twice": 0.1, "seed": 3},
}


@pytest.mark.parametrize("fault", FAULTS)
def test_transactions_through_faults(
    server: Server, serve: Callable[..., Daemon], prefix: str, fault: str
) -> None:
    # The cache holds almost nothing, so that reads meet the faults, too.
    daemon = serve("--cache-bytes-max", "20")
    work = Workload([daemon.ipc], prefix)
    with work.running():
        work.progress(20)
        server.misbehave(**FAULTS[fault])
        work.progress(30)
        if fault == "misdirected":
            for _ in range(3):
                server.post("/move", rotate=1)
                work.progress(20)
        server.misbehave()
        work.progress(20)
    judge(work, serve, daemon)


def test_a_sidecar_is_not_ready_while_the_routing_knows_no_storage_node(
    server: Server, serve: Callable[..., Daemon], prefix: str
) -> None:
    """A routing node of Anna is like this after its restart."""
    daemon = serve()
    server.misbehave(no_servers=True)
    with Raw(daemon.ipc) as raw, pytest.raises(Failed, match="named no storage server"):
        raw.get([prefix])
    until(lambda: "knows no storage node" in daemon.readiness()["checks"]["store"], 60)
    server.misbehave()
    until(lambda: daemon.readiness()["ready"], 60)


def test_transactions_through_outages(server: Server, serve: Callable[..., Daemon], prefix: str) -> None:
    daemon = serve("--cache-bytes-max", "20")
    work = Workload([daemon.ipc], prefix)
    with work.running():
        work.progress(20)
        before = server.count("address_requests")
        server.misbehave(no_servers=True)
        until(lambda: server.count("address_requests") > before + 20)
        server.misbehave()
        work.progress(20)
        server.misbehave(silent=True)
        until(lambda: server.count("requests_dropped") > 20)
        server.misbehave()
        work.progress(20)
        for _ in range(2):
            server.kill()
            server.start()
            work.progress(20)
        assert server.process
        server.process.send_signal(signal.SIGSTOP)
        # The server executes the waiting requests late. All sessions may wait for one write of the log,
        # so that they get no answer before their commits are announced.
        work.details.clear()
        # All sessions may also be between two transactions. A start under an id needs the store.
        refused = work.refused_starts
        until(lambda: work.details or work.failures or work.refused_starts > refused, 20)
        server.process.send_signal(signal.SIGCONT)
        work.progress(20)
    judge(work, serve, daemon)


class Asked(threading.Thread):
    """Sends one request in a thread, and records the answer and its time."""

    def __init__(self, ipc: Path, ask: Callable[[Raw], object]) -> None:
        super().__init__()
        self.ipc, self.ask = ipc, ask
        self.answer: object = None
        self.seconds = 0.0
        self.start()

    def run(self) -> None:
        with Raw(self.ipc) as raw:
            begun = time.monotonic()
            self.answer = self.ask(raw)
            self.seconds = time.monotonic() - begun


def write_out_of_memory(daemon: Daemon, raw: Raw, values: dict[str, bytes]) -> None:
    """Commit more than 16 KiB. That closes a part of the log, which then leaves the memory."""
    raw.write(values)
    until(lambda: not daemon.status()["node"]["store_operations"])


def tag_of(answer: object) -> aft.TransactionTag:
    assert isinstance(answer, aft.TransactionTag)
    return answer


def error_of(answer: object) -> tuple[int, str]:
    """The error code and the text of an answer."""
    if isinstance(answer, anna.KeyResponse):
        assert answer.tuples
        errors = {item.error for item in answer.tuples}
        assert len(errors) == 1
        assert all(item.error or not item.payload for item in answer.tuples)
        return errors.pop(), answer.detail
    return tag_of(answer).error, tag_of(answer).detail


@pytest.mark.parametrize("trouble", ["gone", "silent"])
@pytest.mark.timed
def test_everybody_is_answered_in_time_while_the_store_is_away(
    server: Server, start: Callable[..., Daemon], offset: str, prefix: str, trouble: str
) -> None:
    daemon = start(*storage(server, "--port-offset", offset, "--cache-bytes-max", "5000"))
    cached, cold = prefix + "cached", prefix + "cold"
    with Raw(daemon.ipc) as raw:
        write_out_of_memory(daemon, raw, {cold: b"v" * 20_000})
        raw.write({cached: b"c"})
        doomed, reading = raw.start().id, raw.start().id
        tids = [raw.start().id, raw.start(prefix + "id").id]
        for tid in (doomed, *tids):
            raw.put({prefix + tid: b"v"}, tid)
        if trouble == "gone":
            server.kill()
        else:
            server.misbehave(silent=True)
        used, begun = cpu_seconds(daemon.process.pid), time.monotonic()
        quick = {
            "a get of an unknown key": lambda r: r.get_response([prefix + "unknown"], reading),
            "a get of what is not cached": lambda r: r.get_response([cold]),
            "a get of both kinds": lambda r: r.get_response([cached, cold]),
            "a start under an id": lambda r: r.start(prefix + "other"),
            "a set": lambda r: put_set(r, prefix + "set"),
        }
        slow = {
            "a commit": lambda r: r.commit(tids[0]),
            "a commit under an id": lambda r: r.commit(tids[1]),
            "a commit of an unused id": lambda r: r.commit(prefix + "unused"),
            "an abort of an unused id": lambda r: r.abort(prefix + "unused-too"),
            "a put without a transaction": lambda r: r.put_response({prefix + "alone": b"v"}),
        }
        requests = quick | slow if trouble == "gone" else quick
        asked = {what: Asked(daemon.ipc, ask) for what, ask in requests.items()}
        # Requests that need no store are served.
        assert raw.get(cached) == {cached: b"c"}
        fresh = raw.start()
        assert fresh.id
        raw.put({prefix + "fresh": b"v"}, fresh.id)
        assert raw.get(prefix + "fresh", fresh.id) == {prefix + "fresh": b"v"}
        assert raw.abort(doomed).status == ABORTED
        assert time.monotonic() - begun < 2
        for one in asked.values():
            one.join()
        for what, one in asked.items():
            error, detail = error_of(one.answer)
            assert one.seconds < (4 if what in quick else 10) + SLACK_S, what
            assert error not in (anna.NO_ERROR, anna.KEY_DNE), what
            assert detail, what
        told: list[int] = [RUNNING, RUNNING]
        if trouble == "gone":
            told = [tag_of(asked[what].answer).status for what in list(slow)[:4]]
            assert told[2:] == [RUNNING, RUNNING]
            # A commit whose request was not even sent may end as aborted.
            assert set(told[:2]) <= {RUNNING, ABORTED}
        share = (cpu_seconds(daemon.process.pid) - used) / (time.monotonic() - begun)
        assert share < 0.2, "the sidecar uses too much processor time"
        if trouble == "gone":
            server.start()
        else:
            server.misbehave()
        for tid, before in zip(tids, told, strict=False):
            after = until(lambda tid=tid: raw.commit(tid).status)  # type: ignore[misc]
            assert after == (before or COMMITTED)
            assert raw.get(prefix + tid) == {prefix + tid: b"v" if after == COMMITTED else None}
        assert until(lambda: raw.commit(prefix + "unused").status) == ABORTED
        until(lambda: raw.start(prefix + "other").id)
        assert raw.get(cold) == {cold: b"v" * 20_000}
        assert raw.get(prefix + "unknown", reading) == {prefix + "unknown": None}
        assert raw.commit(fresh.id).status == COMMITTED


def put_set(raw: Raw, key: str) -> anna.KeyResponse:
    request = raw.request("put", None)
    payload = anna.SetValue(values=[b"x"]).SerializeToString()
    request.tuples.add(key=key, lattice_type=anna.SET, payload=payload)
    return anna.KeyResponse.FromString(raw.call("put", request.SerializeToString()))


def test_what_was_not_answered_while_the_store_was_away_takes_effect_once(
    server: Server, sidecar: Daemon, prefix: str
) -> None:
    """The clients stop waiting and retry the same ids. Many of them do so more than once."""
    bases = [f"{prefix}{number}" for number in range(40)]
    with Raw(sidecar.ipc) as raw:
        first = {base: raw.start(base).id for base in bases}
        for base, tid in first.items():
            raw.put({base: b"first"}, tid)
        server.misbehave(silent=True)
        for tid in first.values():
            raw.push["commit"].send(raw.commit_request(tid))
        again = Asked(sidecar.ipc, lambda r: [r.start(base) for base in bases[:1]])
        server.misbehave(drop_replies=0.3, seed=4)
        told = {answer.id: answer for answer in (tag(raw.receive("commit")) for _ in bases)}
        again.join()
        server.misbehave()
        committed = 0
        for base, tid in first.items():
            until(lambda tid=tid: told[tid].status or told.update({tid: raw.commit(tid)}))  # type: ignore[misc]
            if told[tid].status == ABORTED:
                # The sidecar did not know yet which storage thread is responsible for the commit.
                assert told[tid].detail
                assert raw.get(base) == {base: None}
                continue
            committed += 1
            assert raw.start(base).status == COMMITTED
            assert raw.get(base) == {base: b"first"}
        assert committed > len(bases) / 2


def test_what_cannot_be_published_now_is_published_later(
    server: Server, sidecar: Daemon, store: Reader, prefix: str
) -> None:
    keys: list[str] = []
    with Raw(sidecar.ipc) as raw:

        def commits_without_routing() -> bool:
            """The sidecar knows the storage thread for the commit, but not the one for the key's plain
            value.
            """
            server.misbehave()
            keys.append(f"{prefix}{len(keys)}")
            tid = raw.start(keys[-1]).id
            raw.put({keys[-1]: b"v"}, tid)
            server.misbehave(no_servers=True)
            return raw.commit(tid).status == COMMITTED

        until(commits_without_routing, 30)
        begun = time.monotonic()
        # The sidecar repeats the publication again and again, or has given up for now.
        until(lambda: not sidecar.status()["node"]["store_operations"] or time.monotonic() > begun + 4)
        server.misbehave()
        store.until_published({keys[-1]: b"v"}, 5)


@pytest.fixture
def forgetful(place: Path) -> Iterator[Server]:
    """A store in memory."""
    server = Server()
    yield server
    server.kill()


def test_a_sidecar_serves_nothing_after_a_loss_until_it_is_accepted(
    forgetful: Server, start: Callable[..., Daemon], door_of: Callable[[Daemon], Door], offset: str
) -> None:
    options = storage(forgetful, "--port-offset", offset, "--anna-lands-within", "1")
    daemon = start(*options)
    door = door_of(daemon)
    door.do(put("k", b"cached"))

    def has_found_loss() -> bool:
        # A renewal of the lease that is in progress can hide a single loss.
        forgetful.post("/forget")
        return "anna.data_lost" in daemon.logged()

    until(has_found_loss, 60)
    until(lambda: "--anna-accept-data-loss" in door.ask(get("k")).error.detail, 60)
    assert not daemon.readiness()["ready"]
    daemon.kill()
    door = door_of(start(*options, "--anna-accept-data-loss"))
    door.do(put("k", b"again"))
    assert door.value("k") == b"again"


def test_a_store_that_comes_back_empty(
    forgetful: Server, start: Callable[..., Daemon], offset: str, prefix: str
) -> None:
    options = storage(forgetful, "--port-offset", offset, "--cache-bytes-max", "100")
    daemon = start(*options, "--anna-accept-data-loss")
    lost, beside, after = prefix + "lost", prefix + "beside", prefix + "after"
    with Raw(daemon.ipc) as raw:
        write_out_of_memory(daemon, raw, {lost: b"v" * 10_000, beside: b"w" * 10_000})
        tid = raw.start().id
        raw.put({after: b"1"}, tid)
        forgetful.kill()
        forgetful.start()
        # The key must not read as missing.
        answer = raw.get_response([lost])
        assert [item.error for item in answer.tuples] == [anna.RETRY]
        assert "no longer stored" in answer.detail
        reading = raw.start().id
        assert raw.get_response([beside], reading).tuples[0].error == anna.RETRY
        assert raw.commit(reading).status == ABORTED
        assert raw.commit(tid).status == COMMITTED
        assert raw.get(after) == {after: b"1"}
        raw.write({lost: b"again"})
        assert raw.get(lost) == {lost: b"again"}


@pytest.mark.parametrize("commits", [1, 2000])
def test_what_is_committed_after_the_store_forgot_all_is_found_after_a_restart(
    forgetful: Server, start: Callable[..., Daemon], offset: str, prefix: str, commits: int
) -> None:
    accepted = ("--anna-lands-within", "1", "--anna-accept-data-loss")
    options = storage(forgetful, "--port-offset", offset, *accepted)
    daemon = start(*options)
    with Raw(daemon.ipc) as raw:
        answers = []
        for number in range(commits):
            tid = raw.start().id
            raw.put({f"{prefix}{number}": b"v"}, tid)
            raw.push["commit"].send(raw.commit_request(tid))
            # The sidecar drops the answers of a client that takes none for seconds.
            while raw.has_answer("commit", 0):
                answers.append(raw.receive("commit"))
        answers += [raw.receive("commit", 60) for _ in range(commits - len(answers))]
        # On a busy machine, some commits may not be decided in time. The client asks for them again.
        for ended in map(tag, answers):
            if ended.status != COMMITTED:
                raw.end(ended.id)
        forgetful.post("/forget")
        raw.write({prefix + "after": b"kept"}, prefix + "id")
        # The sidecar checks once a second whether the store still knows its log.
        with Reader(forgetful.routing) as store:
            until(lambda: store.elements("aft~nodes"))
            until(lambda: store.lww(f"aft~g~{IP}:{offset}"))
    daemon.kill()
    with Raw(start(*options).ipc) as raw:
        assert raw.get(prefix + "after") == {prefix + "after": b"kept"}
        until(lambda: raw.start(prefix + "id").status == COMMITTED)


def test_idle_it_asks_little(server: Server, sidecar: Daemon, prefix: str) -> None:
    with Raw(sidecar.ipc) as raw:
        raw.write({prefix + "k": b"v"})
    pid = sidecar.process.pid
    used, asked, begun = cpu_seconds(pid), server.requests(), time.monotonic()
    until(lambda: time.monotonic() > begun + 1.5)
    assert cpu_seconds(pid) - used < 0.15
    # Eight witnesses are read after each scan of the log.
    assert server.requests() - asked < 60 + 2 * 8


def test_waiting_for_the_store_costs_nothing(server: Server, sidecar: Daemon, prefix: str) -> None:
    server.kill()
    used, begun = cpu_seconds(sidecar.process.pid), time.monotonic()
    # A refusal that a busy machine delays beyond the deadline is not sent.
    with Raw(sidecar.ipc) as raw, contextlib.suppress(NoAnswer):
        assert raw.get_response([prefix + "unknown"]).tuples[0].error
    assert cpu_seconds(sidecar.process.pid) - used < 0.5 * (time.monotonic() - begun)


def test_routing_may_be_called_by_name(
    server: Server, start: Callable[..., Daemon], prefix: str
) -> None:
    port = server.routing.rpartition(":")[2]
    # Names are resolved in the background, so an unknown name delays nothing.
    routing = f"{UNRESOLVABLE}:{port},localhost:{port}"
    options = ("--storage", "anna", "--anna-isolation=false", "--anna-routing", routing, "--ip", IP)
    with Raw(start(*options).ipc) as raw:
        raw.write({f"{prefix}k": b"v"})
        assert raw.get(f"{prefix}k") == {f"{prefix}k": b"v"}
