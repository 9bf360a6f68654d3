"""The clients of 0.9.0, and a local cluster that it has left, work with this release."""

import json
import pickle
import subprocess
from pathlib import Path

import pytest

from cloudburst_cluster import Installation, dump, error_of, running
from daemon import BINARY
from releases import extract
from test_cloudburst_up import CONNECT, Cluster

OLD_CLIENT = """
assert aft_cloudburst.__file__.startswith(sys.argv[2])

def double(cloudburst):
    cloudburst.put("lamps", 2 * cloudburst.get("lamps"))
    return "doubled"

connection.register(double, "double")
assert connection.register_dag("doubling", ["double"], [])[0]
for lamps in (1, 5):
    connection.put_object("lamps", lamps)
    print(connection.call_dag("doubling", {}, True), connection.call_dag("doubling", {}).get(60))
    print(connection.get_object("lamps"))
"""


def test_a_client_with_the_adapter_of_0_9_0_puts_and_calls(tmp_path):
    adapter = str(extract("0.9.0", tmp_path, "python/aft_cloudburst") / "python")
    with running(Installation(), executors=1) as cloudburst:
        cloudburst.environment["PYTHONPATH"] = f"{adapter}:{cloudburst.environment['PYTHONPATH']}"
        ended = cloudburst.python(OLD_CLIENT, adapter)
    assert ended.stdout == "doubled doubled\n4\ndoubled doubled\n20\n", ended.stderr


def test_a_call_can_be_repeated_with_the_pickles_of_another_python(prefix):
    with running(Installation(), executors=1) as cloudburst:
        dag = cloudburst.dag("a")

        def pay(order, protocol):
            call = dag.call({"a": [["count", prefix], ["return", "paid"]]}, client_id="order")
            value = dump(None)
            value.body = pickle.dumps(order, protocol)
            call.function_args[dag.name + "a"].values.append(value)
            return cloudburst.run_directly(call)

        assert pay({"price": 30, "count": 1}, protocol=4) == "paid"
        assert pay({"count": 1, "price": 30}, protocol=3) == "paid"
        assert "other arguments" in error_of(pay({"count": 2, "price": 30}, protocol=4))
        assert cloudburst.result(prefix) == 1


def rewrite_as_of_0_9_0(cluster, processes):
    file = cluster.directory / "cluster.json"
    state = json.loads(file.read_text())
    del state["cloudburst"]["release"]
    state["cloudburst"]["installation"]["variant"] = "master"
    state["processes"] |= processes
    file.write_text(json.dumps(state))


@pytest.mark.own_network
def test_a_local_cluster_of_0_9_0_has_to_stop_and_then_continues_with_its_data(place):
    cluster = Cluster(place, Installation())
    with subprocess.Popen(["sleep", "3600"]) as sidecar_of_scheduler:
        try:
            scheduler = cluster.up(1)["cloudburst"]["scheduler"]
            cluster.output_of(CONNECT + "connection.put_object('lamps', 12)")
            ticks = int(Path(f"/proc/{sidecar_of_scheduler.pid}/stat").read_text().split()[21])
            process = {"pid": sidecar_of_scheduler.pid, "start_ticks": ticks}
            rewrite_as_of_0_9_0(cluster, {"scheduler/sidecar": process})
            assert "run aft cluster stop" in cluster.refusal("up")
            cluster.state("stop")
            assert sidecar_of_scheduler.poll() is not None

            (cluster.directory / "cluster.pem").unlink()
            assert cluster.state("up")["cloudburst"]["scheduler"] == scheduler
            assert scheduler.endswith(".254"), "programs may have saved the address of 0.9.0"
            assert cluster.output_of(CONNECT + "print(connection.get_object('lamps'))") == ["12"]
        finally:
            sidecar_of_scheduler.kill()
            cluster.run(BINARY, "cluster", "down")
