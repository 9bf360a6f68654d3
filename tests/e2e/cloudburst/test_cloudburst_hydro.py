"""In cluster mode, an executor reports its utilization, and departs when its task has ended."""

import contextlib

import zmq
from aft_cloudburst._runner.hydro import ThreadStatus

from cloudburst_cluster import PATIENCE_S, Cloudburst, Installation, at_gate, gate
from daemon import until

STATUS_PORT, DEPARTED_PORT, DEPART_PORT = 7003, 7005, 4050


def listen(context, ip, port):
    listener = context.socket(zmq.PULL)
    listener.rcvtimeo = 1000 * PATIENCE_S
    listener.bind(f"tcp://{ip}:{port}")
    return listener


def test_a_busy_executor_reports_its_load_and_departs_after_its_task(tmp_path):
    with contextlib.ExitStack() as cleanup:
        cloudburst = Cloudburst(Installation(), cleanup)
        context = zmq.Context()
        cleanup.callback(context.destroy, linger=0)
        statuses = listen(context, cloudburst.ip, STATUS_PORT)
        departures = listen(context, cloudburst.ip, DEPARTED_PORT)
        ready = tmp_path / "ready"
        cloudburst.environment["ADAPTER_READY_FILE"] = str(ready)
        cloudburst.start(executors=1, is_local=False)
        until(ready.exists, PATIENCE_S)
        [executor] = cloudburst.executors()
        ip = cloudburst.nodes[0].name
        future = cloudburst.single([*gate(tmp_path), ["return", "finished"]])
        with at_gate(tmp_path):
            # Hydro's autoscaler adds machines above this utilization.
            until(lambda: ThreadStatus.FromString(statuses.recv()).utilization > 0.6, PATIENCE_S)
            order = context.socket(zmq.PUSH)
            order.connect(f"tcp://{ip}:{DEPART_PORT}")
            order.send(b"")
            until(lambda: "departs" in cloudburst.logs(), PATIENCE_S)
            assert not departures.poll(300)
        assert departures.recv_string() == ip
        assert executor.wait(PATIENCE_S) == 1
        # The rig expects no end of a process that it has not caused.
        cloudburst.kill_executor(executor.pid)
        assert cloudburst.result(future) == "finished"
        assert not ready.exists()
