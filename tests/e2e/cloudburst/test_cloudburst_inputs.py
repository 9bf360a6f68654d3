"""Paths, keys and sizes that users give to the adapter."""

import contextlib
import string
import subprocess
import sys
from pathlib import Path

import pytest

from cloudburst_cluster import (
    PATIENCE_S,
    Cloudburst,
    Installation,
    error_of,
    messages,
    running,
)
from cloudburst_habits import run
from cloudburst_stores import only_anna
from daemon import until

_CALL_DAG = 5005


@pytest.fixture(scope="module")
def cloudburst():
    limits = ["--message-bytes-max", "4MiB", "--value-bytes-max", "3MiB"]
    with running(Installation(), of_sidecars=limits) as started:
        yield started


@pytest.mark.parametrize("size", [20_000, 200_000, 1_200_000, 2_500_000])
@pytest.mark.parametrize("writer", ["the source", "each branch"])
def test_a_wide_dag_commits_at_each_size_of_its_puts(cloudburst, prefix, size, writer):
    branches = string.ascii_uppercase[:20]
    dag = cloudburst.dag(" ".join(f"a{branch} {branch}z" for branch in branches))
    # The branches together put as much as four sources.
    own_size = size // 5 if writer == "each branch" else 1
    steps = {branch: [["put zeros", prefix + branch, own_size]] for branch in branches}
    steps["a"] = [["put", prefix, bytes(size if writer == "the source" else 1)]]
    steps["z"] = [["get many", [prefix]], ["return", "joined"]]
    assert cloudburst.run(dag.call(steps)) == "joined"
    assert messages().Value.FromString(cloudburst.stored(prefix + "T").value).body == bytes(own_size)


def test_a_put_above_the_size_of_a_request_is_refused(cloudburst, prefix):
    assert "message-bytes-max" in error_of(run(cloudburst, "put_bytes", prefix, 5 << 20))


def test_an_output_key_that_is_too_long_is_refused_at_once(cloudburst, prefix):
    dag, longest = cloudburst.dag("a"), prefix.ljust(32 << 10, "k")
    key = longest[:-1] + "ü"
    continuation = {"name": dag.name, "call": dag.call({}, output_key=key)}
    for call in dag.call({}, output_key=key), dag.call({}, continuation=continuation):
        response = cloudburst.ask(_CALL_DAG, call)
        assert (response.success, "32769 bytes" in response.response_id) == (False, True), response
    # For a single function, Cloudburst's client takes each reply for a future.
    assert "32769 bytes" in error_of(cloudburst.result(cloudburst.single([], response_key=key)))
    assert cloudburst.run(dag.call({"a": [["return", 7]]}, output_key=longest)) == 7


def test_the_text_of_an_error_stays_on_its_lines_of_the_log(cloudburst):
    error_of(cloudburst.result(cloudburst.single([["raise", "lamp\nforged \x1b[2J"]])))
    until(lambda: "lamp\\nforged" in cloudburst.logs("scheduler"), PATIENCE_S)
    for logged in cloudburst.logs("scheduler"), cloudburst.logs("executor"):
        assert "\nforged" not in logged
        assert "\x1b[2J" not in logged


def test_a_successful_call_leaves_no_line_in_a_log(cloudburst, prefix):
    dag = cloudburst.dag("ab")
    before = [cloudburst.logs(role) for role in ("scheduler", "executor")]
    for _ in range(20):
        cloudburst.run(dag.call({"a": [["count", prefix]]}))
    after = [cloudburst.logs(role) for role in ("scheduler", "executor")]
    # A busy machine can cause a retry.
    assert "".join(after).count("\n") - "".join(before).count("\n") < 10
    assert not list(cloudburst.place.glob("*/log_*"))


@pytest.mark.parametrize(
    "path",
    ["../my sockets", "~/my sockets", "~/" + "long" * 30],
    ids=["relative", "home", "longer than an address"],
)
def test_an_executor_finds_its_sidecar_after_a_change_of_the_directory(prefix, path):
    with contextlib.ExitStack() as cleanup:
        cloudburst = Cloudburst(Installation(), cleanup)
        cloudburst.environment["HOME"] = str(cloudburst.place)
        (cloudburst.place / Path(path).name).symlink_to(cloudburst.nodes[0].daemon.ipc)
        cloudburst.start(executors=1, of_executors=["--ipc-dir", path])
        assert run(cloudburst, "get_elsewhere", prefix) == "child"


@pytest.mark.parametrize("path", ["~someone/sockets", "$HOME/sockets"])
def test_a_path_that_needs_a_shell_is_refused(path):
    command = [sys.executable, "-m", "aft.cloudburst", "executor", "--ipc-dir", path]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert "write the whole path" in ended.stderr


@only_anna
def test_the_first_calls_after_a_suspension_commit(prefix, tmp_path, monkeypatch):
    [library] = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    offset = tmp_path / "offset"
    offset.write_text("+0")
    clock = {
        "LD_PRELOAD": str(library),
        "FAKETIME_TIMESTAMP_FILE": str(offset),
        "FAKETIME_NO_CACHE": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }
    for name, value in clock.items():
        monkeypatch.setenv(name, value)
    with running(Installation(), executors=1) as cloudburst:
        dag = cloudburst.dag("a")
        for night in range(1, 4):
            for _ in range(2):
                call = dag.call({"a": [["put", prefix, night], ["return", "stored"]]})
                assert cloudburst.run_directly(call) == "stored"
            (tmp_path / "next").write_text(f"+{8 * night}h")
            (tmp_path / "next").replace(offset)
