"""A sidecar reports how long Anna's storage threads pause."""

from __future__ import annotations

import signal
from concurrent.futures import ThreadPoolExecutor

import aft

from anna import ours
from daemon import until

pytestmark = ours


def test_the_metric_shows_a_pause_of_the_store_in_seconds(serve, server):
    daemon = serve()
    with aft.Client(daemon.ipc, deadline=60) as client, ThreadPoolExecutor() as pool:
        client.put("key", b"before")
        server.process.send_signal(signal.SIGSTOP)
        try:
            timeouts = daemon.counter("aft_store_timeouts_total")
            written = pool.submit(client.put, "key", b"during")
            # An attempt times out after half a second.
            until(lambda: daemon.counter("aft_store_timeouts_total") > timeouts)
        finally:
            server.process.send_signal(signal.SIGCONT)
        written.result()
    until(lambda: 0.25 < daemon.counter("aft_store_pause_seconds") < 600)
