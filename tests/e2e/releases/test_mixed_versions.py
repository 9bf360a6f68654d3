"""The rolling upgrade from the last release, whose program `scripts/test-upgrade` builds."""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from operator import methodcaller
from pathlib import Path

import aft
import pytest

from anna import Reader, Server
from children import SHARED, Stores, options_of
from cluster import at, on_this_machine
from daemon import BINARY, Daemon, Served, until
from ports import free_port
from redis_server import Redis
from releases import LAST, ROOT, extract, start_program
from restarts import PATIENCE_S, Load, Site, sites_on
from retirement import EMPTIED, Sidecars

OLD, NEW = os.environ.get("AFT_PREVIOUS_BIN", ""), BINARY

pytestmark = [
    pytest.mark.skipif(not OLD, reason="AFT_PREVIOUS_BIN names no older aft: run scripts/test-upgrade"),
    pytest.mark.usefixtures("client_of_any_release"),
]


class Mixed:
    """A manager and three nodes on one Redis. All begin with the old program."""

    def __init__(
        self, launch: Callable[..., Daemon], place: Path, cleanup: contextlib.ExitStack
    ) -> None:
        self._place, self._cleanup = place, cleanup
        self._redis = Redis(place).start()
        cleanup.callback(self._redis.kill)
        self.address = on_this_machine(1)[0][0]
        self.manager = self._start_manager(OLD)
        self.sites = sites_on(self._redis, launch, [OLD] * 3, "--manager", self.address)

    def serve(self, program: str, role: str, *options: str) -> Served:
        served = Served(self._place / f"{role}.log", [role, *options], program=program)
        self._cleanup.callback(served.kill)
        return served.wait_until_ready()

    def restart_manager(self, program: str) -> None:
        assert self.manager.terminate(PATIENCE_S) == 0
        self.manager = self._start_manager(program)

    def wait_until_all_know_each_other(self) -> None:
        until(lambda: len(self.manager.status()["cluster"]["nodes"]) == len(self.sites), PATIENCE_S)

        def live_members() -> set[int]:
            return {site.daemon.status()["node"]["members_live"] for site in self.sites}

        until(lambda: live_members() == {len(self.sites) - 1}, PATIENCE_S)

    def assert_all_messages_were_understood(self) -> None:
        assert self.manager.status()["cluster"]["bad_messages"] == 0
        for site in self.sites:
            assert site.daemon.counter("aft_peer_messages_bad_total") == 0

    def _start_manager(self, program: str) -> Served:
        store = ("--storage", "redis", "--redis-url", self._redis.url)
        return self.serve(program, "manager", *at(self.address), *store)


@pytest.fixture
def mixed(launch: Callable[..., Daemon], place: Path) -> Iterator[Mixed]:
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed")
    with contextlib.ExitStack() as cleanup:
        yield Mixed(launch, place, cleanup)


def test_a_rolling_upgrade_and_its_rollback_cause_no_error(mixed: Mixed) -> None:
    mixed.wait_until_all_know_each_other()
    with Load(mixed.sites) as load:

        def check() -> None:
            mixed.wait_until_all_know_each_other()
            load.wait_for_progress()
            mixed.assert_all_messages_were_understood()

        mixed.restart_manager(NEW)
        check()
        for program, site in itertools.product([NEW, OLD], mixed.sites):
            site.restart(program)
            check()
        mixed.restart_manager(OLD)
        check()


@pytest.mark.parametrize("manager", [OLD, NEW], ids=["old manager", "new manager"])
def test_old_and_new_nodes_work_together(mixed: Mixed, manager: str) -> None:
    old, new, _ = mixed.sites
    mixed.restart_manager(manager)
    new.restart(NEW)
    mixed.wait_until_all_know_each_other()
    for first, second in itertools.permutations([old, new]):
        assert_gossip_arrives(first, second)
        assert_a_chain_commits(first, second)
    mixed.assert_all_messages_were_understood()


def assert_gossip_arrives(sender: Site, receiver: Site) -> None:
    """The receiver would also find the commit in the store, so its status must show the gossip."""
    key = f"gossip/{sender.name}"
    with sender.client() as writer, receiver.client() as reader:
        writer.run(lambda txn: txn.put(key, b"1"))
        told = sender.daemon.status()["node"]["commits_told"]

        def is_heard() -> bool:
            heard = receiver.daemon.status()["node"]["heard"]
            return any(one["node"] == sender.name and one["complete_to"] >= told > 0 for one in heard)

        until(is_heard, PATIENCE_S)
        until(lambda: reader.run(lambda txn: txn.get(key)).value, PATIENCE_S)


