"""The client over real sockets: late answers, time-outs, absent sidecars, threads, forks."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

import aft
from aft._transport.directory import IpcDir
from aft._transport.local import CHANNELS_MAX, IDLE_CHANNELS_MAX
from tests.responder import Kind, Responder, forked, until

#: A deadline that is worth waiting for, and that a healthy call meets on a busy machine.
SOON = 1.0


def nothing(address: str, reply: bytes) -> list[tuple[str, bytes]]:
    return []


def test_a_transaction(client: aft.Client, responder: Responder) -> None:
    with client.transaction() as txn:
        txn.put_many({"a": b"1", "large": b"x" * 3_000_000})
        assert txn.get_many(["a", "nope"]) == {"a": b"1", "nope": None}
    assert client.get("large") == b"x" * 3_000_000
    assert responder.versions.newest()["a"] == b"1"


def test_whoever_calls_leaves_no_files(ipc_dir: Path, responder: Responder) -> None:
    before = set(ipc_dir.iterdir())
    with aft.Client(ipc_dir) as client, client.transaction() as txn:
        txn.put("a", b"1")
        assert set(ipc_dir.iterdir()) == before


@pytest.mark.parametrize("kind", Kind)
def test_a_late_answer_reaches_nobody(ipc_dir: Path, responder: Responder, kind: Kind) -> None:
    client = aft.Client(ipc_dir, deadline=SOON, commit_deadline=SOON)
    patient = aft.Client(ipc_dir)
    responder.versions.commit({"a": b"right", "b": b"wrong"})
    with patient.step(id="order", name="first") as first:
        pass
    with patient.transaction() as ours:
        name = ours.attempt
        responder.next(kind, responder.hold, times=20)
        with pytest.raises((aft.SidecarUnavailable, aft.OutcomeUnknown)):
            use(client, kind, first.token)
        # On a busy machine the sidecar may get the request only now.
        until(lambda: responder.held)
        responder._faults[kind].clear()
        responder.release()
        # The late answer arrives first, and the client ignores it.
        assert client.get("a") == b"right"
        with client.transaction() as txn:
            assert txn.attempt != name
            txn.put("c", b"c")
        assert client.get("c") == b"c"
    client.close()
    patient.close()


def test_the_late_answer_to_a_start_is_not_the_next_ones(ipc_dir: Path, responder: Responder) -> None:
    with aft.Client(ipc_dir, deadline=SOON) as client:
        responder.next(Kind.START, responder.hold)
        with pytest.raises(aft.SidecarUnavailable):
            client.transaction().__enter__().attempt  # noqa: B018
        (late,) = responder.node.running
        responder.release()
        with client.transaction() as txn:
            assert txn.attempt != late


def test_the_late_answer_to_a_continue_is_not_the_next_ones(ipc_dir: Path, responder: Responder) -> None:
    with aft.Client(ipc_dir, deadline=SOON) as client:
        with client.step(id="order", name="first") as txn:
            txn.put("a", b"1")
        responder.next(Kind.CONTINUE, responder.hold)
        with pytest.raises(aft.SidecarUnavailable):
            client.step(txn.token, name="second").__enter__()
        responder.release()
        with pytest.raises(aft.InvalidToken):
            client.step(replace(txn.token, attempt="unknown"), name="second").__enter__()


def use(client: aft.Client, kind: Kind, token: aft.Token) -> None:
    if kind is Kind.START:
        client.transaction().__enter__().attempt  # noqa: B018
    elif kind is Kind.GET:
        client.get("b")
    elif kind is Kind.PUT:
        client.put("d", b"d")
    elif kind is Kind.CONTINUE:
        client.step(token, name="second").__enter__()
    elif kind is Kind.COMMIT:
        client.resolve(aft.OutcomeUnknown("", "other"))
    else:
        client.step(token, name="second").__enter__().abort()


def test_nobody_answers(ipc_dir: Path, responder: Responder) -> None:
    with aft.Client(ipc_dir, deadline=SOON) as client:
        responder.next(Kind.GET, nothing)
        with pytest.raises(aft.SidecarUnavailable, match="did not answer within") as caught:
            client.get("a")
        assert caught.value.sent
        assert "AFT_IPC_DIR" in caught.value.hint
        assert client.get("a") is None


def test_frequent_signals_do_not_extend_a_deadline(ipc_dir: Path, responder: Responder) -> None:
    is_over, waiting = threading.Event(), threading.get_ident()

    def disturb() -> None:
        while not is_over.wait(0.002):
            signal.pthread_kill(waiting, signal.SIGUSR1)

    earlier = signal.signal(signal.SIGUSR1, lambda *_: None)
    with aft.Client(ipc_dir, deadline=SOON) as client, ThreadPoolExecutor(1) as pool:
        client.get("a")
        responder.next(Kind.GET, nothing)
        pool.submit(disturb)
        try:
            with pytest.raises(aft.SidecarUnavailable, match="did not answer within"):
                client.get("a")
        finally:
            is_over.set()
    signal.signal(signal.SIGUSR1, earlier)


def test_a_lost_answer_to_a_commit_is_asked_for_again(ipc_dir: Path, responder: Responder) -> None:
    with aft.Client(ipc_dir, deadline=SOON, commit_deadline=30) as client:
        responder.next(Kind.COMMIT, nothing, times=2)
        with client.transaction() as txn:
            txn.put("a", b"1")
    assert len(responder.seen[Kind.COMMIT]) == 3
    assert responder.versions.newest() == {"a": b"1"}


def test_no_directory(ipc_dir: Path) -> None:
    client = aft.Client(ipc_dir / "none")
    with pytest.raises(aft.SidecarUnavailable, match="none does not exist"):
        client.get("a")


#: A client with these options that waits for a socket outlasts the time limit of its test.
ENDLESS = {"deadline": 3_600, "commit_deadline": 3_600, "restart_deadline": 3_600}


def test_no_socket(ipc_dir: Path) -> None:
    with (
        aft.Client(ipc_dir, **ENDLESS) as client,
        pytest.raises(aft.SidecarUnavailable, match="call does not exist") as caught,
    ):
        client.get("a")
    assert not caught.value.sent


def test_a_socket_that_a_dead_sidecar_left(ipc_dir: Path) -> None:
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(ipc_dir / "call"))
    with (
        aft.Client(ipc_dir, **ENDLESS) as client,
        pytest.raises(aft.SidecarUnavailable, match="no process listens at") as caught,
    ):
        client.transaction().__enter__().attempt  # noqa: B018
    assert not caught.value.sent


def test_a_request_that_was_handed_over_in_part_is_no_part_of_the_next(
    client: aft.Client, responder: Responder, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.get("a")

    def interrupted(connection: socket.socket, data: bytes) -> None:
        connection.send(data[: len(data) // 2])
        raise KeyboardInterrupt

    with monkeypatch.context() as patched:
        patched.setattr(socket.socket, "sendall", interrupted)
        with pytest.raises(KeyboardInterrupt):
            client.get("b")
    responder.versions.commit({"a": b"right"})
    assert client.get("a") == b"right"


def test_somebody_listens_and_is_no_sidecar(ipc_dir: Path) -> None:
    with socket.socket(socket.AF_UNIX) as mute, aft.Client(ipc_dir, deadline=0.2) as client:
        mute.bind(str(ipc_dir / "call"))
        mute.listen()
        with pytest.raises(aft.SidecarUnavailable, match="did not answer") as caught:
            client.get("a")
        assert not caught.value.sent


def test_a_sidecar_that_comes_back_is_found(ipc_dir: Path) -> None:
    with aft.Client(ipc_dir) as client:
        first = Responder(ipc_dir)
        client.put("a", b"1")
        first.close()
        with pytest.raises(aft.SidecarUnavailable):
            client.get("a")
        second = Responder(ipc_dir)
        try:
            result = client.run(lambda txn: txn.get("a"), retries=1000)
            assert result.value is None
        finally:
            second.close()


def test_a_sidecar_that_ends_before_it_answers_is_not_waited_for(ipc_dir: Path) -> None:
    first = Responder(ipc_dir)
    second = None
    with aft.Client(ipc_dir, deadline=10) as client, ThreadPoolExecutor(1) as pool:
        first.next(Kind.GET, first.hold)
        asked = pool.submit(client.get, "a")
        while not first.held:
            assert not asked.done()
        first.close()
        second = Responder(ipc_dir)
        with pytest.raises(aft.SidecarUnavailable, match="ended before it answered") as caught:
            asked.result(30)
        assert caught.value.sent
    second.close()


def test_a_directory_that_was_emptied_is_used_anew(ipc_dir: Path) -> None:
    with aft.Client(ipc_dir, **ENDLESS) as client:
        first = Responder(ipc_dir)
        assert client.get("a") is None
        first.close()
        for left in ipc_dir.iterdir():
            left.unlink()
        second = Responder(ipc_dir)
        try:
            client.run(lambda txn: None, retries=1000)
        finally:
            second.close()


def test_requests_never_wait_for_a_sidecar_to_come(ipc_dir: Path) -> None:
    with aft.Client(ipc_dir) as client:
        first = Responder(ipc_dir)
        client.put("a", b"1")
        first.close()
        with pytest.raises(aft.SidecarUnavailable):
            client.put("a", b"2")
        second = Responder(ipc_dir)
        try:
            client.run(lambda txn: txn.get("a"), retries=1000)
            assert second.seen[Kind.PUT] == []
        finally:
            second.close()


def test_many_threads_share_a_client(client: aft.Client, responder: Responder) -> None:
    together = threading.Barrier(16)

    def work(number: int) -> bytes | None:
        together.wait()
        with client.transaction() as txn:
            for step in range(10):
                txn.put(f"{number}/{step}", b"%d" % number)
        return client.get(f"{number}/9")

    with ThreadPoolExecutor(16) as pool:
        assert list(pool.map(work, range(16))) == [b"%d" % n for n in range(16)]
    assert len(responder.versions.newest()) == 160
    assert len(responder.callers) <= 16


def test_a_forked_process_uses_sockets_of_its_own(client: aft.Client, responder: Responder) -> None:
    client.put("a", b"parent")
    child = os.fork()
    if child == 0:
        try:
            seen = client.get("a")
            client.put("b", b"child")
            client.close()
            os._exit(0 if seen == b"parent" else 1)
        except BaseException:
            os._exit(2)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert client.get_many(["a", "b"]) == {"a": b"parent", "b": b"child"}


def test_a_forked_process_keeps_no_connection_of_its_parent_open(
    client: aft.Client, responder: Responder
) -> None:
    client.get("a")
    # Another thread waits for an answer during the fork.
    responder.next(Kind.GET, responder.hold)
    with ThreadPoolExecutor(1) as pool:
        asked = pool.submit(client.get, "a")
        until(lambda: responder.held)
        client.get("a")
        fork_and_close(client, responder, asked)


def fork_and_close(client: aft.Client, responder: Responder, asked: Future[bytes | None]) -> None:
    assert len(responder.callers) == 2
    with forked():
        responder.release()
        assert asked.result(20) is None
        client.close()
        until(lambda: not responder.callers)


def test_paths_that_do_not_fit_into_a_socket_address_are_refused_at_once() -> None:
    with pytest.raises(aft.InvalidRequest, match="107 bytes of a Unix socket"):
        aft.Client("/tmp/" + "x" * 90)
    assert IpcDir("/tmp/" + "x" * (107 - 33 - 5)).path


def test_the_directory_comes_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AFT_IPC_DIR", "/tmp/somewhere")
    assert IpcDir().path == "/tmp/somewhere"
    assert IpcDir("/tmp/else").path == "/tmp/else"
    assert IpcDir(b"/tmp/else").path == "/tmp/else"  # type: ignore[arg-type]
    monkeypatch.delenv("AFT_IPC_DIR")
    assert IpcDir().path == "/requests"


def test_deadlines_must_be_positive() -> None:
    for wrong in (0, float("nan")):
        with pytest.raises(aft.InvalidRequest, match="longer than 0"):
            aft.Client("/tmp", deadline=wrong)
        with pytest.raises(aft.InvalidRequest, match="longer than 0"):
            aft.Client("/tmp", commit_deadline=wrong)


@pytest.mark.parametrize("deadline", [1e10, float("inf")])
def test_deadlines_may_be_longer_than_sockets_wait(
    ipc_dir: Path, responder: Responder, deadline: float
) -> None:
    with aft.Client(ipc_dir, deadline=deadline, commit_deadline=deadline) as client:
        assert client.run(lambda txn: txn.get("a"), deadline=deadline).value is None


def test_handlers_of_the_programs_exit_may_use_a_client(ipc_dir: Path, responder: Responder) -> None:
    program = (
        "import atexit, sys\n"
        "atexit.register(lambda: client.put('last', b'1'))\n"
        "import aft\n"
        "client = aft.Client(sys.argv[1])\n"
        "client.put('first', b'1')\n"
    )
    done = subprocess.run([sys.executable, "-c", program, str(ipc_dir)], capture_output=True, check=True)
    assert done.stderr == b""
    assert responder.versions.newest() == {"first": b"1", "last": b"1"}


def test_connections_are_bounded_and_most_end_with_their_use(
    ipc_dir: Path, responder: Responder
) -> None:
    with aft.Client(ipc_dir) as client:
        client.get("warm")
        threads = [threading.Thread(target=client.get, args=("a",)) for _ in range(CHANNELS_MAX * 2)]
        for _ in threads:
            responder.next(Kind.GET, responder.hold)
        for thread in threads:
            thread.start()
        until(lambda: len(responder.held) == CHANNELS_MAX)
        for thread in threads:
            while thread.is_alive():
                responder.release()
                thread.join(0.01)
        assert len(client._driver.transport._channels.get()._open) <= IDLE_CHANNELS_MAX
