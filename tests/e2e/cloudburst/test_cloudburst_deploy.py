"""`aft_cloudburst.deploy`: versions change under load, are released, and outlive their schedulers."""

import contextlib
import itertools
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Installation,
    checkout,
    dump,
    error_of,
    messages,
    running,
)
from daemon import until

real = pytest.param("checkout", marks=pytest.mark.own_network)
on_both = pytest.mark.parametrize("kind", ["master", real])


def started(kind, *options, deadline_s=PATIENCE_S, **how):
    installation = checkout() if kind == "checkout" else Installation(variant=kind)
    return running(
        installation, f"--deadline={deadline_s}", *options, of_sidecars=["--anna-isolation"], **how
    )


@pytest.fixture(scope="module", params=["master", "aft-support"])
def cloudburst(request):
    with started(request.param, of_executors=["--outside-function", "outside"]) as made:
        yield made


def succeed(cloudburst, program, *arguments):
    ended = cloudburst.python(program, *arguments)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def deploy(cloudburst, *versions, name="sell", marks=None):
    program = f"""
        import shop
        for version in {versions}:
            number = shop.deploy(connection, version, {name!r}, {marks and str(marks)!r})
        print(number)
    """
    return int(succeed(cloudburst, program))


def payment(account, *gate, name="sell", **fields):
    arguments = {"values": [dump(str(one)) for one in (account, *gate)]}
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
    assert (story["version"], set(story["attempts"][0]["executors"])) == (1, {"charge", "ship"})
    assert deploy(cloudburst, "old", name=prefix) == 4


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
        ("(Broken, ())", "cannot load the function 'charge': OSError: no model"),
        ("lambda cloudburst: only_here.value", "No module named 'only_here'"),
    ],
)
def test_code_that_cannot_be_loaded_leaves_the_old_version(cloudburst, prefix, function, cause):
    deploy(cloudburst, "old", name=prefix)
    (cloudburst.place / "only_here.py").write_text("value = 1")
    program = f"""
        import only_here
        class Broken:
            def __init__(self, cloudburst):
                raise OSError("no model")
        aft_cloudburst.deploy(connection, sys.argv[2], {{"charge": {function}}}, [])
    """
    assert cause in cloudburst.python(program, prefix).stderr.splitlines()[-1]
    assert cloudburst.run(payment(prefix, name=prefix)) == ["old", "old"]


def test_a_function_of_a_module_is_deployed_with_its_helpers(cloudburst, prefix):
    program = """
        import app
        aft_cloudburst.deploy(connection, sys.argv[2], {"price": app.price}, [])
        print(connection.call_dag(sys.argv[2], {}).get())
    """
    for fee in ("1", "22"):
        source = f"def fee(): return {fee}\ndef price(cloudburst): return fee()\n"
        (cloudburst.place / "app.py").write_text(source)
        assert succeed(cloudburst, program, prefix) == fee + "\n"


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
    assert "@aft-" not in cloudburst.logs() + cloudburst.operate("calls", "--json").stdout


def test_one_name_is_either_deployed_or_registered(cloudburst, prefix):
    registered = cloudburst.dag("a")
    refused = cloudburst.python("import shop; shop.deploy(connection, 1, sys.argv[2])", registered.name)
    assert "was made with register_dag; first call delete_dag" in refused.stderr
    deploy(cloudburst, "old", name=prefix)
    program = "print(connection.register_dag(sys.argv[2], [sys.argv[3]], []))"
    assert succeed(cloudburst, program, prefix, registered.name + "a") == "(False, 6)\n"
    assert f"the DAG {prefix!r} is deployed, so register_dag is refused" in cloudburst.logs("scheduler")
    assert isinstance(cloudburst.run(registered.call({})), dict)


@on_both
def test_a_restarted_scheduler_serves_what_is_deployed_and_retries_an_old_call(kind, tmp_path):
    with started(kind) as cloudburst:
        deploy(cloudburst, "removed", name="gone")
        succeed(cloudburst, "connection.delete_dag('gone')")
        deploy(cloudburst, "old")
        future = held(cloudburst, "a", tmp_path)
        cloudburst.put_object("a", 10)
        deploy(cloudburst, "new")
        cloudburst.restart_scheduler()
        assert cloudburst.run(payment("b")) == ["new", "new"]
        assert not cloudburst.accepts(payment("b", name="gone"))
        (tmp_path / "open").touch()
        assert (cloudburst.result(future), cloudburst.result("a")) == (["old", "old"], 11)


