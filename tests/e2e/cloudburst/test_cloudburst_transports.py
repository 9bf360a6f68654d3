"""Both ways to the sidecar notice its death, and find its successor."""

import os
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
from aft_cloudburst._protocol import wire
from aft_cloudburst._protocol.errors import SidecarAway
from aft_cloudburst._sidecar.requests import TRANSPORTS, Sidecar

from daemon import until

#: Longer than a test may run, so that only the death itself can end a request.
NEVER_S = 3600


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_a_request_ends_with_its_sidecar_and_does_not_reach_the_next_one(start, transport):
    daemon = start("--storage=memory")
    sidecar = Sidecar(str(daemon.ipc), transport)
    sidecar.put("key", b"first", ())
    request, sent = wire.TransactRequest(), []
    request.steps.add().put.changes.add(key="key", value=b"late")
    daemon.pause()
    with ThreadPoolExecutor(1) as thread:
        asking = thread.submit(sidecar.ask, request, NEVER_S, lambda: sent.append(True))
        until(lambda: sent)
        daemon.kill()
        assert isinstance(asking.exception(), SidecarAway)
    with pytest.raises(SidecarAway, match="no sidecar answers"):
        sidecar.ask(request, NEVER_S)
    assert start("--storage=memory").ipc == daemon.ipc
    assert not sidecar.get(["key"])[0].HasField("value")


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_a_restart_between_two_requests_fails_none(start, transport):
    daemon = start("--storage=memory")
    sidecar = Sidecar(str(daemon.ipc), transport)
    sidecar.put("key", b"first", ())
    daemon.kill()
    start("--storage=memory")
    sidecar.put("key", b"second", ())
    assert sidecar.get(["key"])[0].value == b"second"


def test_only_the_reply_sockets_of_dead_processes_are_removed(start):
    daemon = start("--storage=memory")
    dead, living = (daemon.ipc / f"cloudburst-{digit * 16}" for digit in "01")
    with socket.socket(socket.AF_UNIX) as closed, socket.socket(socket.AF_UNIX) as listener:
        for one, path in (closed, dead), (listener, living):
            one.bind(str(path))
            os.utime(path, (0, 0))
        listener.listen()
        Sidecar(str(daemon.ipc), "zeromq").get(["key"])
    assert (dead.exists(), living.exists()) == (False, True)
