"""`aft cluster up --cloudburst` on each store, and what `stop` and `down` keep."""

from __future__ import annotations

import contextlib
import stat
import uuid
from pathlib import Path

import pytest

import cloudburst_stores
import cloudburst_tutorial
from cloudburst_cluster import Installation, checkout
from daemon import BINARY
from local_cluster import column
from test_cloudburst_up import CONNECT, Cluster

pytestmark = [pytest.mark.own_network, cloudburst_stores.in_one_run]
#: A test that runs in another process may have its own password on a command line.
PASSWORD = f"sesame-{uuid.uuid4().hex}"
SUBMIT = """
def visit(cloudburst):
    cloudburst.put("visits", (cloudburst.get("visits") or 0) + 1)

connection.register(visit, "visit")
assert connection.register_dag("count", ["visit"], [])[0]
print([connection.call_dag("count", {}) for _ in range(300)] and "submitted")
"""
CONTINUE = """
connection.call_dag("count", {}).get()
print(connection.get_object("visits"))
"""
LAST_LAMP = """
connection.put_object("lamps", 1)
print(connection.call_dag("sell", {"charge": [30]}).get())
print(connection.call_dag("sell", {"charge": [30]}).get()[0].split()[0])
print(connection.get_object("revenue"))
"""


@pytest.fixture
def cluster(request, place):
    made = Cluster(place, checkout() if getattr(request, "param", "") == "checkout" else Installation())
    yield made
    made.run(BINARY, "cluster", "down")


@pytest.fixture
def url_of(place):
    with contextlib.ExitStack() as cleanup:

        def start(kind):
            server = cloudburst_stores.start(kind, place, cleanup).server
            if kind == "redis":
                server.cli("CONFIG", "SET", "requirepass", PASSWORD)
                server.password = PASSWORD
                return server, server.url.replace("//", f"//:{PASSWORD}@")
            return server, server.url.replace("@", f":{PASSWORD}@")

        yield start


def command_lines():
    for process in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            yield process.read_bytes().decode(errors="replace")


@pytest.mark.parametrize("store", ["anna", "redis"])
def test_stop_finishes_the_calls_and_up_continues_with_their_data(cluster, store):
    cluster.up(2, "--store", store)
    assert cluster.output_of(CONNECT + SUBMIT) == ["submitted"]
    stopped = cluster.state("stop")
    assert (column(stopped["nodes"], "state"), cluster.processes()) == (["stopped"] * 2, [])
    assert "run aft cluster up" in cluster.run(BINARY, "cluster", "status").stdout
    assert column(cluster.nodes("up"), "state") == ["up"] * 2
    assert cluster.output_of(CONNECT + CONTINUE) == ["301"]


@pytest.mark.parametrize("cluster", ["stand-in", "checkout"], indirect=True)
@pytest.mark.parametrize("kind", cloudburst_stores.OTHERS)
def test_the_tutorial_runs_on_a_store_of_the_user_which_keeps_its_data(cluster, url_of, kind):
    server, cluster.environment["AFT_CLUSTER_STORE"] = url_of(kind)
    sell, crash = cloudburst_tutorial.as_one_program(), cloudburst_tutorial.file("scripts/crash.py")
    shown = str(cluster.up(3))
    assert cluster.output_of(sell) == ["version", "1", "12", "shipped,", "revenue", "360"]
    assert cluster.output_of(CONNECT + LAST_LAMP) == ["shipped", "ERROR:", "390"]
    assert cluster.output_of(crash) == ["100", "shipped,", "revenue", "3000"]

    for command in (["status"], ["env"], ["up", "--help"]):
        shown += cluster.run(BINARY, "cluster", *command).stdout
    logs = "".join(log.read_text() for log in cluster.directory.rglob("log"))
    assert PASSWORD not in shown + logs + "".join(command_lines())
    assert stat.S_IMODE((cluster.directory / "cluster.json").stat().st_mode) == 0o600
    if kind == "redis":
        assert {name.partition(":")[0] for name in server.cli("KEYS", "*").splitlines()} == {
            "cloudburst"
        }
    else:
        assert server.sql("SELECT DISTINCT schemaname FROM pg_stat_user_tables") == "cloudburst"

    cluster.state("down")
    assert (cluster.processes(), cluster.directory.exists()) == ([], False)
    cluster.up(1)
    assert cluster.output_of(CONNECT + LAST_LAMP) == ["shipped", "ERROR:", "3030"]


