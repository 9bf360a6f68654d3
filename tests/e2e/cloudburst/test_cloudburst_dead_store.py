"""Calls go on, or wait and stay exact, while Anna or one of its replicas is away."""

from __future__ import annotations

import contextlib
import signal
import time

import pytest

from anna import ours
from cloudburst_cluster import PATIENCE_S, Cloudburst, Installation, at_gate, gate, messages, running
from daemon import until

pytestmark = ours
#: Longer than a commit waits for a replica.
OUTAGE_S = 5


def test_calls_without_keys_run_while_anna_is_silent_and_a_registration_fails(prefix):
    function = messages().Function(name=prefix, body=b"code")
    with running(Installation(), "--deadline", "2") as cloudburst:
        dag = cloudburst.dag("a")
        cloudburst.server.misbehave(silent=True)
        assert cloudburst.run_directly(dag.call({}))["name"] == "a"
        assert not cloudburst.register(function)
        assert cloudburst.run_directly(dag.call({}))["name"] == "a"
        cloudburst.server.misbehave()
        until(lambda: cloudburst.register(function), PATIENCE_S)


@pytest.mark.parametrize("fate", ["pauses", "dies"])
def test_a_counter_stays_exact_while_one_of_two_replicas_is_away(prefix, tmp_path, fate):
    with contextlib.ExitStack() as cleanup:
        cloudburst = Cloudburst(Installation(), cleanup, "--anna-isolation", replicas=2)
        cloudburst.start("--deadline", str(PATIENCE_S))
        dag, replica = cloudburst.dag("a"), cloudburst.replicas[1]
        cloudburst.put_object(prefix, 0)
        steps = [["get", prefix], *gate(tmp_path), ["count", prefix], ["return next", prefix]]
        for _ in range(8):
            cloudburst.submit_directly(dag.call({"a": steps}))
        with at_gate(tmp_path, calls=2):
            if fate == "dies":
                replica.kill()
            else:
                replica.process.send_signal(signal.SIGSTOP)
        time.sleep(OUTAGE_S)
        if fate == "dies":
            replica.start()
        else:
            replica.process.send_signal(signal.SIGCONT)
        assert {cloudburst.response() for _ in range(8)} == set(range(1, 9))
        assert cloudburst.run_directly(dag.call({"a": [["get", prefix]]}))["read"] == {prefix: 8}
