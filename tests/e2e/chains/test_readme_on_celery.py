"""The README's chain runs unchanged on Celery, with duplicates, exceptions and killed workers."""

import os
import signal
import subprocess
import sys
import time

import aft
import pytest

from daemon import BINARY
from dag_workers import environment
from redis_server import Redis

FAULTS = ("raise-inside", "raise-after", "kill-inside", "kill-after", "duplicate-after")
ORDERS = [f"{name}-{fault}" for name in ("reserve", "charge", "confirm") for fault in FAULTS]


def test_each_order_is_placed_once(place, stores):
    celery = pytest.importorskip("celery")
    broker = Redis(place).start()
    stores.stack.callback(broker.kill)
    shop = stores.stack.enter_context(aft.start(place / "shop", program=BINARY, codec=aft.JSON))
    app = celery.Celery(broker=broker.url, backend=broker.url, set_as_current=False)
    counts = app.backend.client
    for order in ORDERS:
        app.send_task("readme_celery.place", [order], ignore_result=True)

    def has_ended():
        runs = counts.mget([f"runs/{order}" for order in ORDERS])
        is_idle = not counts.exists("celery", "unacked")
        return counts.scard("done") == len(ORDERS) and all(int(n or 0) > 1 for n in runs) and is_idle

    options = ["--concurrency", "3", "--without-mingle", "--without-gossip", "--without-heartbeat"]
    command = [sys.executable, "-m", "celery", "--app", "readme_celery", "worker", *options]
    variables = environment(place) | {"REDIS_URL": broker.url, "AFT_BIN": BINARY}
    del variables["AFT_IPC_DIR"]
    with subprocess.Popen(command, cwd=place, env=variables, start_new_session=True) as worker:
        try:
            until = time.monotonic() + 240
            while not has_ended():
                assert worker.poll() is None
                assert time.monotonic() < until, counts.smembers("done")
                time.sleep(0.2)
        finally:
            os.killpg(worker.pid, signal.SIGKILL)
    placed = {"item": "lamp", "paid": 30, "state": "confirmed"}
    assert dict(shop.items()) == {f"{order}/{key}": placed[key] for order in ORDERS for key in placed}
