"""What an executor tells its container's runtime and Hydro's management server."""

import os
import sys

import pytest
import zmq

from aft_cloudburst._runner.hydro import GenericResponse, ThreadStatus
from tests import runner_functions as functions
from tests.runner_sidecar import PATIENCE_S, SETUPS, Scene, on, until


def connect_both(scene):
    """Gives the main process and the thread that inquires, whichever comes first."""
    scene.start_sidecar()
    peers = scene.newcomer(), scene.newcomer()
    return sorted(peers, key=lambda peer: peer.request.HasField("inquiry"))


@on(SETUPS)
def test_the_ready_file_exists_from_the_readiness_to_the_death(setup, ipc_dir):
    file = ipc_dir / "ready"
    with Scene(*setup, ipc_dir, variables={"ADAPTER_READY_FILE": "ready"}) as scene:
        _, thread = connect_both(scene)
        thread.answer(state={"is_idle": True})
        assert not file.exists()
        thread.reply(state={"is_ready": True})
        until(file.exists)
        scene.process.kill()
        until(lambda: not file.exists())


class Management:
    """The ports of a management server. It shares a loopback address with its executor."""

    def __init__(self):
        self.ip = "127." + ".".join(str(1 + byte % 254) for byte in os.urandom(3))
        self.context = zmq.Context()
        self.sockets = []
        self.acceptances, self.statuses, self.departures = map(self.listen, (5010, 7003, 7005))

    def listen(self, port):
        listener = self.context.socket(zmq.PULL)
        listener.rcvtimeo = 1000 * PATIENCE_S
        listener.bind(f"tcp://{self.ip}:{port}")
        return listener

    def send(self, port, message):
        self.sockets.append(self.context.socket(zmq.PUSH))
        self.sockets[-1].connect(f"tcp://{self.ip}:{port}")
        self.sockets[-1].send(message)


@pytest.fixture
def management():
    server = Management()
    yield server
    server.context.destroy(linger=0)


@on(SETUPS)
def test_an_executor_departs_after_its_task_and_stays_down(setup, ipc_dir, management):
    with Scene(*setup, ipc_dir, "--restart", ip=management.ip, mgmt_ip=management.ip) as scene:
        main, thread = connect_both(scene)
        management.send(4013, b"function")
        management.send(4003, b"")
        assert GenericResponse.FromString(management.acceptances.recv()).success
        main.start(functions.steps, [("get", "key")])
        management.send(4053, b"")
        while not thread.answer(state={"is_ready": True}).inquiry.departs:
            pass
        assert thread.answer(state={"is_ready": True}).inquiry.departs
        assert not management.departures.poll(0)
        main.give()
        thread.reply(state={"is_idle": True})
        assert management.departures.recv_string() == management.ip
        assert scene.process.wait(PATIENCE_S) == 1
        assert not list(ipc_dir.glob("cloudburst-*"))


def test_the_status_has_the_utilization_and_no_function(ipc_dir, management):
    # The executor's interpreter runs this first, so that the test need not wait for five seconds.
    (ipc_dir / "sitecustomize.py").write_text(
        "from aft_cloudburst._runner import hydro; hydro._REPORT_EACH_S = 0.01"
    )
    with Scene(sys.executable, "call", ipc_dir, ip=management.ip, mgmt_ip=management.ip) as scene:
        main, thread = connect_both(scene)
        thread.answer(state={"busy_ms": 1000})
        for busy_ms, utilization in (1000, 0.0), (10**9, 1.0), (0, 0.0):
            thread.answer(state={"busy_ms": busy_ms})
            expected = ThreadStatus(
                ip=management.ip, tid=3, utilization=utilization, running=True, type=0
            )
            assert ThreadStatus.FromString(management.statuses.recv()) == expected
        # A child that outlives the executor leaves the ports to the next one.
        sign = ipc_dir / "child"
        main.start(functions.leave_a_child, str(sign))
        until(sign.exists)
    with Scene(sys.executable, "call", ipc_dir, ip=management.ip, mgmt_ip=management.ip) as scene:
        connect_both(scene)
    sign.unlink()
