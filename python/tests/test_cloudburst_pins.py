"""A scheduler forgets the pin of an executor that has restarted before it could report that pin."""

import contextlib
import time
from types import SimpleNamespace

import pytest
import zmq

from aft_cloudburst._deployments import Deployments
from aft_cloudburst._placement import avoiding
from aft_cloudburst._presence import Presence

EXECUTOR = ("127.0.0.1", 0)


@pytest.mark.parametrize(
    ("reports", "locations"),
    [
        ([(0, []), (5, [])], []),
        ([(0, []), (0.1, []), (0.2, ["pay"]), (5, ["pay"])], [EXECUTOR]),
    ],
    ids=["lost pin", "reports from before the pin"],
)
def test_only_a_pin_that_stays_unreported_is_forgotten(monkeypatch, reports, locations):
    policy = SimpleNamespace(
        function_locations={"pay": [EXECUTOR]},
        local=False,
        pick_executor=None,
        pin_function=None,
        process_status=lambda status: None,
    )
    avoiding(policy, Presence(), Deployments(None, None))
    for now, functions in reports:
        status = SimpleNamespace(ip=EXECUTOR[0], tid=EXECUTOR[1], functions=functions)
        with monkeypatch.context() as patch:
            patch.setattr(time, "monotonic", lambda now=now: now)
            policy.process_status(status)
    assert policy.function_locations["pay"] == locations


def test_a_late_first_report_of_a_registered_function_gets_one_warning(caplog):
    deployments = Deployments(None, None)
    deployments.registered["pay"] = "mark"
    for _ in range(2):
        deployments.note_report(SimpleNamespace(ip="127.0.0.1", tid=0, functions=["pay", "ship"]))
    assert ["earlier code of pay" in message for message in caplog.messages] == [True]


@pytest.mark.parametrize("dies", [False, True])
def test_a_pin_is_sent_again_only_while_an_executor_lives(dies):
    presence, waits = Presence(), []

    def receive():
        waits.append("wait")
        if dies:
            presence.note_death("127.0.0.1:0")
        if len(waits) < 3:
            raise zmq.Again

    def pin_function(*_):
        """Cloudburst's loop."""
        while True:
            with contextlib.suppress(zmq.ZMQError):
                policy.pin_accept_socket.recv()
                return True

    policy = SimpleNamespace(
        function_locations={},
        unpinned_cpu_executors={EXECUTOR},
        pin_accept_socket=SimpleNamespace(recv=receive),
        pick_executor=None,
        pin_function=pin_function,
        process_status=None,
    )
    avoiding(policy, presence, Deployments(None, None))
    is_pinned = policy.pin_function("shop", SimpleNamespace(name="pay", gpu=False), [])
    assert (is_pinned, len(waits)) == ((False, 1) if dies else (True, 3))