def assert_a_chain_commits(first: Site, second: Site) -> None:
    """Each node reads what the other has written, and the second one commits both writes."""
    keys = [f"dag/{first.name}/{number}" for number in (1, 2)]
    with first.client() as here, second.client() as there:

        def dag(name: str) -> aft.Uncommitted[None]:
            with here.step(id=name, name="source") as source:
                source.put(keys[0], b"first")
            with there.step(source.token, name="middle") as middle:
                middle.put(keys[1], middle[keys[0]] + b" second")
            with here.step(middle.token, name="sink") as sink:
                assert sink[keys[1]] == b"first second"
            return aft.Uncommitted(None, sink.token)

        done = there.run_dag(dag, isolation="update-atomic")
        assert done.token is not None
        found = here.run(lambda txn: txn.get_many(keys), after=done.token).value
        assert found == {keys[0]: b"first", keys[1]: b"first second"}
        assert here.run(lambda txn: pytest.fail("the id ran again"), id=done.id).replayed


def test_a_chain_commits_at_its_first_try_while_its_nodes_are_upgraded(mixed: Mixed) -> None:
    mixed.wait_until_all_know_each_other()
    count = methodcaller("increment", "functions")
    with mixed.sites[0].client() as client:
        token = begin_on(client, count)
    for site, program in itertools.product(mixed.sites, [None, NEW]):
        if program:
            site.restart(program)
        with site.client() as client:
            token = step_on(client, token, "count", count)
    with mixed.sites[0].client() as client:
        client.finish(token, lambda _: None)
        assert client.get("functions") == b"7"


@pytest.mark.parametrize("program", [OLD, NEW], ids=["old sidecar", "new sidecar"])
def test_a_chain_passes_a_client_of_the_last_release(launch, place, program):
    site, tree = Site(launch, "node", program=program), extract(LAST, place / "release", "python")
    count = methodcaller("add", "functions", 1)
    with site.client() as client, start_program(tree, "one_step.py", site.daemon.ipc) as old:
        token, _ = old.communicate(f"{begin_on(client, count)}\n")
        client.finish(token.strip(), lambda last: count(last))
        assert client.get("functions") == b"3"


@pytest.fixture(params=SHARED)
def old_and_new(request, stores):
    """The clients of an old and a new child on one store."""
    url = stores.url(request.param)
    clients = (aft.start(url, program=program, deadline=PATIENCE_S) for program in (OLD, NEW))
    return dict(zip(["old", "new"], map(stores.stack.enter_context, clients), strict=True))


def step_on(client, tokens, name, *works, **options):
    with client.step(tokens, name=name, **options) as txn:
        for work in works:
            work(txn)
    return txn.token


def begin_on(client, *works, **options):
    return step_on(client, None, "first", *works, id=aft.new_id(), **options)


