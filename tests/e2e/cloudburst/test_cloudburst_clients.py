"""Programs with Cloudburst's client, with and without the adapter: their puts and their responses."""

import signal
import subprocess

import pytest

from cloudburst_cluster import FILES, PATIENCE_S, Installation, checkout, load, running


@pytest.fixture(
    scope="module", params=["stand-in", pytest.param("checkout", marks=pytest.mark.own_network)]
)
def cloudburst(request):
    installation = checkout() if request.param == "checkout" else Installation()
    with running(installation, "--deadline", str(PATIENCE_S)) as started:
        yield started


def output_of(cloudburst, adapter, program, *arguments, options=()):
    """Run a program of `tests/cloudburst/programs`, which gets the adapter in the named way."""
    python, file = cloudburst.installation.python, str(FILES / f"programs/{program}.py")
    command = {
        "command": cloudburst.installation.command("client", *options, file),
        "import": [python, "-c", f"import aft_cloudburst, {program}"],
        "none": [python, file],
    }[adapter]
    how = {"env": cloudburst.environment, "timeout": PATIENCE_S}
    return subprocess.check_output([*command, cloudburst.ip, *arguments], text=True, **how)


@pytest.mark.parametrize("adapter", ["command", "import", "none"])
def test_put_object_replaces_the_write_of_a_call(cloudburst, prefix, adapter):
    cloudburst.result(cloudburst.single([["put", prefix, "old"]]))
    assert output_of(cloudburst, adapter, "put_object", prefix, "new") == "True new\n"
    assert cloudburst.result(cloudburst.single([["get", prefix]]))["read"] == {prefix: "new"}


@pytest.mark.parametrize("how", ["option", "argument", "no adapter"])
def test_a_direct_call_can_take_longer_than_a_second(cloudburst, how):
    options = ["--response-timeout", str(PATIENCE_S)] if how == "option" else []
    adapter, dag = "none" if how == "no adapter" else "command", cloudburst.dag("a")
    assert output_of(cloudburst, adapter, "slow_response", dag.name, how, options=options) == "slow\n"


def test_a_late_response_is_not_taken_for_that_of_the_next_call(cloudburst, tmp_path):
    arguments = cloudburst.dag("a").name, str(tmp_path / "open")
    printed = output_of(
        cloudburst, "command", "late_response", *arguments, options=["--response-timeout", "1"]
    )
    assert printed == "timed out\nTrue\n"


@pytest.mark.parametrize("fate", [signal.SIGKILL, signal.SIGSTOP], ids=["ended", "stalled"])
def test_put_object_needs_no_particular_executor(prefix, fate):
    with running(Installation(), executors=3) as cloudburst:
        for executor in cloudburst.executors()[1:]:
            executor.send_signal(fate)
        assert output_of(cloudburst, "command", "put_object", prefix, "new") == "True new\n"


@pytest.mark.parametrize("of_sidecars", [[], ["--anna-isolation"]], ids=["no levels", "isolation"])
def test_a_client_of_anna_itself_finds_all_keys_of_an_answered_call(prefix, of_sidecars):
    with running(Installation(), of_sidecars=of_sidecars, clients_use_anna=True) as cloudburst:
        dag = cloudburst.dag("a")
        for number in range(1, 19):
            # Anna takes longer for a large value than for a result.
            steps = [["count", prefix], ["put", f"{prefix}large{number}", "x" * 300_000]]
            (cloudburst.run if number % 2 else cloudburst.run_directly)(dag.call({"a": steps}))
            assert cloudburst.anna.lww(f"{prefix}large{number}")
            assert load(cloudburst.anna.lww(prefix).value) == number
        assert output_of(cloudburst, "command", "put_object", prefix, "new") == "True new\n"
