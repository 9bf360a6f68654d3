"""A scheduler forgets the pin of an executor that has restarted before it could report that pin."""

import contextlib
import time
from types import SimpleNamespace

import pytest
import zmq

from aft_cloudburst._deployments import Deployments
from aft_cloudburst._loading_reports import STILL_LOADING, reporting_progress
from aft_cloudburst._peers import FORWARDED
from aft_cloudburst._placement import avoiding, pin_elsewhere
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


class Scheduler:
    """Cloudburst's loop that pins a function, on its executors in turn. The first pins time out."""

    def __init__(self, executors, time_outs, on_wait=lambda executor: None):
        self.presence, self.asked, self.sent = Presence(), [], []
        self._executors, self._time_outs, self._on_wait = executors, time_outs, on_wait
        self.answers = [b"ok"]
        utils = SimpleNamespace(
            get_pin_address=lambda _, tid: f"pin {tid}",
            get_unpin_address=lambda _, tid: f"unpin {tid}",
            get_ip_set=None,
        )
        self.server = SimpleNamespace(sched_utils=utils, delete_dag=lambda *_: None)
        self.policy = SimpleNamespace(
            function_locations={},
            unpinned_cpu_executors=set(executors),
            pin_accept_socket=SimpleNamespace(recv=self._receive),
            pusher_cache=SimpleNamespace(get=self._pusher),
            pick_executor=None,
            pin_function=self._pin,
            process_status=None,
            discard_dag=lambda *_: None,
        )
        messages = SimpleNamespace(GenericResponse=lambda **_: SimpleNamespace(SerializeToString=bytes))
        avoiding(self.policy, self.presence, Deployments(self.server, messages))

    def _pusher(self, address):
        return SimpleNamespace(send_string=lambda name: self.sent.append((address, name)))

    def _receive(self):
        self._on_wait(f"127.0.0.1:{self.asked[-1][1]}")
        if len(self.asked) <= self._time_outs:
            raise zmq.Again
        return self.answers.pop(0)

    def _pin(self, *_):
        while True:
            executor = self._executors[len(self.asked) % len(self._executors)]
            self.asked.append(executor)
            self.policy.pusher_cache.get(f"pin {executor[1]}")
            with contextlib.suppress(zmq.ZMQError):
                assert self.policy.pin_accept_socket.recv() == b"ok"
                self.policy.function_locations["pay"] = [executor]
                return True

    def pin(self):
        return self.policy.pin_function("shop", SimpleNamespace(name="pay", gpu=False), [])

    def delete(self, request):
        dags = {"shop": (SimpleNamespace(functions=[SimpleNamespace(name="pay")]), ())}
        socket = SimpleNamespace(recv_string=lambda: request, send=lambda _: None)
        self.server.delete_dag(socket, dags, self.policy, {})


@pytest.mark.parametrize("dies", [False, True])
def test_a_pin_is_sent_again_only_while_an_executor_lives(dies):
    scheduler = Scheduler([EXECUTOR], 2, lambda asked: dies and scheduler.presence.note_death(asked))
    assert (scheduler.pin(), len(scheduler.asked)) == ((False, 1) if dies else (True, 3))


def test_a_pin_fails_after_it_has_killed_three_executors():
    def restart(asked):
        scheduler.presence.note_death(asked)
        scheduler.presence.note(asked, b"socket")

    scheduler = Scheduler([EXECUTOR], 100, restart)
    assert (scheduler.pin(), len(scheduler.asked)) == (False, 3)
    dag = SimpleNamespace(
        name="shop", functions=[SimpleNamespace(name="pay", gpu=False, batching=False)]
    )
    pin_elsewhere(scheduler.policy, scheduler.presence, dag)
    assert len(scheduler.asked) == 3


@pytest.mark.parametrize("request_text", ["shop", FORWARDED + "shop"])
def test_a_deletion_reaches_the_executors_that_still_load(request_text):
    scheduler = Scheduler([("127.0.0.1", tid) for tid in range(4)], 2)
    assert scheduler.pin()
    scheduler.delete(request_text)
    assert scheduler.sent == [("unpin 0", "pay"), ("unpin 1", "pay")]


def test_a_failed_registration_reaches_the_executors_that_still_load():
    scheduler = Scheduler([("127.0.0.1", tid) for tid in range(2)], 1)
    assert scheduler.pin()
    scheduler.policy.discard_dag(SimpleNamespace(functions=[SimpleNamespace(name="pay")]), True)
    assert scheduler.sent == [("unpin 0", "pay")]


def test_a_scheduler_waits_for_an_executor_that_reports():
    scheduler = Scheduler([("127.0.0.1", tid) for tid in range(2)], 0)
    scheduler.answers = [STILL_LOADING, STILL_LOADING, b"ok"]
    assert (scheduler.pin(), scheduler.answers) == (True, [])


def test_an_executor_reports_while_it_loads(monkeypatch):
    monkeypatch.setattr("aft_cloudburst._loading_reports._PAUSE_S", 0.01)
    with zmq.Context.instance().socket(zmq.PULL) as answers:
        answers.rcvtimeo = 60_000
        address = f"tcp://127.0.0.1:{answers.bind_to_random_port('tcp://127.0.0.1')}"

        def pin(_socket, pushers):
            return pushers.get(address), answers.recv(), answers.recv()

        heard = reporting_progress(pin)(None, {address: "pusher"})
    assert heard == ("pusher", STILL_LOADING, STILL_LOADING)
