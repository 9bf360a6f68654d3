"""The command that starts Cloudburst: what it refuses, when it gives up, and a real client's program."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import aft
import pytest

from cloudburst_cluster import (
    FILES,
    OLD_PYTHON,
    PATIENCE_S,
    ROOT,
    Installation,
    Reference,
    checkout,
    running,
)
from daemon import until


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
    ("role", "conf", "field"),
    [
        ("executor", {"executor": {"thread_id": 0, "scheduler_ips": "127.0.0.1"}}, "scheduler_ips"),
        ("scheduler", {"scheduler": {"policy": "nearest"}}, "scheduler.policy"),
    ],
)
def test_a_mistake_in_the_file_gets_one_line_that_names_the_field(place, role, conf, field):
    (place / "conf").mkdir()
    (place / "conf/cloudburst-config.yml").write_text(json.dumps({"ip": "127.0.0.1", **conf}))
    [line] = refusal(Installation(), place, role).splitlines()
    assert field in line


def test_neither_the_package_nor_its_command_imports_what_only_a_client_needs(place):
    program = (
        "import sys, aft_cloudburst._commands.servers\n"
        "print({'cloudburst', 'anna', 'zmq', 'cloudpickle'} & set(sys.modules))"
    )
    installation = Installation()
    command = [installation.python, "-c", program]
    assert subprocess.check_output(command, env=installation.environment(place), text=True) == "set()\n"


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
    with running(Installation(), "--deadline", "0.3") as cloudburst:
        dag = cloudburst.dag("ab")

        def is_answered(text: str, future: str) -> bool:
            return text in str(cloudburst.result(future))

        # On a busy machine, the short deadline can end a call for another reason.
        until(lambda: is_answered(prefix, cloudburst.single([], Reference(prefix))), PATIENCE_S)
        until(lambda: is_answered("not registered", cloudburst.single([], name=prefix)), PATIENCE_S)
        polls = [["poll", prefix]]
        until(lambda: is_answered("--outside-function", cloudburst.single(polls)), PATIENCE_S)
        for node in cloudburst.nodes:
            node.daemon.kill()
        text, _ = cloudburst.run_directly(dag.call({"a": [["get", prefix]]}))
        assert "gave up after" in text


def test_a_program_with_cloudbursts_own_client() -> None:
    with running(checkout()) as cloudburst:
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