@pytest.mark.parametrize(
    ("kind", "namespace"),
    [("redis", "--redis-prefix=cloudburst:"), ("postgres", "--postgres-schema=cloudburst")],
)
def test_a_backup_of_a_store_of_the_user_is_restored(cluster, url_of, place, kind, namespace):
    server, url = url_of(kind)
    store, backup = [f"--store={url}", namespace], str(place / "backup")
    cluster.up(1, "--store", url)
    cluster.output_of(cloudburst_tutorial.as_one_program())
    cluster.state("down")
    del cluster.environment["AFT_CONFIG"]
    assert cluster.run(BINARY, "backup", *store, backup).returncode == 0
    if kind == "redis":
        server.cli("FLUSHALL")
    else:
        server.sql("DROP SCHEMA cloudburst CASCADE")
    pipe = 'backup=$1; shift; "$0" export --store "$backup" | "$0" import --create "$@"'
    restored = cluster.run("sh", "-c", pipe, BINARY, backup, *store)
    assert restored.returncode == 0, restored.stderr
    cluster.up(1, "--store", url)
    assert cluster.output_of(CONNECT + LAST_LAMP) == ["shipped", "ERROR:", "390"]


def test_two_prefixes_keep_two_applications_apart(cluster, url_of):
    _, url = url_of("redis")
    for prefix, expected in [("shop:", "0"), ("bank:", "0"), ("shop:", "1")]:
        cluster.up(1, "--store", url, "--redis-prefix", prefix)
        program = (
            "print(int(connection.kvs_client.get('k')['k'] is not None)); connection.put_object('k', 1)"
        )
        assert cluster.output_of(CONNECT + program) == [expected]
        assert prefix in cluster.refusal("up", "--redis-prefix", "other:")
        cluster.state("down")


def test_a_backup_and_clients_can_use_the_clusters_anna_directly(cluster):
    state = cluster.up(1, "--", "--clients-use-anna")["cloudburst"]
    program = """
import subprocess
connection.put_object("lamps", 12)
del os.environ["AFT_CONFIG"]
anna = os.environ["CLOUDBURST_ANNA"]
store = ["--storage", "anna", "--anna-routing", anna, "--ip", "127.0.0.1"]
subprocess.check_output(["aft", "backup", "--known-keys-only", *store, "backup"])
connection.kvs_client.get("lamps")
print(connection.get_object("lamps"), anna, *connection.kvs_client.address_cache["lamps"])
"""
    lamps, anna, replica = cluster.output_of(CONNECT + program)
    assert (lamps, anna, f"//{anna}:" in replica) == ("12", state["anna"], True)


def test_each_role_gets_its_options_of_the_adapter(cluster):
    program = """
def fail(cloudburst):
    cloudburst.put("log/entry", "kept")
    raise ValueError

connection.register(fail, "fail")
connection.register_dag("failing", ["fail"], [])
future = connection.call_dag("failing", {})
future.get()
print(str(future)[:16], connection.get_object("log/entry"))
"""
    cluster.up(1, "--store", "redis", "--", "--future-lifetime", "60", "--outside-prefix", "log/")
    assert cluster.output_of(CONNECT + program) == ["aft-future-60000", "kept"]
    assert "run aft cluster stop first" in cluster.refusal("up", "--", "--future-lifetime", "70")
    cluster.state("stop")
    cluster.state("up", "--", "--future-lifetime", "70")
    assert cluster.output_of(CONNECT + program) == ["aft-future-70000", "kept"]


@pytest.mark.parametrize(
    ("options", "says"),
    [
        (["--", "--tls-cert=missing.pem", "--tls-key", "missing.key"], f"{Path.cwd()}/missing."),
        (["--store", f"mysql://user:{PASSWORD}@127.0.0.1"], "must begin with redis://"),
        (["--store", f"user:{PASSWORD}@127.0.0.1"], "must begin with redis://"),
        (["--store", f"redis://:{PASSWORD}@127.0.0.1:99999"], "redis-url"),
        (["--store", "postgres"], "expected redis, anna, or the URL"),
        (["--store", "redis", "--redis-prefix", "a:"], "needs --store with a URL of Redis"),
        (["--store", "redis://127.0.0.1:1", "--postgres-schema", "a"], "with a URL of PostgreSQL"),
        (["--store", "postgres://127.0.0.1:1", "--anna-isolation"], "take no --anna-isolation"),
        (["--", "--bind=0.0.0.0"], "sets the adapter's option --bind itself"),
        (["--", "--no-such-option"], "unrecognized arguments: --no-such-option"),
    ],
)
def test_bad_options_name_their_cause_and_leave_nothing(cluster, options, says):
    refusal = cluster.refusal("up", "1", *cluster.options, *options)
    assert says in refusal
    assert PASSWORD not in refusal
    assert not cluster.directory.exists()
