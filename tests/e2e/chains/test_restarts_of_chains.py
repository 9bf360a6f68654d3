"""A token outlasts the restart of its sidecar, also for a function that begins in the gap."""

import logging
from concurrent.futures import ThreadPoolExecutor

import aft
import pytest

from daemon import until


@pytest.mark.parametrize("end", ["kill", "terminate"])
def test_a_function_in_the_gap_keeps_its_token(start, caplog, end):
    caplog.set_level(logging.INFO, "aft")
    daemon = start()
    with aft.Client(daemon.ipc, restart_deadline=60) as client, ThreadPoolExecutor() as pool:
        with client.step(id="order", name="reserve") as txn:
            txn.add("sold")
        getattr(daemon, end)()
        for name in "charge", None:
            with pytest.raises(aft.SidecarAway), client.step(txn.token, name=name):
                pytest.fail("the step has begun without a sidecar")
        finished = pool.submit(client.finish, txn.token, lambda txn: txn.increment("sold"))
        until(lambda: "restarts" in caplog.text)
        start()
        assert finished.result().value == 2


def test_a_step_that_ends_in_the_gap_can_run_again(start):
    daemon = start()
    with aft.Client(daemon.ipc) as client:
        with client.step(id="order", name="reserve") as reserved:
            reserved.add("sold")

        def charge(meanwhile):
            with client.step(reserved.token, name="charge") as txn:
                txn.increment("revenue", 30)
                meanwhile()
            return txn.token

        with pytest.raises(aft.SidecarAway):
            charge(daemon.kill)
        start()
        assert client.finish(charge(lambda: None), lambda txn: txn.get("revenue")).value == b"30"
