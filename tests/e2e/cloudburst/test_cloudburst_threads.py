"""The threads and the signal handlers of a function."""

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, error_of, running, runs
from cloudburst_habits import run
from daemon import until


@pytest.fixture(scope="module")
def cloudburst(request):
    transport = getattr(request, "param", "call")
    with running(Installation(), "--transport", transport, executors=1) as started:
        yield started


def value_of(cloudburst, key):
    return cloudburst.result(cloudburst.single([["get", key]]))["read"][key]


@pytest.mark.parametrize("verb", ["put", "get"])
@pytest.mark.parametrize("fails", [True, False])
@pytest.mark.parametrize("when", ["between calls", "in the next call"])
def test_a_thread_that_outlives_its_function_is_refused(cloudburst, prefix, tmp_path, verb, fails, when):
    run(cloudburst, "leave_thread", verb, prefix, str(tmp_path), fails)
    if when == "in the next call":
        assert run(cloudburst, "release_thread", prefix, str(tmp_path)) is None
    (tmp_path / "go").touch()
    until((tmp_path / "fate").exists, PATIENCE_S)
    assert "wait for its threads" in (tmp_path / "fate").read_text()
    assert value_of(cloudburst, prefix) is None
    assert "wait for its threads" in cloudburst.logs()


def test_the_threads_of_a_running_function_share_its_transaction(cloudburst, prefix):
    for call in "ab":
        assert run(cloudburst, "put_in_threads", [prefix + call + digit for digit in "123"]) == 3
        assert cloudburst.result(prefix + call + "3") == "thread"


def test_a_kept_handle_follows_the_running_function_only_on_its_thread(cloudburst, prefix):
    for call in "ab":
        assert run(cloudburst, "put_with_kept_handle", prefix + call, False, False) is None
    error_of(run(cloudburst, "put_with_kept_handle", prefix + "c", False, True))
    refusal = error_of(run(cloudburst, "put_with_kept_handle", prefix + "d", True, False))
    assert "kept from an earlier call" in refusal
    assert [value_of(cloudburst, prefix + call) for call in "abcd"] == ["kept", "kept", None, None]


def test_a_function_can_cache_by_its_library_and_on_it(cloudburst):
    model, calls = run(cloudburst, "cache_by_library")
    assert run(cloudburst, "cache_by_library") == (model, calls + 1)


@pytest.mark.parametrize("cloudburst", ["call", "zeromq"], indirect=True)
@pytest.mark.parametrize("verb", ["get", "put"])
@pytest.mark.parametrize("error_class", [TimeoutError, ConnectionResetError, RuntimeError])
def test_a_function_catches_the_error_of_its_own_signal_handler(
    cloudburst, prefix, tmp_path, verb, error_class
):
    notes = tmp_path / "notes"
    assert run(cloudburst, "limit_time", verb, prefix, error_class, str(notes)) == "partial"
    assert (runs(notes), value_of(cloudburst, prefix)) == (1, "first")
    assert "no sidecar answers" not in cloudburst.logs()
