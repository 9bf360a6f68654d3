"""The wait for a sidecar that restarts: bounded, paced, free of charge, and only for a known sidecar.

tests/e2e/cluster/test_rolling_restart.py restarts real sidecars under load.
"""

from __future__ import annotations

import logging
import signal
import socket
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import aft
from aft._wire import v1_pb2 as v1
from aft.testing import FakeAft, Fault
from tests.responder import LIMITS
from tests.sidecar import BINARY, Sidecar

with_daemon = pytest.mark.skipif(BINARY is None, reason="the daemon is not built")


def write(txn: aft.Transaction) -> None:
    txn.put("a", b"1")


def run_dag(client: aft.Client) -> None:
    def dag(id: str) -> None:  # noqa: A002
        with client.transaction(id) as txn:
            write(txn)

    client.run_dag(dag, retries=0)


CALLS: dict[str, Callable[[aft.Client], object]] = {
    "get": lambda client: client.get("a"),
    "put": lambda client: client.put("a", b"1"),
    "delete": lambda client: client.delete("a"),
    "scan": lambda client: list(client.scan()),
    "consume": lambda client: list(client.consume("topic", "group")),
    "info": lambda client: client.info(),
    "increment": lambda client: client.increment("a"),
    "run": lambda client: client.run(write, retries=0),
    "run_dag": run_dag,
}


def away_for(requests: int) -> FakeAft:
    """Make a sidecar that is away for this number of requests of each kind that needs no attempt."""
    fake = FakeAft()
    for kind in ("start", "get", "scan"):
        fake.fail_next(kind, Fault.RESTARTING, times=requests)
    fake.fail_next("put", Fault.RESTARTING)
    return fake


@pytest.mark.parametrize("name", sorted(set(CALLS) - {"run"}))
def test_a_call_outlasts_a_restart(name: str) -> None:
    CALLS[name](away_for(50).client())


@pytest.mark.parametrize("name", CALLS)
def test_the_wait_is_paced_and_ends_at_the_deadline(name: str) -> None:
    fake = away_for(1000)
    with pytest.raises(aft.SidecarAway) as caught:
        CALLS[name](fake.client())
    assert caught.value.is_restart
    # An increment takes the real time of its wait for the key from the deadline.
    assert 28 < fake._now_s < 30.001
    assert sum(1000 - plan.times for plan in fake._plans[:3]) < 250, "at most about 8 looks in a second"


def test_the_wait_leaves_the_retries_to_conflicts(caplog: pytest.LogCaptureFixture) -> None:
    fake = FakeAft()
    fake.fail_next("start", Fault.RESTARTING, times=100)
    fake.fail_next("commit", Fault.CONFLICT, times=2)
    with caplog.at_level(logging.INFO, "aft"):
        assert fake.client().run(write, retries=2).attempts == 3
    assert fake._now_s < 16, "the pause after a conflict does not grow with the wait"
    assert caplog.text.count("for a sidecar that restarts") == 1


def test_a_function_without_retries_runs_once() -> None:
    fake = FakeAft()
    fake.fail_next("commit", Fault.RESTARTING)
    with pytest.raises(aft.SidecarAway):
        fake.client().run(write, retries=0)


def test_the_wait_can_be_turned_off() -> None:
    for name in ("get", "put"):
        fake = away_for(1)
        with pytest.raises(aft.SidecarAway):
            CALLS[name](fake.client(restart_deadline=0))
        assert fake._now_s == 0
    with pytest.raises(aft.InvalidRequest):
        aft.Client(restart_deadline=float("nan"))


def test_a_put_that_has_waited_takes_effect_once() -> None:
    fake = away_for(3)
    fake.lose_next_commit_answer()
    fake.client().put("a", b"1")
    assert (fake.values, fake.requests["put"]) == ({"a": b"1"}, 1)


@pytest.mark.parametrize("where", ["{}", "{}/missing", "http://127.0.0.1:1", "grpc://127.0.0.1:1"])
@pytest.mark.parametrize("name", ["get", "put"])
def test_a_sidecar_that_never_ran_is_not_waited_for(ipc_dir: Path, where: str, name: str) -> None:
    client = aft.Client(where.format(ipc_dir), restart_deadline=86_400)
    with client, pytest.raises(aft.SidecarAway) as caught:
        CALLS[name](client)
    assert not caught.value.is_restart


@with_daemon
@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL])
def test_a_new_client_knows_that_a_sidecar_has_run(ipc_dir: Path, how: signal.Signals) -> None:
    Sidecar(ipc_dir, "--storage=memory").end(how)
    with aft.Client(ipc_dir, restart_deadline=0.3) as client:
        with pytest.raises(aft.SidecarAway, match="there is no sidecar") as caught:
            client.put("a", b"1")
        assert caught.value.is_restart


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports unread bytes")
@pytest.mark.parametrize("is_read", [False, True])
def test_a_put_is_repeated_only_if_the_sidecar_has_not_read_it(ipc_dir: Path, is_read: bool) -> None:
    (ipc_dir / ".aft.lock").touch()
    client = aft.Client(ipc_dir, deadline=120, restart_deadline=0)
    with client, socket.socket(socket.AF_UNIX) as listener, ThreadPoolExecutor(1) as pool:
        listener.bind(str(ipc_dir / "call"))
        listener.listen()
        put = pool.submit(client.put, "a", b"1")
        with listener.accept()[0] as connection:
            listener.close()
            # The first request asks for the limits.
            number = connection.recv(1000)[4:8]
            limits = v1.TransactResponse(limits=LIMITS).SerializeToString()
            connection.sendall((4 + len(limits)).to_bytes(4, "big") + number + limits)
            assert connection.recv(1000, 0 if is_read else socket.MSG_PEEK)
        error = put.exception(120)
    assert isinstance(error, aft.SidecarUnavailable)
    assert (error.sent, isinstance(error, aft.RetryableError)) == (is_read, not is_read)
