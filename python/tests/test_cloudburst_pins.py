"""A scheduler forgets the pin of an executor that has restarted before it could report that pin."""

import collections
import contextlib
import pickle
import time
from types import SimpleNamespace

import pytest
import zmq

from aft_cloudburst._executor.loading import surviving_errors
from aft_cloudburst._executor.pins import Pinning
from aft_cloudburst._protocol.control import Report
from aft_cloudburst._protocol.pin_labels import LOADING, PIN, WITHDRAWN, Label, label_of, new_pin_id
from aft_cloudburst._scheduler.membership import Membership
from aft_cloudburst._scheduler.pins.deployments import Deployments
from aft_cloudburst._scheduler.pins.peers import FORWARDED
from aft_cloudburst._scheduler.pins.policy import SidecarAwarePolicy
from aft_cloudburst._upstream.compat import warning_of_lost_objects

EXECUTOR = ("127.0.0.1", 0)


def policy_with(membership, deployments, **members):
    """The adapter's policy over one of Cloudburst that has these members."""
    base = type(
        "Policy",
        (),
        {name: staticmethod(one) if callable(one) else one for name, one in members.items()},
    )
    return type("Policy", (SidecarAwarePolicy, base), {})(membership, deployments)


@pytest.mark.parametrize(
    ("reports", "locations"),
    [
        ([(0, []), (5, [])], []),
        ([(0, []), (0.1, []), (0.2, ["pay"]), (5, ["pay"])], [EXECUTOR]),
    ],
    ids=["lost pin", "reports from before the pin"],
)
def test_only_a_pin_that_stays_unreported_is_forgotten(monkeypatch, reports, locations):
    members = {
        "function_locations": {"pay": [EXECUTOR]},
        "pending_dags": {"shop": [("pay", EXECUTOR)]},
        "commit_dag": lambda _: None,
        "local": False,
        "process_status": lambda _: None,
    }
    policy = policy_with(Membership(time.monotonic), Deployments(None, None), **members)
    policy.commit_dag("shop")
    for now, functions in reports:
        status = SimpleNamespace(ip=EXECUTOR[0], tid=EXECUTOR[1], running=True, functions=functions)
        with monkeypatch.context() as patch:
            patch.setattr(time, "monotonic", lambda now=now: now)
            policy.process_status(status)
    assert policy.function_locations["pay"] == locations


def test_a_late_first_report_of_a_registered_function_gets_one_warning(caplog):
    deployments = Deployments(None, None)
    deployments.registered["pay"] = "mark"
    for _ in range(2):
        deployments.note_report(
            SimpleNamespace(ip="127.0.0.1", tid=0, running=True, functions=["pay", "ship"])
        )
    assert ["earlier code of pay" in message for message in caplog.messages] == [True]


class Scheduler:
    """Cloudburst's loop that pins a function, on its executors in turn. The first pins time out."""

    def __init__(self, executors, time_outs, on_wait=lambda executor: None):
        self.now, self.asked, self.sent = 0, [], []
        self.membership = Membership(lambda: self.now)
        self._executors, self._time_outs, self._on_wait = executors, time_outs, on_wait
        self.answers, self.pins = [lambda _: b"ok"], collections.defaultdict(list)
        utils = SimpleNamespace(
            get_pin_address=lambda _, tid: f"pin {tid}",
            get_unpin_address=lambda _, tid: f"unpin {tid}",
        )
        messages = SimpleNamespace(GenericResponse=lambda **_: SimpleNamespace(SerializeToString=bytes))
        self.deployments = Deployments(SimpleNamespace(sched_utils=utils), messages)
        self.policy = policy_with(
            self.membership,
            self.deployments,
            local=False,
            function_locations={},
            unpinned_cpu_executors=set(executors),
            pin_accept_socket=SimpleNamespace(recv=self._receive, poll=lambda _: True),
            pusher_cache=SimpleNamespace(get=self._pusher),
            pin_function=self._pin,
            discard_dag=lambda *_: None,
        )

    def start(self, location):
        self.membership.note_report(Report(location, True, incarnation=str(self.now)), b"socket")

    def kill(self, location, activity=""):
        self.start(location)
        self.membership.process_at(location).activity = activity
        self.now += 2
        self.membership.find_deaths(lambda _: False, lambda _: False)

    def _pusher(self, address):
        return SimpleNamespace(
            send=self.pins[address].append, send_string=lambda name: self.sent.append((address, name))
        )

    def _receive(self):
        self._on_wait(f"127.0.0.1:{self.asked[-1][1]}")
        if len(self.asked) <= self._time_outs:
            raise zmq.Again
        return self.answers.pop(0)(label_of(self.pins[f"pin {self.asked[-1][1]}"][-1]))

    def _pin(self, dag_name, function, colocated):
        if colocated:
            return self.policy.pin_function(dag_name, function, [])
        while True:
            executor = self._executors[len(self.asked) % len(self._executors)]
            self.asked.append(executor)
            self.policy.pusher_cache.get(f"pin {executor[1]}").send(b"pay")
            with contextlib.suppress(zmq.ZMQError):
                assert self.policy.pin_accept_socket.recv().startswith(b"ok")
                self.policy.function_locations["pay"] = [executor]
                return True

    def pin(self, colocated=()):
        return self.policy.pin_function("shop", SimpleNamespace(name="pay", gpu=False), colocated)

    def delete(self, request):
        dags = {"shop": (SimpleNamespace(functions=[SimpleNamespace(name="pay")]), ())}
        socket = SimpleNamespace(recv_string=lambda: request, send=lambda _: None)
        self.deployments.noting_deletions(lambda *_: None)(socket, dags, self.policy, {})


