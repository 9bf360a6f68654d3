"""`aft_cloudburst.deploy`: versions change under load, are released, and outlive their schedulers."""

import contextlib
import itertools
import json
import os
import shutil
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import cloudburst_stores
from cloudburst_cluster import (
    PATIENCE_S,
    Installation,
    checkout,
    dump,
    messages,
    running,
)
from daemon import until

real = pytest.param("checkout", marks=pytest.mark.own_network)
on_both = pytest.mark.parametrize("kind", ["stand-in", real])


def started(kind, *options, deadline_s=PATIENCE_S, **how):
    installation = checkout() if kind == "checkout" else Installation()
    return running(
        installation, f"--deadline={deadline_s}", *options, of_sidecars=["--anna-isolation"], **how
    )


@pytest.fixture(scope="module")
def cloudburst():
    with started("stand-in", of_executors=["--outside-function", "outside"]) as made:
        yield made


def succeed(cloudburst, program, *arguments):
    ended = cloudburst.python(program, *arguments)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def deploy(cloudburst, *versions, name="sell", marks=None, has_own_source=True):
    options = name, marks and str(marks), has_own_source
    program = f"""
        import shop
        for version in {versions}:
            number = shop.deploy(connection, version, *{options})
        print(number)
    """
    return int(succeed(cloudburst, program))


def payment(account, *gate, name="sell", **fields):
    arguments = {"values": [dump(str(argument)) for argument in (account, *gate)]}
    return messages().DagCall(name=name, function_args={"charge": arguments}, **fields)


def held(cloudburst, account, place, **fields):
    """Begin a payment that waits for the file `open`."""
    future = cloudburst.submit(payment(account, place / "open", **fields))
    until((place / "open.arrived").exists, PATIENCE_S)
    return future


def loaded_versions(marks):
    found = (path.name.split() for path in marks.iterdir())
    return {version for version, pid, _ in found if os.path.exists(f"/proc/{pid}/cwd")}


def test_a_call_keeps_its_version_through_a_retry_and_a_removal(cloudburst, prefix, tmp_path):
    assert deploy(cloudburst, "old", name=prefix) == deploy(cloudburst, "old", name=prefix) == 1
    future = held(cloudburst, prefix + "a", tmp_path, name=prefix)
    cloudburst.put_object(prefix + "a", 10)
    assert deploy(cloudburst, "new", name=prefix) == 2
    assert cloudburst.run(payment(prefix + "b", name=prefix)) == ["new", "new"]
    assert [row["version"] for row in cloudburst.calls()["dags"] if row["name"] == prefix] == [2]
    assert succeed(cloudburst, "print(connection.delete_dag(sys.argv[2]))", prefix) == "(True, 0)\n"
    assert not cloudburst.accepts(payment(prefix + "b", name=prefix))
    (tmp_path / "open").touch()
    assert (cloudburst.result(future), cloudburst.result(prefix + "a")) == (["old", "old"], 11)
    [story] = cloudburst.calls(future)["calls"]
    assert (story["version"], len(story["attempts"])) == (1, 2)
    assert deploy(cloudburst, "old", name=prefix) == 1
    assert cloudburst.run(payment(prefix + "c", name=prefix)) == ["old", "old"]


def test_an_id_is_deduplicated_across_versions_and_a_continuation_takes_the_new_one(
    cloudburst, prefix, tmp_path
):
    deploy(cloudburst, "old", name=prefix)
    once = payment(prefix + "once", name=prefix, client_id="order 1")
    assert cloudburst.run(once) == ["old", "old"]
    first = cloudburst.dag("a")
    steps = [["wait for", str(tmp_path / "open")], ["return", prefix + "later"]]
    future = cloudburst.submit(first.call({"a": steps}, continuation={"name": prefix}))
    deploy(cloudburst, "new", name=prefix)
    (tmp_path / "open").touch()
    assert cloudburst.result(future) == ["new", "new"]
    assert (cloudburst.run(once), cloudburst.result(prefix + "once")) == (["old", "old"], 1)


@pytest.mark.parametrize(
    ("function", "cause"),
    [
        ("(Broken, ())", '"charge" cannot be loaded: OSError: no model'),
        ("lambda cloudburst: only_here.value", "No module named 'only_here'"),
        ("(Fatal, ())", '"charge" cannot be loaded: its executor has died'),
    ],
    ids=["constructor", "module", "exit"],
)
def test_code_that_cannot_be_loaded_leaves_the_old_version(
    cloudburst, prefix, function, cause, tmp_path
):
    deploy(cloudburst, "old", name=prefix)
    (tmp_path / "only_here.py").write_text("value = 1")
    program = f"""
        sys.path.append({str(tmp_path)!r})
        import only_here, os
        class Fatal:
            def __init__(self, cloudburst):
                os._exit(1)
        class Broken:
            def __init__(self, cloudburst):
                raise OSError("no model")
        aft_cloudburst.deploy(connection, sys.argv[2], {{"charge": {function}}}, [])
    """
    assert cause in cloudburst.python(program, prefix).stderr.partition(f"cannot deploy {prefix!r}")[2]
    assert (
        succeed(cloudburst, "print(len(aft_cloudburst.versions(connection, sys.argv[2])))", prefix)
        == "1\n"
    )
    assert cloudburst.run(payment(prefix, name=prefix)) == ["old", "old"]


