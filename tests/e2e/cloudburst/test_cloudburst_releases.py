"""An adapter of this release meets the processes and the commits of earlier ones."""

import contextlib
import pickle

import pytest

from cloudburst_cluster import PATIENCE_S, Cloudburst, Installation, dump, error_of
from cloudburst_stores import only_anna
from daemon import until
from releases import extract


class Mixed(Cloudburst):
    """The processes whose folders are named in `old` run the adapter of a release."""

    old = ()
    adapter = ""

    def _spawn(self, home, command):
        own = self.environment["PYTHONPATH"]
        if home.name in self.old:
            self.environment["PYTHONPATH"] = f"{self.adapter}:{own}"
        super()._spawn(home, command)
        self.environment["PYTHONPATH"] = own

    def _wait_for(self, executors):
        """No call succeeds, so a test waits for a line of the log."""


@pytest.fixture
def mixed(tmp_path):
    with contextlib.ExitStack() as cleanup:

        def start(version, *old, executors=1):
            cloudburst = Mixed(Installation(), cleanup)
            extract(version, tmp_path, "python/aft_cloudburst")
            cloudburst.old, cloudburst.adapter = old, tmp_path / "python"
            cloudburst.start(executors=executors)
            return cloudburst

        yield start


def assert_refused(cloudburst, prefix, refused):
    dag, steps = cloudburst.dag("ab"), [["count", prefix]]
    for result in (
        cloudburst.run(dag.call({"a": steps})),
        cloudburst.run_directly(dag.call({"a": steps}, client_id="one")),
        cloudburst.result(cloudburst.single(steps)),
    ):
        assert f"{refused} has the release 0.8.0 or older" in error_of(result)
        assert "may have taken effect" not in error_of(result)
    assert cloudburst.store.lww(prefix) is None


@pytest.mark.parametrize("version", ["0.7.0", "0.8.0"])
def test_a_scheduler_refuses_an_earlier_executor_until_it_is_upgraded(mixed, prefix, version):
    cloudburst = mixed(version, "executor1")
    assert_refused(cloudburst, prefix, f"the executor {cloudburst.ip}:0")
    assert cloudburst.logs("scheduler").count("an executor gets no calls") == 1
    with cloudburst.without_executor(cloudburst.executors()[0].pid):
        cloudburst.old = ()
    until(lambda: cloudburst.result(cloudburst.single([["return", 7]])) == 7, PATIENCE_S)


@pytest.mark.parametrize("version", ["0.7.0", "0.8.0"])
@only_anna
def test_an_executor_refuses_an_earlier_scheduler(mixed, prefix, version):
    cloudburst = mixed(version, "scheduler0")
    assert_refused(cloudburst, prefix, f"the scheduler {cloudburst.ip}")
    assert cloudburst.logs().count("this executor refuses calls") == 1


def test_calls_avoid_an_earlier_executor(mixed):
    cloudburst = mixed("0.8.0", "executor1", executors=2)
    until(lambda: "an executor gets no calls" in cloudburst.logs("scheduler"), PATIENCE_S)
    new = cloudburst.executors()[1].pid
    until(lambda: isinstance(cloudburst.result(cloudburst.single([])), dict), PATIENCE_S)
    dag = cloudburst.dag("ab")
    assert {cloudburst.run(dag.call({}))["process"] for _ in range(10)} == {new}


@only_anna
def test_a_call_can_be_repeated_after_an_upgrade_and_with_other_pickles(mixed, prefix):
    cloudburst = mixed("0.8.0", "scheduler0", "executor1")
    dag = cloudburst.dag("a")

    def pay(client_id, order, protocol=4):
        call = dag.call({"a": [["count", prefix], ["return", "paid"]]}, client_id=client_id)
        value = dump(None)
        value.body = pickle.dumps(order, protocol)
        call.function_args[dag.name + "a"].values.append(value)
        return cloudburst.run_directly(call)

    assert pay("before", {"price": 30}) == "paid"
    with cloudburst.without_executor(cloudburst.executors()[0].pid):
        cloudburst.old = ()
        cloudburst.restart_scheduler()
    until(lambda: cloudburst.register_again(dag), PATIENCE_S)
    assert pay("before", {"price": 30}) == "paid"
    assert "other arguments" in error_of(pay("before", {"price": 31}))
    assert pay("after", {"price": 30, "count": 1}) == "paid"
    assert pay("after", {"count": 1, "price": 30}, protocol=3) == "paid"
    assert "other arguments" in error_of(pay("after", {"count": 2, "price": 30}))
    assert cloudburst.result(prefix) == 2
