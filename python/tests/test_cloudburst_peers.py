"""The deletion of a DAG reaches all schedulers."""

from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
import zmq

from aft_cloudburst._scheduler.pins.deployments import Deployments

FIRST, SECOND = "127.0.0.1", "127.0.0.2"


class Response(SimpleNamespace):
    def SerializeToString(self):  # noqa: N802
        return b"ok"

    @classmethod
    def FromString(cls, data):  # noqa: N802
        return cls(success=data == b"ok")


class Scheduler:
    """The parts of Cloudburst's main loop that delete a DAG."""

    def __init__(self, ip, port):
        self.dags = {"shop": (SimpleNamespace(functions=[SimpleNamespace(name="pay")]), ())}
        self.unpinned = []
        server = SimpleNamespace(DAG_DELETE_PORT=port)
        self.deployments = Deployments(server, SimpleNamespace(GenericResponse=Response), ip)
        self.deployments.peers.noting_lists(lambda *_: {FIRST, SECOND})(None, False)

    def _delete(self, socket, dags, policy, call_counts):
        name = socket.recv_string()
        if name in dags:
            self.unpinned.append(name)
        socket.send(b"ok" if dags.pop(name, None) else b"no such DAG")

    def serve(self, socket):
        self.deployments.noting_deletions(self._delete)(socket, self.dags, None, {"pay": 0})

    def delete(self, name):
        answers = []
        self.serve(SimpleNamespace(recv_string=lambda: name, send=answers.append))
        return answers


@pytest.fixture
def listener():
    with zmq.Context.instance().socket(zmq.REP) as socket:
        socket.linger = 0
        socket.rcvtimeo = 60_000
        yield socket, socket.bind_to_random_port(f"tcp://{SECOND}")


def test_another_scheduler_drops_the_dag_and_ends_no_executor(listener, caplog, monkeypatch):
    monkeypatch.setattr("aft_cloudburst._scheduler.pins.peers._ANSWER_MS", 60_000)
    socket, port = listener
    first, second = Scheduler(FIRST, port), Scheduler(SECOND, port)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(second.serve, socket)
        assert first.delete("shop") == [b"ok"]
    assert (first.dags, second.dags, first.unpinned, second.unpinned) == ({}, {}, ["shop"], [])
    assert (second.deployments.deleted, caplog.messages) == ({"pay"}, [])
    assert second.delete("shop") + second.delete("shop") == [b"ok", b"no such DAG"]

    for functions, deleted in (["pay"], {"pay"}), ([], {"pay"}), (["pay"], set()):
        second.deployments.note_report(SimpleNamespace(ip=FIRST, tid=0, functions=functions))
        assert second.deployments.deleted == deleted


@pytest.mark.parametrize("cause", ["stale report", "late report", "registration"])
def test_only_a_stale_report_cannot_bring_a_dag_back(listener, monkeypatch, cause):
    monkeypatch.setattr("aft_cloudburst._scheduler.pins.peers._ANSWER_MS", 10)
    barred_s = 0 if cause == "late report" else 600
    monkeypatch.setattr("aft_cloudburst._scheduler.pins.deployments._STALE_REPORTS_S", barred_s)
    scheduler = Scheduler(FIRST, listener[1])
    before = dict(scheduler.dags)
    scheduler.delete("shop")
    if cause == "registration":
        scheduler.deployments.note_pin("shop", "pay")
    scheduler.dags.update(before)
    scheduler.deployments.undo_stale_report()
    assert scheduler.dags == ({} if cause == "stale report" else before)


def test_a_silent_scheduler_gets_a_warning(listener, caplog, monkeypatch):
    monkeypatch.setattr("aft_cloudburst._scheduler.pins.peers._ANSWER_MS", 10)
    assert Scheduler(FIRST, listener[1]).delete("shop") == [b"ok"]
    assert f"the scheduler {SECOND} may keep the DAG 'shop'" in caplog.text
