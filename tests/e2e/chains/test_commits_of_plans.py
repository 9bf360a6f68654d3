"""A call sees what its plan has committed before the call, on each platform."""

import pickle
from concurrent.futures import Future, ThreadPoolExecutor

import aft
import pytest
from aft import dag
from aft.testing import FakeAft


@dag.function
def read(txn, key):
    return txn.get(key)


class Pickling:
    """Carries tasks as a pool of processes does, and keeps them."""

    def __init__(self, client):
        self.client = client
        self.tasks = []

    def start(self, task):
        self.tasks.append(pickle.loads(pickle.dumps(task)))
        future = Future()
        future.set_result(self.tasks[-1].run(self.client))
        return future


class PicklingReplies:
    """Runs each task with the next client."""

    def __init__(self, clients):
        self.clients = clients

    def start(self, task):
        future = Future()
        future.set_result(pickle.loads(pickle.dumps(task.run(next(self.clients)))))
        return future


@pytest.fixture
def nodes(cluster_of):
    """Two nodes that learn each other's commits late, unless a session names them."""
    return cluster_of(2, "--gossip-interval", "2s", "--anna-isolation")


@pytest.fixture
def of_plan(nodes):
    return nodes[0].client


@pytest.fixture
def of_worker(nodes):
    return nodes[1].client


@pytest.fixture(params=["Local", "pickle", "JSON"])
def on(request, of_worker):
    with dag.Invoker(dag.Handler(read, client=of_worker)) as invoker:
        yield {"Local": dag.Local(of_worker), "pickle": Pickling(of_worker), "JSON": invoker}[
            request.param
        ]


@pytest.mark.parametrize("write", ["put", "run", "put of a second client", "run of a second client"])
def test_a_call_reads_what_its_plan_has_written(nodes, of_plan, on, write, caplog):
    key = aft.new_id()

    def upload(data):
        with aft.Client(nodes[0].daemon.ipc) as second:
            writer = second if "second" in write else of_plan
            if write.startswith("put"):
                writer.put(key, data)
            else:
                writer.run(lambda txn: txn.put(key, data), id=aft.new_id())

    def plan():
        upload(b"new")
        return [dag.call(read, key), dag.call(read, key)]

    upload(b"old")
    assert dag.run(plan, client=of_plan, on=on).value == [b"new", b"new"]
    assert not caplog.records


def test_a_call_reads_more_uploads_than_a_token_names(of_plan, of_worker, on):
    keys = [aft.new_id() for _ in range(70)]
    of_worker.put_many(dict.fromkeys(keys, b"old"))

    def plan():
        for key in keys:
            of_plan.put(key, key.encode())
        return [dag.call(read, key) for key in (keys[0], keys[35], keys[-1])]

    values = dag.run(plan, client=of_plan, on=on).value
    assert values == [key.encode() for key in (keys[0], keys[35], keys[-1])]


def test_the_commits_of_other_threads_and_clients_stay_behind(of_plan, of_worker, tmp_path):
    on = Pickling(of_worker)

    def plan(threads, other):
        threads.submit(of_plan.put, "busy", b"1").result()
        other.put("audit", b"1")
        return dag.call(read, "lamp")

    with ThreadPoolExecutor(1) as threads, aft.start(tmp_path) as other:
        dag.run(plan, threads, other, client=of_plan, on=on)
    assert [task.after for task in on.tasks] == [None]


@pytest.mark.parametrize("after", [1 << 40, {}, "no token"])
def test_a_handler_refuses_an_event_with_a_wrong_session(after):
    client = FakeAft().client()
    handler = dag.Handler(read, client=client)
    invoker = dag.Invoker(lambda event: handler({**event, "after": after}))
    with invoker, pytest.raises(aft.InvalidRequest, match="token"):
        dag.run(lambda: dag.call(read, "lamp"), client=client, on=invoker)


def test_a_call_sees_a_commit_that_a_second_client_has_found(nodes, of_plan, on):
    key = aft.new_id()

    def upload(client):
        return client.run(lambda txn: txn.put(key, b"new"), id=key)

    def plan(second):
        with ThreadPoolExecutor(1) as duplicate:
            duplicate.submit(upload, of_plan).result()
        assert upload(second).replayed
        return dag.call(read, key)

    of_plan.put(key, b"old")
    with aft.Client(nodes[0].daemon.ipc) as second:
        assert dag.run(plan, second, client=of_plan, on=on).value == b"new"


@pytest.mark.parametrize("check", ["put_if_absent", "setdefault", "lock"])
def test_a_call_sees_what_a_check_of_its_plan_has_relied_on(of_plan, on, check):
    key = aft.new_id()

    def plan():
        with ThreadPoolExecutor(1) as rival:
            rival.submit(of_plan.put, key, b"new").result()
        if check == "lock":
            with of_plan.lock(key):
                return dag.call(read, key).result()
        if check == "put_if_absent":
            assert not of_plan.put_if_absent(key, b"mine")
        else:
            assert of_plan.map("").setdefault(key, b"mine") == b"new"
        return dag.call(read, key)

    of_plan.put(key, b"old")
    assert dag.run(plan, client=of_plan, on=on).value == b"new"


def test_a_function_sees_what_its_client_commits_beside_it(daemon):
    with aft.Client(daemon.ipc) as client:

        @client.function
        def bill(txn):
            client.put("price", b"30")
            return txn.get("price")

        client.put("price", b"10")
        assert dag.run(lambda: dag.call(bill), client=client).value == b"30"


@pytest.mark.parametrize("platform", ["Local", "pickle", "JSON"])
@pytest.mark.parametrize("write", ["put", "lost put_if_absent"])
def test_later_calls_see_what_a_function_has_committed_beside(of_plan, of_worker, platform, write):
    key = aft.new_id()

    @dag.function
    def upload(txn):
        if write == "put":
            of_worker.put(key, b"new")
        else:
            with ThreadPoolExecutor(1) as rival:
                rival.submit(of_worker.put, key, b"new").result()
            assert not of_worker.put_if_absent(key, b"mine")

    def plan():
        dag.call(upload).result()
        assert write != "put" or of_plan.get(key) == b"new"
        return [dag.call(read, key), dag.call(read, key)]

    clients = iter([of_worker, of_plan, of_plan])

    of_plan.put(key, b"old")
    with dag.Invoker(lambda event: dag.Handler(upload, read, client=next(clients))(event)) as invoker:
        on = {
            "Local": dag.Local(of_worker, of_plan, of_plan),
            "pickle": PicklingReplies(clients),
            "JSON": invoker,
        }
        assert dag.run(plan, client=of_plan, on=on[platform]).value == [b"new", b"new"]


@pytest.mark.parametrize("platform", ["Local", "pickle", "JSON"])
def test_a_plan_sees_the_side_commit_of_a_function_that_raises(of_plan, of_worker, platform):
    key, seen = aft.new_id(), []

    @dag.function
    def charge(txn):
        of_worker.put(key, b"new")
        raise ValueError("declined")

    def plan():
        try:
            dag.call(charge).result()
        finally:
            seen.append(of_plan.get(key))

    of_plan.put(key, b"old")
    with dag.Invoker(dag.Handler(charge, client=of_worker)) as invoker:
        on = {
            "Local": dag.Local(of_worker),
            "pickle": PicklingReplies(iter([of_worker])),
            "JSON": invoker,
        }
        with pytest.raises((ValueError, dag.FunctionFailed), match="declined"):
            dag.run(plan, client=of_plan, on=on[platform])
    assert seen == [b"new"]