def test_a_deployed_dag_has_conditional_and_batching_functions(cloudburst, prefix):
    program = """
        import enum
        class Answer(enum.Enum):
            NO = 0
        functions = {
            "even": lambda cloudburst, number: Answer.NO if number % 2 else "even",
            "odd": lambda cloudburst, number: "odd" if number % 2 else Answer.NO,
            "choose": lambda cloudburst, word: word,
            "shout": lambda cloudburst, words: [word.upper() for word in words],
        }
        connections = [("even", "choose"), ("odd", "choose"), ("choose", "shout")]
        options = {"invalid_results": {"choose": [Answer.NO]}, "batching_functions": ["shout"]}
        options["isolation"] = "read-atomic"
        aft_cloudburst.deploy(connection, sys.argv[2], functions, connections, **options)
        print(*(connection.call_dag(sys.argv[2], {"even": [n], "odd": [n]}).get() for n in (1, 2)))
        aft_cloudburst.deploy(connection, sys.argv[2], functions, connections, gpu_functions=["odd"])
    """
    ended = cloudburst.python(program, prefix)
    assert ended.stdout == "ODD EVEN\n", ended.stderr
    assert "no executor has a GPU" in ended.stderr


def test_errors_and_options_have_the_names_of_the_user(cloudburst, prefix):
    program = """
        def outside(cloudburst, key):
            cloudburst.put(key, "stays")
            raise ValueError("no")
        aft_cloudburst.deploy(connection, sys.argv[2], {"outside": outside}, [])
        print(connection.call_dag(sys.argv[2], {"outside": [sys.argv[2] + "k"]}).get()[0])
    """
    assert succeed(cloudburst, program, prefix) == "ERROR: outside: no\n"
    assert cloudburst.result(prefix + "k") == "stays"


def test_one_name_is_either_deployed_or_registered(cloudburst, prefix):
    registered = cloudburst.dag("a")
    refused = cloudburst.python("import shop; shop.deploy(connection, 1, sys.argv[2])", registered.name)
    assert "was made with register_dag; first call delete_dag" in refused.stderr
    deploy(cloudburst, "old", name=prefix)
    program = "print(connection.register_dag(sys.argv[2], [sys.argv[3]], []))"
    assert succeed(cloudburst, program, prefix, registered.name + "a") == "(False, 6)\n"
    assert "is deployed, so register_dag is refused" in cloudburst.logs("scheduler")
    assert isinstance(cloudburst.run(registered.call({})), dict)


def test_a_restarted_scheduler_serves_what_is_deployed_and_rolls_it_back():
    with started("stand-in") as cloudburst:
        deploy(cloudburst, "removed", name="gone")
        succeed(cloudburst, "connection.delete_dag('gone')")
        deploy(cloudburst, "old", "new")
        cloudburst.restart_scheduler()
        assert cloudburst.run(payment("a")) == ["new", "new"]
        assert not cloudburst.accepts(payment("a", name="gone"))
        assert cloudburst.operate("rollback", "sell").returncode == 0
        assert (cloudburst.run(payment("a")), cloudburst.result("a")) == (["old", "old"], 2)
        assert "has no version 3" in cloudburst.operate("rollback", "sell", "3").stderr
        listed = json.loads(cloudburst.operate("versions", "sell", "--json").stdout)["versions"]
        assert [(row["version"], row["is_current"]) for row in listed] == [(1, True), (2, False)]


def test_a_call_waits_for_executors_beyond_the_deadline_of_a_deployment():
    with started("stand-in", executors=1, deadline_s=15) as cloudburst:
        deploy(cloudburst, "only")
        with cloudburst.without_executor(cloudburst.executors()[0].pid):
            cloudburst.restart_scheduler()
            future = cloudburst.submit(payment("a"))
            refused = cloudburst.python("import shop; shop.deploy(connection, 'new')")
            assert "no executor has loaded the function" in refused.stderr
        assert (cloudburst.result(future), cloudburst.result("a")) == (["only", "only"], 1)