@on_both
def test_a_call_waits_for_executors_until_the_deadline(kind):
    with started(kind, executors=1, deadline_s=15) as cloudburst:
        deploy(cloudburst, "only")
        with cloudburst.without_executor(cloudburst.executors()[0].pid):
            cloudburst.restart_scheduler()
            assert "no living executor" in error_of(cloudburst.run(payment("a")))


@on_both
def test_a_call_waits_for_an_executor_that_starts_after_its_scheduler(kind):
    with started(kind, executors=1) as cloudburst:
        deploy(cloudburst, "only")
        with cloudburst.without_executor(cloudburst.executors()[0].pid):
            cloudburst.restart_scheduler()
            future = cloudburst.submit(payment("a"))
        assert (cloudburst.result(future), cloudburst.result("a")) == (["only", "only"], 1)


def test_code_that_ends_its_executor_ends_only_one():
    program = """
        import os
        class Fatal:
            def __init__(self, cloudburst):
                os._exit(1)
        aft_cloudburst.deploy(connection, "sell", {"charge": (Fatal, ())}, [])
    """
    with started("master", of_scheduler=["--pin-everywhere"]) as cloudburst:
        deploy(cloudburst, "old")
        assert "has died while it was loading the function 'charge'" in cloudburst.python(program).stderr
        [dead] = (one for one in cloudburst.executors() if one.poll() is not None)
        cloudburst.kill_executor(dead.pid)
        assert cloudburst.run(payment("a")) == ["old", "old"]


@on_both
def test_a_deployment_in_cluster_mode_says_how_many_executors_it_needs(kind):
    with started(kind, executors=3, is_local=False) as cloudburst:
        cloudburst.wait_until_ready()
        deploy(cloudburst, "old")
        refused = cloudburst.python("import shop; shop.deploy(connection, 'new')")
        assert "it needs 2 spare executors, one for each function, and there are 1" in refused.stderr
        assert cloudburst.run(payment("a")) == ["old", "old"]
        assert deploy(cloudburst, "old") == 1


@on_both
@pytest.mark.parametrize("options", [[], ["--pin-everywhere"]], ids=["once", "everywhere"])
def test_a_hundred_deployments_leave_no_old_version(kind, options, tmp_path):
    with started(kind, of_scheduler=options) as cloudburst:
        executors = [one.pid for one in cloudburst.executors()]
        assert deploy(cloudburst, *range(1, 101), marks=tmp_path) == 100
        assert cloudburst.run(payment("a")) == [100, 100]
        until(lambda: loaded_versions(tmp_path) == {"100"}, PATIENCE_S)
        succeed(cloudburst, "connection.delete_dag('sell')")
        until(lambda: not loaded_versions(tmp_path), PATIENCE_S)
        assert [one.pid for one in cloudburst.executors() if one.poll() is None] == executors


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
@pytest.mark.parametrize("is_local", [True, False], ids=["local", "cluster"])
def test_ten_deployments_under_load_fail_no_call(kind, is_local, has_faults, tmp_path):
    how = {"schedulers": 2, "is_local": is_local, "executors": 2 if is_local else 6}
    with started(kind, **how) as cloudburst:
        cloudburst.wait_until_ready()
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
                    pid = next(path.name.split()[1] for path in tmp_path.glob("3 *"))
                    with cloudburst.without_executor(int(pid)):
                        pass
                if has_faults and version == 6:
                    with payments.lock:
                        cloudburst.restart_scheduler()
                    cloudburst.wait_until_ready()
        results = payments.results
        print(f"{len(results)} payments")  # noqa: T201
        assert [one for one in results if not (isinstance(one, list) and one[0] == one[1])] == []
        assert sum(cloudburst.result(f"account {number}") for number in range(3)) == len(results)
        until(lambda: loaded_versions(tmp_path) == {"10"}, PATIENCE_S)
