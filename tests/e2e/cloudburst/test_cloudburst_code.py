"""Which code an executor loads."""

import pickle

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, error_of, messages, running
from daemon import until

REGISTRATIONS_PORT = 5001


@pytest.fixture(scope="module")
def cloudburst():
    with running(Installation()) as started:
        yield started


def code(result, padding_bytes=0):
    """A function that gives this truth value for the two arguments of `single`."""
    dropped = pickle.dumps(bytes(padding_bytes), protocol=3)[:-1] + pickle.POP
    name = b"is_not" if result else b"is_"
    return messages().Value(body=dropped + b"coperator\n%s\n." % name).SerializeToString()


def register(cloudburst, name, result, padding_bytes=0):
    assert cloudburst.register(messages().Function(name=name, body=code(result, padding_bytes)))


def results(cloudburst, name):
    """What some calls give. They reach both executors."""
    futures = [cloudburst.single([], name=name) for _ in range(6)]
    return {cloudburst.result(future) for future in futures}


@pytest.mark.parametrize("padding_bytes", [0, 3 << 20])
def test_the_next_call_runs_the_new_code(cloudburst, prefix, padding_bytes):
    for result in [False, True] * 3:
        register(cloudburst, prefix, result, padding_bytes)
        assert results(cloudburst, prefix) == {result}


def test_a_registration_counts_after_a_restart_of_its_scheduler(cloudburst, prefix):
    register(cloudburst, prefix, False)
    assert results(cloudburst, prefix) == {False}
    register(cloudburst, prefix, True)
    cloudburst.restart_scheduler()
    assert results(cloudburst, prefix) == {True}


def test_a_registration_at_another_scheduler_arrives(prefix):
    with running(Installation(), schedulers=2) as cloudburst:
        register(cloudburst, prefix, False)
        assert results(cloudburst, prefix) == {False}
        assert cloudburst.ask(
            REGISTRATIONS_PORT, messages().Function(name=prefix, body=code(True)), 1
        ).success
        until(lambda: results(cloudburst, prefix) == {True}, PATIENCE_S)


def test_a_dag_keeps_the_code_of_its_registration_and_single_calls_do_not(cloudburst):
    dag = cloudburst.dag("a")
    assert cloudburst.run(dag.call({}))["name"] == "a"
    register(cloudburst, dag.name + "a", True)
    assert results(cloudburst, dag.name + "a") == {True}
    assert cloudburst.run(dag.call({}))["name"] == "a"


def test_a_function_that_cannot_be_loaded_fails_only_its_calls(cloudburst, monkeypatch):
    broken = messages().Value(body=b"cfunctions\nmisspelt\n.").SerializeToString()

    def register_broken(name):
        assert cloudburst.register(messages().Function(name=name, body=broken))
        return name

    with monkeypatch.context() as patch:
        patch.setattr(cloudburst, "function", register_broken)
        dag = cloudburst.dag("a")
    assert "misspelt" in error_of(cloudburst.run(dag.call({})))
    assert cloudburst.run(cloudburst.dag("b").call({}))["name"] == "b"
    register(cloudburst, dag.name + "a", True)
    cloudburst.delete(dag)
    assert cloudburst.register_again(dag)
    assert cloudburst.run(dag.call({})) is True


def test_each_dag_says_whether_its_function_takes_lists(cloudburst):
    batched = cloudburst.dag("a", batched="a")
    plain = cloudburst.twin(batched, batching=False)
    for _ in range(4):
        assert cloudburst.run(batched.call({}))["batch"] == 1
        call = batched.call({})
        call.name = plain.name
        assert "batch" not in cloudburst.run(call)


def test_a_registration_with_the_bytecode_of_another_python_fails_its_calls(cloudburst, prefix):
    program = """
        from aft_cloudburst._code import client
        client.PYTHON = "CPython 2.7"
        connection.register(lambda cloudburst: 1, sys.argv[2])
        print(connection.get_function(sys.argv[2])().get()[0])
    """
    ended = cloudburst.python(program, prefix)
    assert "pickled by CPython 2.7, and this executor has CPython 3." in ended.stdout, ended.stderr
