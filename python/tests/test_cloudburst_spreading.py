"""With `--pin-everywhere`, a scheduler pins each function on all executors that can take the pin."""

import time
from types import SimpleNamespace

from aft_cloudburst._protocol.control import Report
from aft_cloudburst._scheduler.membership import Membership
from aft_cloudburst._scheduler.pins.deployments import Deployments
from aft_cloudburst._scheduler.pins.spreading import SpreadingPolicy

SERVER = SimpleNamespace(sched_utils=SimpleNamespace(get_pin_address=lambda *executor: executor))


class CloudburstsPolicy:
    """Pins on the first free executor, and notes the pin."""

    local = True
    pin_accept_socket = pusher_cache = None

    def __init__(self):
        self.unpinned_cpu_executors = set()
        self.function_locations, self.pending_dags = {}, {}
        self.pins = []

    def pin_function(self, dag_name, function, _colocated):
        executor = min(self.unpinned_cpu_executors)
        self.pins.append((function.name, executor[0], function.batching))
        self.pending_dags.setdefault(dag_name, []).append((function.name, executor))
        return True

    def commit_dag(self, dag_name):
        for name, executor in self.pending_dags.pop(dag_name):
            self.function_locations.setdefault(name, []).append(executor)


class Scheduler:
    def __init__(self, *nodes):
        self.busy = set()
        self.membership = Membership(lambda: 0)
        kind = type("Policy", (SpreadingPolicy, CloudburstsPolicy), {"busy_executors": self.busy.copy})
        self.policy = kind(self.membership, Deployments(SERVER, None))
        for node in nodes:
            self.join(node)

    def join(self, node, socket=b"first"):
        self.membership.note_report(Report(f"{node}:0", True, incarnation=f"{node} {socket}"), socket)
        self.policy.unpinned_cpu_executors.add((node, 0))

    def register(self, name, batching=False):
        function = SimpleNamespace(name=name, gpu=False, batching=batching)
        assert self.policy.pin_function(name, function, [])
        self.policy.commit_dag(name)
        return SimpleNamespace(name=name, functions=[function])


def test_a_busy_or_new_executor_gets_the_pin_when_it_is_idle(monkeypatch):
    scheduler = Scheduler("a", "b", "c")
    scheduler.busy.add("b:0")
    dag = scheduler.register("pay")
    scheduler.join("d")
    scheduler.policy.pin_elsewhere(dag)
    assert [node for _, node, _ in scheduler.policy.pins] == ["a", "c", "d"]
    scheduler.busy.clear()
    later = time.monotonic() + 1
    monkeypatch.setattr(time, "monotonic", lambda: later)
    scheduler.policy.pin_elsewhere(dag)
    assert [node for _, node, _ in scheduler.policy.pins] == ["a", "c", "d", "b"]


def test_an_executor_that_gets_work_during_another_pin_is_left_out(monkeypatch):
    scheduler = Scheduler("a", "b", "c")
    pin = CloudburstsPolicy.pin_function

    def pin_slowly(policy, *given):
        if policy.pins:
            scheduler.busy.add("c:0")
        return pin(policy, *given)

    monkeypatch.setattr(CloudburstsPolicy, "pin_function", pin_slowly)
    scheduler.register("pay")
    assert [node for _, node, _ in scheduler.policy.pins] == ["a", "b"]


def test_only_a_function_that_is_alone_is_pinned_with_batching():
    scheduler = Scheduler("a")
    scheduler.register("first", batching=True)
    second = scheduler.register("second", batching=True)
    assert scheduler.policy.pins == [("first", "a", True), ("second", "a", False)]
    assert second.functions[0].batching, "the function still takes lists"


def test_a_drained_executor_is_avoided_until_it_has_restarted():
    scheduler = Scheduler("a", "b")
    scheduler.register("pay")
    scheduler.membership.drain("a")
    scheduler.join("a")
    assert scheduler.policy.replicas_of("pay") == ["b:0"]
    scheduler.join("a", socket=b"second")
    assert sorted(scheduler.policy.replicas_of("pay")) == ["a:0", "b:0"]
