"""The command that starts Cloudburst: what it refuses, when it gives up, and a real client's program."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import aft
import pytest
import zmq

from cloudburst_cluster import (
    FILES,
    OLD_PYTHON,
    PATIENCE_S,
    ROOT,
    Installation,
    Reference,
    checkout,
    messages,
    running,
)
from daemon import until


@pytest.mark.skipif(not OLD_PYTHON, reason="AFT_TEST_PYTHON36 names no Python 3.6")
def test_an_empty_receive_searches_no_module(tmp_path: Path) -> None:
    program = """
import contextlib, sys, types, zmq
from aft_cloudburst._upstream.compat import repair_empty_receives
sys.meta_path.insert(0, types.SimpleNamespace(find_spec=lambda name, *_: print("search", name)))
for repair in (print, repair_empty_receives):
    repair()
    with contextlib.suppress(zmq.Again), zmq.Context.instance().socket(zmq.PULL) as socket:
        socket.recv(zmq.DONTWAIT)
    print("end")
"""
    environment = Installation().environment(tmp_path)
    printed = subprocess.check_output([OLD_PYTHON, "-c", program], env=environment, text=True)
    assert ["search" in part for part in printed.split("end\n")] == [True, False, False]


def refusal(installation: Installation, place: Path, role: str = "executor") -> str:
    done = subprocess.run(
        installation.command(role),
        cwd=place,
        env=installation.environment(place),
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )
    assert done.returncode == 1, "Cloudburst's start script repeats the command after any other status"
    assert "Traceback" not in done.stderr
    return done.stderr


@pytest.mark.parametrize(
    ("role", "file", "addition", "text"),
    [
        ("executor", "setup.py", "setup(version='0.2.0')", "has the version 0.2.0"),
        (
            "executor",
            "cloudburst/server/executor/call.py",
            "def _exec_func_normal(x): pass",
            "takes (x)",
        ),
        ("scheduler", "cloudburst/server/scheduler/server.py", "del call_dag", "call_dag is missing"),
        (
            "scheduler",
            "cloudburst/server/scheduler/server.py",
            "del delete_dag",
            "delete_dag is missing",
        ),
        ("executor", "cloudburst/server/executor/server.py", "del pin", "pin is missing"),
    ],
)
def test_an_unknown_variant_is_refused(
    place: Path, role: str, file: str, addition: str, text: str
) -> None:
    changed = shutil.copytree(Installation().path, place / "changed")
    with (changed / file).open("a") as source:
        source.write(addition)
    said = refusal(Installation(str(changed)), place, role)
    assert text in said
    assert "aft knows Cloudburst 0.1.0" in said


def test_a_missing_cloudburst_is_named(place: Path) -> None:
    assert "PYTHONPATH" in refusal(Installation(str(place)), place)


@pytest.mark.skipif(not OLD_PYTHON, reason="AFT_TEST_PYTHON36 names no Python 3.6")
def test_the_command_gets_to_the_configuration_under_the_old_python(place: Path) -> None:
    assert "cloudburst-config.yml" in refusal(Installation(python=OLD_PYTHON or ""), place)


@pytest.mark.skipif(not OLD_PYTHON, reason="AFT_TEST_PYTHON36 names no Python 3.6")
def test_pip_installs_the_adapter_into_the_old_python(place: Path) -> None:
    source, target = shutil.copytree(ROOT / "python/aft_cloudburst", place / "source"), place / "target"
    python = OLD_PYTHON or ""
    install = [
        "install",
        "--no-index",
        "--no-deps",
        "--no-cache-dir",
        "--target",
        str(target),
        str(source),
    ]
    subprocess.run([python, "-m", "pip", *install], check=True, timeout=PATIENCE_S)
    command = [python, "-m", "aft_cloudburst", "--help"]
    assert "--future-lifetime" in subprocess.check_output(command, cwd=target, env={}, text=True)
    assert list(target.glob(f"aft_cloudburst-{aft.__version__}*"))


def test_the_caller_learns_what_was_not_there_in_time(prefix: str) -> None:
    with running(Installation(), "--deadline", "0.3", is_local=False) as cloudburst:
        dag = cloudburst.dag("ab")

        def is_answered(text: str, future: str) -> bool:
            return text in str(cloudburst.result(future))

        # On a busy machine, the short deadline can end a call for another reason.
        until(lambda: is_answered(prefix, cloudburst.single([], Reference(prefix))), PATIENCE_S)
        until(lambda: is_answered("no function", cloudburst.single([], name=prefix)), PATIENCE_S)
        polls = [["poll", prefix]]
        until(lambda: is_answered("--outside-function", cloudburst.single(polls)), PATIENCE_S)
        assert "--outside-prefix" in cloudburst.logs()
        for node in cloudburst.nodes:
            node.daemon.kill()
        text, _ = cloudburst.run_directly(dag.call({"a": [["get", prefix]]}))
        assert "gave up after" in text
        assert "no sidecar answers" in text


def test_a_dag_from_a_scheduler_without_the_command_is_refused(prefix: str) -> None:
    with running(Installation(), is_local=False) as cloudburst:
        name, executor = cloudburst.function(), f"tcp://{cloudburst.nodes[0].name}"
        with cloudburst.store.context.socket(zmq.REQ) as pin:
            pin.connect(f"{executor}:4000")
            pin.send(messages().Member(name=name).SerializeToString())
            assert pin.poll(PATIENCE_S * 1000)
        step = {"id": prefix, "target_function": name}
        schedule = messages().DagSchedule(
            dag={"functions": [{"name": name}]}, triggers=["BEGIN"], **step
        )
        trigger = messages().DagTrigger(source="BEGIN", **step)
        cloudburst.store.send(f"{executor}:4030", schedule.SerializeToString())
        cloudburst.store.send(f"{executor}:4040", trigger.SerializeToString())
        assert "aft_cloudburst scheduler" in cloudburst.result(prefix)[0]


def test_a_program_with_cloudbursts_own_client() -> None:
    # Outside of local mode, an executor holds one function.
    with running(checkout(), executors=3, is_local=False) as cloudburst:
        until(lambda: len(cloudburst.reports()) == 3, PATIENCE_S)
        program = [
            cloudburst.installation.python,
            str(FILES / "programs/client_program.py"),
            cloudburst.ip,
        ]
        printed = subprocess.check_output(
            program, env=cloudburst.environment, text=True, timeout=PATIENCE_S
        )
    assert printed.splitlines() == [
        *["[90, 10]"] * 3,
        "ERROR: deposit: too much",
        "[85, 15]",
        "[2, 20]",
        "[0, 2, 4, 6]",
    ]