@pytest.mark.parametrize("size", [10, 10_000], ids=["in the token", "staged"])
def test_each_function_of_a_fork_may_run_on_either_release(old_and_new, size):
    for releases in itertools.product(old_and_new, repeat=5):
        first, left, right, merging, last = map(old_and_new.get, releases)
        prefix = "-".join(releases)
        small = {f"{prefix}/small/{number}": os.urandom(100) for number in range(size // 100)}
        values = {f"{prefix}/{name}": os.urandom(size) for name in ("first", "left", "right")}
        puts = [methodcaller("put", *pair) for pair in values.items()]
        count = methodcaller("add", f"{prefix}/count", 1)
        root = begin_on(first, puts[0], count, methodcaller("put_many", small))
        branches = [
            step_on(left, root, "left", puts[1], count),
            step_on(right, root, "right", puts[2], count),
        ]
        last.finish(step_on(merging, branches, "merge", count), lambda _: None)
        assert dict(last.items(prefix)) == small | values | {f"{prefix}/count": b"4"}, prefix


def test_both_releases_keep_the_guards_in_each_others_tokens(old_and_new):
    read, write = methodcaller("get", "stock"), methodcaller("put", "stock", b"0")
    for first, second, last in itertools.product(old_and_new.values(), repeat=3):
        root = begin_on(first, read, isolation="update-atomic")
        branches = [step_on(first, root, "left", write), step_on(second, root, "right", write)]
        with pytest.raises(aft.ParallelWrites):
            last.finish(branches, lambda _: None)
        outdated = step_on(second, begin_on(first, read, isolation="update-atomic"), "write", write)
        last.put("stock", b"5")
        with pytest.raises(aft.Conflict):
            last.finish(outdated, lambda _: None)


@pytest.mark.parametrize("method", ["increment", "add"])
def test_each_release_finishes_the_counting_chain_of_the_other(old_and_new, method):
    for first, last in itertools.permutations(old_and_new.values()):
        token = begin_on(first, methodcaller(method, "count", 1))
        last.finish(token, lambda txn: getattr(txn, method)("count", 1))
    assert last.get("count") == b"4"


@pytest.mark.parametrize("program", [OLD, NEW], ids=["old", "new"])
def test_a_load_balancer_names_old_and_new_nodes(mixed: Mixed, program: str) -> None:
    mixed.sites[0].restart(NEW)
    options = (*at(on_this_machine(1)[0][0]), "--manager", mixed.address, "--http", "127.0.0.1:0")
    balancer = mixed.serve(program, "lb", *options)

    def live_nodes() -> int:
        with urllib.request.urlopen(f"{balancer.url('http')}/v1/nodes", timeout=PATIENCE_S) as answer:
            return int(answer.read().count(b'"live"'))

    until(lambda: live_nodes() == len(mixed.sites), PATIENCE_S)


def test_an_embedded_store_goes_to_the_new_version_and_back(launch: Callable[..., Daemon]) -> None:
    site = Site(launch, "embedded", program=OLD)
    with Load([site]) as load, site.client() as client:
        for number, program in enumerate([NEW, OLD]):
            leave_traces(client, number)
            site.restart(program)
            assert_traces(client, number)
            load.wait_for_progress()


@pytest.mark.parametrize("way", ["call", "grpc", "http"])
def test_the_current_client_refuses_the_old_sidecar(launch, monkeypatch, way):
    monkeypatch.undo()
    site = Site(launch, "embedded", program=OLD)
    with site.client(way) as client, pytest.raises(aft.Unsupported, match="or newer"):
        client.run(lambda txn: txn.put("key", b"1"))


def leave_traces(client: aft.Client, number: int) -> None:
    """Store one of each: a value, a deleted key, a value that expires, a message, and an outcome."""

    def write(txn: aft.Transaction) -> int:
        txn.put(f"{number}/kept", b"1")
        txn.put(f"{number}/expires", b"2", ttl=86_400)
        txn.delete(f"{number}/deleted")
        txn.emit(f"topic{number}", b"3")
        return 4

    client.run(lambda txn: txn.put(f"{number}/deleted", b"0"))
    client.run(write, id=f"traces-{number}", isolation="serializable")


def assert_traces(client: aft.Client, number: int) -> None:
    assert dict(client.items(f"{number}/")) == {f"{number}/expires": b"2", f"{number}/kept": b"1"}
    assert [message.payload for message in client.consume(f"topic{number}", "test")] == [b"3"]
    assert client.run(lambda txn: 0, id=f"traces-{number}").value == 4


@pytest.mark.parametrize("kind", SHARED)
@pytest.mark.parametrize("is_shared", [False, True], ids=["one consumer", "shared"])
def test_old_and_new_consumers_handle_each_message_once(
    launch: Callable[..., Daemon], stores: Stores, kind: str, is_shared: bool
) -> None:
    url, sent = stores.url(kind), itertools.count()

    def client_of(program: str, name: str, *options: str) -> aft.Client:
        sidecar = launch(*options_of(url), *options, name=name, program=program).wait_until_ready()
        return stores.stack.enter_context(aft.Client(sidecar.ipc, deadline=PATIENCE_S))

    def send(client: aft.Client) -> None:
        for number in itertools.islice(sent, 30):
            client.run(lambda txn, n=number: txn.emit("jobs", b"%d" % n, key=[None, "a", "b"][n % 3]))

    def work(client: aft.Client, most: int | None = None) -> None:
        for message in itertools.islice(client.consume("jobs", "g", wait=2, lease=2), most):
            with contextlib.suppress(aft.UnexpectedValue):
                key = f"done/{int(message.payload)}"
                client.run(lambda txn, it=message, key=key: (txn.ack(it), txn.increment(key, 1)))

    old = [client_of(OLD, "old"), client_of(OLD, "old-child", "--ephemeral")]
    old[0].declare_group("jobs", "g", shared=is_shared)
    send(old[0])
    work(old[0], 10)
    new = [client_of(NEW, "new"), client_of(NEW, "new-child", "--ephemeral")]

    def has_handled_all() -> bool:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(work, old + new))
        return not new[1].groups("jobs")[0].backlog

    with ThreadPoolExecutor(1) as sender:
        sending = sender.submit(lambda: [send(client) for client in old + new])
        has_handled_all()
        sending.result()
    until(has_handled_all, 120)
    assert dict(new[1].items("done/")) == {f"done/{number}": b"1" for number in range(150)}


@pytest.mark.parametrize("kind", SHARED)
def test_old_and_new_workers_share_jobs_and_a_schedule(
    launch: Callable[..., Daemon], stores: Stores, place: Path, kind: str
) -> None:
    options = (*options_of(stores.url(kind)), "--ephemeral")
    old = launch(*options, name="old", program=OLD).wait_until_ready()
    new = launch(*options, name="new", program=NEW).wait_until_ready()
    last = extract(LAST, place / "release", "python")
    with contextlib.ExitStack() as stack, aft.Client(new.ipc, deadline=PATIENCE_S) as client:
        pairs = [(last, old.ipc), (last, new.ipc), (ROOT, new.ipc)]
        workers = [stack.enter_context(start_program(tree, "worker.py", ipc)) for tree, ipc in pairs]
        until(lambda: len(list(client.items("ticks/"))) >= 3, PATIENCE_S)
        payloads = [b"no number", *(b"%d" % number for number in range(40))]
        client.run(lambda txn: [txn.emit("pay", data, key=chr(data[-1])) for data in payloads])
        until(lambda: not client.groups("pay")[0].backlog, 120)
        assert [count for _, count in client.items("done/")] == [b"1"] * 40
        assert {count for _, count in client.items("ticks/")} == {b"1"}
        (letter,) = client.peek("pay", "shop", dead_letters=True)
    assert [worker.returncode for worker in workers] == [0] * 3
    with aft.Client(old.ipc, deadline=PATIENCE_S) as client:
        (delivered,) = client.consume("pay.dead", "shop")
    assert delivered.idempotency_key == letter.idempotency_key != letter.id


def test_an_old_worker_on_a_new_sidecar_runs_two_copies_of_a_hung_message(
    launch: Callable[..., Daemon], place: Path
) -> None:
    site, tree = Site(launch, "new"), extract(LAST, place / "release", "python")
    with site.client() as client, start_program(tree, "worker.py", site.daemon.ipc):
        client.run(lambda txn: txn.emit("call", b""))
        until(lambda: any(group.dead_letters for group in client.groups("call")), 120)
        assert (client.get("copies"), client.groups("call")[0].overdue) == (b"2", 2)


@pytest.mark.parametrize("way", ["call", "grpc"])
def test_after_a_rollback_a_chain_commits(start, launch, way):
    options = ("--grpc", f"127.0.0.1:{free_port()}")
    daemon = start(*options)
    with aft.Client(daemon.ipc if way == "call" else daemon.url(way)) as client:
        client.put("balance", b"100")
        daemon.terminate()
        launch(*options, program=OLD).wait_until_ready()

        def order(order_id):
            with client.step(id=order_id, name="reserve") as txn:
                txn.put("balance", b"90")
            client.finish(txn.token, lambda txn: None)

        client.run_dag(order)
        assert client.get("balance") == b"90"


def test_on_anna_an_old_sidecar_outlasts_a_pause_and_reads_what_retired_logs_had(launch):
    def put(sidecar, key):
        with aft.Client(sidecar.ipc, deadline=PATIENCE_S) as client:
            client.run(lambda txn: txn.put(key, b"1"))

    with contextlib.ExitStack() as stack:
        server = Server()
        stack.callback(server.kill)
        sidecars = Sidecars(server, stack.enter_context(Reader(server.routing)), launch)
        paused, ended, killed = (sidecars.start(program) for program in (OLD, OLD, NEW))
        for key, sidecar in {"paused": paused, "ended": ended, "killed": killed}.items():
            put(sidecar, key)
        paused.pause()
        assert ended.terminate() == 0
        killed.kill()
        staying = sidecars.start(NEW)
        until(lambda: all(set(sidecars.seals(one)) == {EMPTIED} for one in (ended, killed)), 120)
        paused.resume()
        put(paused, "resumed")
        keys = ["paused", "ended", "killed", "resumed"]
        for reader in (paused, staying, sidecars.start(OLD), sidecars.start(NEW)):
            with aft.Client(reader.ipc, deadline=PATIENCE_S) as client:
                assert [client.get(key, fresh=True) for key in keys] == [b"1"] * len(keys)
            assert reader.counter("aft_store_data_lost") == 0
