"""Nothing accumulates in an executor or a scheduler with past clients, executors and calls."""

import time
from types import SimpleNamespace

import pytest
import zmq

from aft_cloudburst._protocol import client_pushers, pushers
from aft_cloudburst._protocol.control import Report
from aft_cloudburst._scheduler.membership import Membership
from aft_cloudburst._scheduler.pins.deployments import Deployments
from aft_cloudburst._upstream import loop_tables, patches
from tests.test_cloudburst_pins import policy_with

OLD, NEW = ("127.0.0.2", 0), ("127.0.0.3", 0)


@pytest.fixture
def client():
    with zmq.Context.instance().socket(zmq.PULL) as socket:
        socket.rcvtimeo = 60_000
        socket.bind("tcp://127.0.0.1:*")
        yield socket


def test_the_sockets_to_clients_are_bounded_and_still_deliver(monkeypatch, client):
    monkeypatch.setattr(pushers, "_SOCKETS_MAX", 4)
    cache = pushers.Pushers(idle_s=0, linger_s=60)
    cache.get(client.last_endpoint.decode()).send(b"response")
    sockets = [cache.get(f"tcp://127.255.0.{number}:9000") for number in range(1, 20)]
    assert sum(not socket.closed for socket in sockets) == 4
    assert client.recv() == b"response"
    cache.close_idle()
    assert all(socket.closed for socket in sockets)


def test_a_socket_stays_open_until_its_client_has_acknowledged_the_response(monkeypatch):
    monkeypatch.setattr(client_pushers, "CLIENT_IDLE_S", 0)
    monkeypatch.setattr(client_pushers, "_SWEEP_S", 0)
    cache = client_pushers.ClientPushers(linger_s=60)
    with zmq.Context() as context, context.socket(zmq.PULL) as client:
        # A client that reads nothing stands for one that is cut off.
        client.rcvhwm, client.rcvbuf, client.linger = 1, 4096, 0
        endpoint = f"tcp://127.0.0.1:{client.bind_to_random_port('tcp://127.0.0.1')}"
        pusher = cache.get(endpoint)
        for _ in range(20):
            pusher.send(bytes(1 << 20))
        while endpoint not in client_pushers._unacknowledged():
            time.sleep(0.01)
        cache.close_idle()
        assert not pusher.closed
        assert [len(client.recv()) for _ in range(20)] == [1 << 20] * 20
        while not pusher.closed:
            cache.close_idle()


def variables_of_loop(monkeypatch, **variables):
    monkeypatch.setattr(patches, "variables_of_main_loop", lambda _: variables)


def test_the_main_loop_keeps_only_what_can_still_run(monkeypatch):
    queue = {"pay": {"waiting": "schedule", "moved": "schedule"}, "unpinned": {"declined": "schedule"}}
    triggers = {(name, "pay"): {} for name in ("moved", "early", "late")}
    times = {(name, "pay"): 0 for name in ("waiting", "moved", "early", "late", "ended")}
    variables_of_loop(
        monkeypatch, queue=queue, function_cache={"pay"}, received_triggers=triggers, receive_times=times
    )
    loop_tables.ExecutorTables().remove(lambda name, *_: name in ("moved", "declined", "late"))
    assert queue == {"pay": {"waiting": "schedule"}}
    assert (list(triggers), list(times)) == ([("early", "pay")], [("waiting", "pay"), ("early", "pay")])


def test_the_statistics_count_the_unfinished_calls(monkeypatch):
    arrived = {"steady": 200, "burst": 2}
    variables_of_loop(monkeypatch, call_frequency=arrived)
    loop_tables.raise_call_counts({"steady": 3, "burst": 1200, "deleted": 5})
    assert arrived == {"steady": 200, "burst": 1200}


def test_a_dead_executor_is_forgotten_unless_it_has_the_only_pin_of_a_function():
    clock = SimpleNamespace(now=1.0)
    membership = Membership(lambda: clock.now)
    only = ("127.0.0.4", 0)
    pins, free = {"pay": [OLD, NEW], "ship": [only]}, {OLD, NEW}
    policy = policy_with(
        membership,
        Deployments(None, None),
        function_locations=pins,
        unpinned_cpu_executors=free,
        unpinned_gpu_executors=set(),
        update_function_locations=lambda new: pins["pay"].extend(new),
    )
    for second in range(100):
        clock.now += 1
        for ip, _ in [NEW] if second else [OLD, NEW, only]:
            report = Report(f"{ip}:0", True, incarnation=ip)
            membership.note_report(report, ip.encode())
            membership.note_report(report._replace(is_committer=True), ip.encode())
        membership.find_deaths(lambda socket: socket == NEW[0].encode(), bool)
        policy.forget_dead(90)
    # Another scheduler still lists the executor.
    policy.update_function_locations([SimpleNamespace(name="pay", ip=OLD[0], tid=0)])
    assert (pins, free, membership.dead) == ({"pay": [NEW], "ship": [only]}, {NEW}, {"127.0.0.4:0"})


def test_an_unchanged_status_does_not_walk_the_functions():
    processed = []
    policy = policy_with(
        Membership(time.monotonic),
        Deployments(None, None),
        function_locations={},
        local=False,
        process_status=processed.append,
    )
    for functions in ["pay"], ["pay"], ["pay", "ship"], [], []:
        policy.process_status(SimpleNamespace(ip=OLD[0], tid=0, running=True, functions=functions))
    # A status without functions says that the executor is free again.
    assert [status.functions for status in processed] == [["pay"], ["pay", "ship"], [], []]