def test_a_call_waits_for_an_executor_that_starts_after_its_scheduler():
    with started("stand-in", executors=1) as cloudburst:
        deploy(cloudburst, "only")
        with cloudburst.without_executor(cloudburst.executors()[0].pid):
            cloudburst.restart_scheduler()
            future = cloudburst.submit(payment("a"))
        assert (cloudburst.result(future), cloudburst.result("a")) == (["only", "only"], 1)


def test_a_deployment_in_cluster_mode_needs_no_spare_executor():
    with started("stand-in", executors=1, is_local=False) as cloudburst:
        assert deploy(cloudburst, "old", "new") == 2
        assert cloudburst.run(payment("a")) == ["new", "new"]


@cloudburst_stores.in_one_run
def test_a_repeated_deployment_refills_a_store_that_has_lost_it():
    with started("stand-in", executors=1, store="redis") as cloudburst:
        deploy(cloudburst, "only")
        redis = cloudburst.other_store.server
        redis.kill()
        shutil.rmtree(redis.place / "appendonlydir")
        redis.start()
        # The sidecars refuse requests until they have noticed the loss.
        until(
            lambda: not cloudburst.python("import shop; shop.deploy(connection, 'only')").returncode,
            PATIENCE_S,
        )
        cloudburst.restart_everything()
        assert cloudburst.run(payment("a")) == ["only", "only"]


@pytest.mark.parametrize("has_own_source", [True, False], ids=["sources", "closures"])
@pytest.mark.parametrize("count", [4, 100])
def test_deployments_leave_no_old_version(cloudburst, prefix, count, has_own_source, tmp_path):
    versions = range(1, count + 1)
    assert (
        deploy(cloudburst, *versions, name=prefix, marks=tmp_path, has_own_source=has_own_source)
        == count
    )
    assert cloudburst.run(payment(prefix + "a", name=prefix)) == [count, count]
    until(lambda: loaded_versions(tmp_path) == {str(count)}, PATIENCE_S)
    succeed(cloudburst, "connection.delete_dag(sys.argv[2])", prefix)
    until(lambda: not loaded_versions(tmp_path), PATIENCE_S)
    assert [executor.poll() for executor in cloudburst.executors()] == [None, None]


class Payments:
    """Pays into a few accounts at each scheduler in turn, and keeps each result."""

    def __init__(self, cloudburst):
        self._cloudburst = cloudburst
        self.results, self.is_over = [], False
        #: Guards the test's reader. And a scheduler's restart would lose the calls that wait in it.
        self.lock = threading.Lock()

    def run(self):
        schedulers = itertools.cycle(range(len(self._cloudburst.schedulers)))
        while not self.is_over:
            with self.lock:
                calls = [payment(f"account {number % 3}") for number in range(8)]
                futures = [self._cloudburst.submit(call, next(schedulers)) for call in calls]
                self.results += map(self._cloudburst.result, futures)
            time.sleep(0.001)

    def await_version(self, version):
        until(lambda: [version, version] in self.results[-8:], PATIENCE_S)


@contextlib.contextmanager
def paying(cloudburst):
    payments = Payments(cloudburst)
    with ThreadPoolExecutor(1) as thread:
        done = thread.submit(payments.run)
        try:
            yield payments
        finally:
            payments.is_over = True
        done.result()


@on_both
@pytest.mark.parametrize("has_faults", [False, True], ids=["healthy", "faults"])
def test_ten_deployments_under_load_fail_no_call(kind, has_faults, tmp_path):
    with started(kind, schedulers=2) as cloudburst:
        deploy(cloudburst, 0, marks=tmp_path)
        with paying(cloudburst) as payments:
            for version in range(1, 11):
                deploy(cloudburst, version, marks=tmp_path)
                # Each scheduler has the new version when `deploy` returns.
                futures = [cloudburst.submit(payment("other"), scheduler) for scheduler in (0, 1)]
                with payments.lock:
                    assert list(map(cloudburst.result, futures)) == [[version, version]] * 2
                payments.await_version(version)
                if has_faults and version == 3:
                    with cloudburst.without_executor(cloudburst.executors()[0].pid):
                        pass
                if has_faults and version == 4:
                    worker = next(path.name.split()[1] for path in tmp_path.glob("4 *"))
                    os.kill(int(worker), signal.SIGKILL)
                if has_faults and version == 6:
                    with payments.lock:
                        cloudburst.restart_scheduler()
                    cloudburst.wait_until_ready()
        results = payments.results
        assert [
            result for result in results if result not in ([number] * 2 for number in range(11))
        ] == []
        assert sum(cloudburst.result(f"account {number}") for number in range(3)) == len(results)
        until(lambda: loaded_versions(tmp_path) == {"10"}, PATIENCE_S)
