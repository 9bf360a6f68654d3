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
