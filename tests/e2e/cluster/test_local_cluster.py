"""`aft cluster` as operators use it, with the examples that need a cluster."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import aft
import pytest

from daemon import BINARY, until
from local_cluster import LocalCluster, column
from manifests import program

ROOT = Path(__file__).parents[3]
WAIT_S = 120


@pytest.fixture
def local(place: Path) -> Iterator[LocalCluster]:
    cluster = LocalCluster(place / "c")
    yield cluster
    cluster.run(BINARY, "cluster", "down")


def test_a_cluster_is_run(local: LocalCluster) -> None:
    first = local.nodes("up")
    assert column(first, "node") == [1, 2, 3]
    for name, says in (
        ("chain.py", "node 3 reads all three"),
        ("fan_in.py", "at try 2"),
        ("session.py", "with it none"),
    ):
        ended = local.run(sys.executable, "-W", "error", str(ROOT / "python/examples" / name))
        assert (ended.returncode, ended.stderr) == (0, "")
        assert says in ended.stdout
    assert column(local.nodes("up"), "pid") == column(first, "pid"), "a running cluster stays as it is"
    assert column(local.nodes("kill", "2"), "pid") == [first[0]["pid"], None, first[2]["pid"]]
    table = local.run(BINARY, "cluster", "status").stdout.splitlines()
    assert table[2].split()[:3] == ["2", "dead", first[1]["address"]]
    assert "does not run" in local.refusal("kill", "2")
    # The offset is that of `up`, even if a later shell has another one in its environment.
    del local.environment["AFT_CLUSTER_OFFSET"]
    again = local.nodes("restart", "2")
    assert column(again, "address") == column(first, "address")
    assert local.nodes("restart", "3")[2]["pid"] not in (None, first[2]["pid"])
    ended = local.run(sys.executable, str(ROOT / "python/examples/chain.py"))
    assert ended.returncode == 0, ended.stderr
    assert len(local.processes()) == 5, "the store, three sidecars and the trimmer of their logs"
    assert local.nodes("down") == []
    assert local.processes() == []
    assert not local.directory.exists()


def test_the_example_for_the_six_sockets_aborts_commits_and_replays(local: LocalCluster) -> None:
    local.nodes("up", "2", "--store", "anna")
    local.environment["AFT_BIN"] = str(BINARY)
    ended = local.run(sys.executable, "-W", "error", str(ROOT / "python/examples/six_sockets.py"))
    assert (ended.returncode, ended.stderr) == (0, "")
    outcomes = [line.removeprefix("the order ") for line in ended.stdout.splitlines()]
    assert outcomes == ["is aborted", "ships b'lamp'", "has taken effect before"]


def test_the_quick_start_counts_faults_only_without_transactions(place: Path) -> None:
    cluster = LocalCluster(place)
    cluster.environment |= {"AFT_BIN": str(BINARY), "TMPDIR": str(place)}
    ended = cluster.run(sys.executable, str(ROOT / "python/examples/three_nodes/orders.py"))
    assert ended.returncode == 0, ended.stderr
    rows = [line.split() for line in ended.stdout.splitlines()[-3:]]
    assert {row[0]: row[-1] for row in rows} == {"fractured": "0", "doubled": "0", "lost": "0"}
    assert sum(int(row[-2]) for row in rows) > 0
    assert (cluster.processes(), list(place.iterdir())) == ([], [])


def test_a_cluster_on_redis_supports_isolation_and_keeps_its_data(local: LocalCluster) -> None:
    program("redis-server")
    local.nodes("up", "1")
    with aft.Client(local.directory / "1/ipc", deadline=WAIT_S) as client:
        client.run(lambda txn: txn.put("alice", txn.get("alice") or b"1"), isolation="serializable")
    local.nodes("restart", "1")
    assert local.succeeds(1, "get", "alice")
    assert "exists already" in local.refusal("up", "--store", "anna")


def test_the_default_directory_is_among_the_users_state_and_redis_syncs_each_commit(local, place):
    program("redis-server")
    del local.environment["AFT_CLUSTER_DIR"]
    local.environment["XDG_STATE_HOME"] = str(place / "state")
    try:
        assert local.run(BINARY, "cluster", "up", "1").returncode == 0
        assert "appendfsync always" in (place / "state/aft/cluster/store/redis.conf").read_text()
    finally:
        local.run(BINARY, "cluster", "down")


def test_a_cluster_on_anna_counts_with_isolation(local):
    assert "Redis has all" in local.refusal("up", "--store", "redis", "--anna-isolation")
    local.nodes("up", "2", "--store", "anna")
    assert "keeps them" in local.refusal("up", "--anna-isolation=false")
    local.nodes("restart", "1")
    for node in 1, 2:
        with aft.Client(local.directory / f"{node}/ipc", deadline=WAIT_S) as client:
            assert client.run(lambda txn: txn.increment("count")).value == node


def test_the_advice_after_a_refused_addition_works(local):
    advice = "aft cluster up --anna-isolation"
    local.nodes("up", "1", "--anna-isolation=false")
    local.nodes("restart", "1")
    with aft.Client(local.directory / "1/ipc", deadline=WAIT_S) as client:
        client.put("count", b"5")
        with pytest.raises(aft.Unsupported, match=advice) as refused:
            client.run(lambda txn: txn.add("count", 1))
    assert "another store" not in str(refused.value)
    local.nodes(*advice.split()[2:])
    with aft.Client(local.directory / "1/ipc", deadline=WAIT_S) as client:
        client.run(lambda txn: txn.add("count", 1))
        assert client.get("count") == b"6"


def test_nodes_come_and_go_while_a_counter_stays_exact(local):
    def count(node):
        with aft.Client(local.directory / f"{node}/ipc", deadline=WAIT_S) as client:
            return client.run(lambda txn: txn.increment("count")).value

    def keep_counting():
        return [count(1) for _ in iter(is_over.is_set, True)]

    def await_peers(*counts):
        until(lambda: column(local.nodes("status"), "live_peers") == list(counts), WAIT_S)

    first = local.nodes("up", "1", "--anna-isolation")
    is_over = threading.Event()
    with ThreadPoolExecutor() as pool:
        counting = pool.submit(keep_counting)
        try:
            assert local.nodes("up", "2")[0]["pid"] == first[0]["pid"]
            assert column(local.nodes("add"), "state") == ["up"] * 3
            await_peers(2, 2, 2)
            counts = [count(2), count(3)]
            assert column(local.nodes("drain", "2"), "state") == ["up", "drained", "up"]
            assert column(local.nodes("up"), "state") == ["up", "drained", "up"]
            assert "aft cluster drain" in local.refusal("up", "1")
            await_peers(1, None, 1)
            assert column(local.nodes("up", "3"), "state") == ["up"] * 3
            await_peers(2, 2, 2)
            counts.append(count(2))
        finally:
            is_over.set()
    counts += counting.result()
    assert sorted(counts) == list(range(1, len(counts) + 1))


def test_a_cluster_without_redis_keeps_its_anna(local: LocalCluster) -> None:
    path, local.environment["PATH"] = local.environment["PATH"], "/nonexistent"
    assert "install Redis" in local.refusal("up", "1", "--store", "redis")
    local.nodes("up", "1")
    # A release writes no such field.
    state = json.loads((local.directory / "cluster.json").read_text())
    del state["redis"]
    (local.directory / "cluster.json").write_text(json.dumps(state))
    local.environment["PATH"] = path
    local.nodes("restart", "1")
    assert 'storage="anna' in (local.directory / "1/ready").read_text()


def test_what_is_wrong_is_said(local: LocalCluster) -> None:
    assert "nothing is up" in local.refusal("status")
    assert local.run(BINARY, "cluster", "down").stdout == "nothing is up\n"
    assert "'many'" in local.refusal("up", "many")
    assert (
        f"export AFT_IPC_DIR={local.directory}/1/ipc" in local.run(BINARY, "cluster", "up", "1").stdout
    )
    assert "no other node runs" in local.refusal("drain", "1")
    assert "without --cloudburst" in local.refusal("kill", "scheduler")
    assert "without Cloudburst" in local.refusal("up", "--cloudburst")
    assert "from 1 to 1" in local.refusal("kill", "2")
    reason = "up --namespaces" if os.geteuid() == 0 else "only root"
    assert reason in local.refusal("partition", "1")


def test_what_cannot_be_started_leaves_nothing(local: LocalCluster) -> None:
    assert "port-offset" in local.refusal("up", "2", "--port-offset", "60000"), "the node's own error"
    assert local.processes() == []
    assert not local.directory.exists()


def test_a_directory_with_other_files_is_left_alone(local: LocalCluster) -> None:
    (local.directory / "1").mkdir(parents=True)
    assert "is not empty" in local.refusal("up")
    assert local.nodes("down") == []
    assert (local.directory / "1").exists()
    local.directory.chmod(0o777)
    assert "all users may write" in local.refusal("down")


def test_a_process_with_a_reused_id_is_not_killed(local: LocalCluster) -> None:
    local.nodes("up", "1")
    local.nodes("kill", "1")
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as stranger:
        state = json.loads((local.directory / "cluster.json").read_text())
        state["processes"]["1"]["pid"] = stranger.pid
        (local.directory / "cluster.json").write_text(json.dumps(state))
        local.nodes("down")
        assert stranger.poll() is None


def test_a_partition_cuts_a_node_off_until_it_is_healed(local: LocalCluster) -> None:
    probe = ["unshare", "--net", "--mount", "ip", "link", "add", "probe", "type", "bridge"]
    if not shutil.which("ip") or not shutil.which("unshare") or local.run(*probe).returncode != 0:
        pytest.skip("network namespaces need root and iproute2")
    local.nodes("up", "1", "--namespaces")
    local.nodes("add")
    until(lambda: column(local.nodes("status"), "live_peers") == [1, 1], WAIT_S)
    assert local.nodes("partition", "2")[1]["state"] == "partitioned"
    until(lambda: local.succeeds(1, "put", "k", "v"), WAIT_S)
    until(lambda: column(local.nodes("status"), "live_peers") == [0, 0], WAIT_S)
    assert "heal 2" in local.refusal("restart", "2")
    assert local.nodes("heal", "2")[1]["state"] != "partitioned"
    until(lambda: local.succeeds(2, "get", "k"), WAIT_S)
    names = f"aft-{json.loads((local.directory / 'cluster.json').read_text())['network']['id']:08x}-*"
    assert len(list(Path("/run/netns").glob(names))) == 3
    local.nodes("down")
    assert list(Path("/run/netns").glob(names)) == []
