"""A last function that runs again alone gets precedence over the writers of its key."""

import time
from concurrent.futures import ThreadPoolExecutor

import aft
import pytest
from aft import dag


@pytest.mark.parametrize("way", ["finish", "lock", "plan"])
def test_a_writer_waits_for_a_last_function_that_has_lost(start, way):
    daemon = start()
    with aft.Client(daemon.ipc) as client, aft.Client(daemon.ipc) as rival, ThreadPoolExecutor() as pool:
        writes = []

        def last(txn, *_):
            seen = txn.get("busy")
            writes.append(pool.submit(rival.put, "busy", b"rival"))
            # The work, during which the rival commits unless it has to wait.
            time.sleep(0.2)
            txn.put("copy" if way == "lock" else "busy", seen or b"")

        options = {"retries": 8, "isolation": "update-atomic"}
        if way == "plan":
            first, second = client.function(lambda txn: txn.put("item", b"")), client.function(last)
            dag.run(lambda: dag.call(second, dag.call(first)), client=client, **options)
        else:
            with client.step(id="order", name="reserve") as txn:
                txn.put("item", b"")
            with client.lock("till") as lock:
                client.finish(txn.token, last, lock=lock if way == "lock" else None, **options)
        assert client.get("item") == b""
        assert not any(write.exception() for write in writes)