@pytest.mark.parametrize("dies", [False, True])
def test_a_pin_is_sent_again_only_while_an_executor_lives(dies):
    scheduler = Scheduler([EXECUTOR], 2, lambda asked: dies and scheduler.kill(asked))
    assert (scheduler.pin(), len(scheduler.asked)) == ((False, 1) if dies else (True, 3))


def test_a_pin_for_a_further_replica_is_not_sent_again():
    scheduler = Scheduler([EXECUTOR], 2)
    function = SimpleNamespace(name="pay", gpu=False)
    is_pinned = scheduler.policy.pin_function("shop", function, [], tries_once=True)
    assert (is_pinned, len(scheduler.asked)) == (False, 1)


class BehindWork(Scheduler):
    """Cloudburst draws the first free executor. Executor 0 turns slow, and answers after `polls`."""

    def __init__(self, executors, polls, is_loading=False):
        super().__init__([("127.0.0.1", tid) for tid in range(executors)], 0)
        self.polls, self._polls_max, self._is_loading = 0, polls, is_loading
        self.policy.pin_accept_socket.poll = self._poll
        for tid in range(executors):
            self.start(f"127.0.0.1:{tid}")

    def _pin(self, dag_name, function, colocated):
        self._executors = [min(self.policy.unpinned_cpu_executors)]
        return super()._pin(dag_name, function, colocated)

    def _poll(self, _ms):
        if self.asked[-1] != EXECUTOR:
            return True
        self.polls += 1
        self.membership.note_report(Report("127.0.0.1:0", True, incarnation="0", busy_s=2), b"socket")
        # The report of a load's end can overtake the answer.
        is_loading = self._is_loading and self.polls == 1
        activity = label_of(self.pins["pin 0"][-1]).activity if is_loading else ""
        self.membership.process_at("127.0.0.1:0").activity = activity
        return self.polls >= self._polls_max


@pytest.mark.parametrize("colocated", [[], ["ship"]])
def test_a_pin_behind_slow_work_goes_to_another_executor_at_once(colocated):
    scheduler = BehindWork(2, polls=1000)
    assert scheduler.pin(colocated)
    assert ([tid for _, tid in scheduler.asked], scheduler.polls) == ([0, 1], 1)
    assert [label_of(one).kind for one in scheduler.pins["pin 0"]] == [PIN, WITHDRAWN]


def test_a_pin_for_a_further_replica_does_not_wait_behind_slow_work():
    scheduler = BehindWork(1, polls=1000)
    function = SimpleNamespace(name="pay", gpu=False)
    is_pinned = scheduler.policy.pin_function("shop", function, [], tries_once=True)
    assert (is_pinned, scheduler.polls) == (False, 1)


@pytest.mark.parametrize(("executors", "is_loading"), [(1, False), (2, True)])
def test_a_pin_waits_for_the_only_executor_and_for_its_own_constructor(executors, is_loading):
    scheduler = BehindWork(executors, polls=100, is_loading=is_loading)
    assert (scheduler.pin(), scheduler.asked, scheduler.polls) == (True, [EXECUTOR], 100)


