"""A token outlasts the restart of its sidecar, also for a function that begins in the gap."""

import logging
import os
from concurrent.futures import ThreadPoolExecutor

import aft
import pytest

from daemon import until
from redis_server import Redis


@pytest.mark.parametrize("end", ["kill", "terminate"])
def test_a_function_in_the_gap_keeps_its_token(start, caplog, end):
    caplog.set_level(logging.INFO, "aft")
    daemon = start()
    with aft.Client(daemon.ipc, restart_deadline=60) as client, ThreadPoolExecutor() as pool:
        with client.step(id="order", name="reserve") as txn:
            txn.add("sold")
        getattr(daemon, end)()
        with pytest.raises(aft.SidecarAway), client.step(txn.token, name="charge"):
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


def test_a_step_whose_writes_the_store_refuses_can_run_again(start, place, request):
    redis = Redis(place).start()
    request.addfinalizer(redis.kill)
    with aft.Client(start("--storage", "redis", "--redis-url", redis.url).ipc) as client:
        with client.step(id="order", name="reserve") as reserved:
            reserved.add("sold")

        def attach(memory_max):
            with client.step(reserved.token, name="attach") as txn:
                redis.cli("config", "set", "maxmemory", memory_max)
                txn.put("invoice", os.urandom(9000))
            return txn.token

        with pytest.raises(aft.StoreUnavailable):
            attach("1")
        assert client.finish(attach("0"), lambda txn: len(txn["invoice"])).value == 9000