def test_a_pin_fails_after_it_has_killed_three_executors():
    def restart(asked):
        scheduler.kill(asked, label_of(scheduler.pins["pin 0"][-1]).activity)
        scheduler.start(asked)

    scheduler = Scheduler([EXECUTOR], 100, restart)
    assert (scheduler.pin(), len(scheduler.asked)) == (False, 3)
    dag = SimpleNamespace(
        name="shop", functions=[SimpleNamespace(name="pay", gpu=False, batching=False)]
    )
    scheduler.policy.pin_elsewhere(dag)
    assert len(scheduler.asked) == 3


def test_deaths_that_a_pin_has_not_caused_do_not_count_against_it():
    def restart(asked):
        scheduler.kill(asked)
        scheduler.start(asked)

    scheduler = Scheduler([EXECUTOR], 5, restart)
    assert (scheduler.pin(), len(scheduler.asked)) == (True, 6)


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


@pytest.mark.parametrize("colocated", [[], ["ship"]])
def test_a_scheduler_takes_only_the_answer_to_its_pin(colocated):
    scheduler = Scheduler([EXECUTOR], 0)
    scheduler.answers = [
        lambda _: Label(PIN, new_pin_id()).on(b"late"),
        lambda label: label._replace(kind=LOADING).on(b""),
        lambda label: label.on(b"ok"),
    ]
    assert (scheduler.pin(colocated), scheduler.answers) == (True, [])


def handle_all(messages, pinning, answers):
    socket = SimpleNamespace(recv=lambda: messages.pop(0), poll=lambda _: len(messages))
    pushers = SimpleNamespace(get=lambda _: SimpleNamespace(send=answers.append))
    kvs, status, functions = None, None, {}
    pinning.handle(socket, pushers, kvs, status, functions, False)


def pinning_with(pin):
    nothing_deployed = SimpleNamespace(work=lambda _tables: False)
    return Pinning(pin, lambda _: None, nothing_deployed)


def loading_into(loaded):
    def pin(socket, pushers, _kvs, _status, _functions, batching):
        loaded.append(socket.recv()[:3])
        pushers.get("inproc://answers").send(b"ok")
        return batching

    return pinning_with(pin)


def test_a_busy_executor_loads_no_pin_that_has_gone_elsewhere():
    scheduler, loaded, answers = Scheduler([("127.0.0.1", tid) for tid in range(2)], 1), [], []
    assert scheduler.pin()
    handle_all(scheduler.pins["pin 0"], loading_into(loaded), answers)
    assert (loaded, answers) == ([], [])
    handle_all(scheduler.pins["pin 1"], loading_into(loaded), answers)
    assert (loaded, len(answers)) == ([b"pay"], 1)


def test_a_pin_that_comes_again_runs_no_second_constructor():
    scheduler, loaded, answers = Scheduler([EXECUTOR], 1), [], []
    assert scheduler.pin()
    first, *later = scheduler.pins["pin 0"]
    pinning = loading_into(loaded)
    handle_all([first], pinning, answers)
    handle_all(later, pinning, answers)
    assert (loaded, answers) == ([b"pay"], [label_of(first).on(b"ok")] * 2)


def test_an_executor_reports_while_it_loads(monkeypatch):
    monkeypatch.setattr("aft_cloudburst._executor.pins._PAUSE_S", 0.01)
    label, heard = Label(PIN, new_pin_id()), []
    with zmq.Context.instance().socket(zmq.PULL) as scheduler:
        scheduler.rcvtimeo = 60_000
        address = f"tcp://127.0.0.1:{scheduler.bind_to_random_port('tcp://127.0.0.1')}"

        def pin(_socket, pushers, *_):
            pushers.get(address)
            heard.extend(label_of(scheduler.recv()) for _ in range(2))

        handle_all([label.on(b"pay")], pinning_with(pin), [])
    assert heard == [label._replace(kind=LOADING)] * 2


@pytest.mark.parametrize(
    ("data", "warns"), [(b"\x80\x03cno_such_module\nDeclined\n.", True), (b"\x80 raw.", False)]
)
def test_a_pickle_that_arrives_as_bytes_gets_a_warning(caplog, data, warns):
    load = warning_of_lost_objects(lambda _, data: pickle.loads(data))
    with pytest.raises((ImportError, AttributeError, ValueError)):
        load(None, data)
    assert ("bytes of its pickle" in caplog.text) == warns


def test_a_second_pin_of_a_function_runs_no_constructor():
    instances = iter(["first", "second", "third"])
    retrieve = surviving_errors(lambda name: next(instances))
    assert [retrieve(name) for name in ("pay", "pay", "ship")] == ["first", "first", "second"]
