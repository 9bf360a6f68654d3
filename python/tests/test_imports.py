"""A cold start imports only what the program uses."""

import importlib
import re
import subprocess
import sys
from pathlib import Path

import pytest

import aft
from aft import _moved


def modules_after(program):
    command = [sys.executable, "-c", f"{program}; import sys; print(*sys.modules)"]
    return set(subprocess.check_output(command, cwd=Path(aft.__file__).parents[1], text=True).split())


def test_the_package_alone_imports_nothing_slow():
    assert not modules_after("import aft") & {"google.protobuf", "dataclasses", "socket"}


def test_a_local_client_imports_nothing_for_other_ways():
    slow = {"aft._single_steps", "asyncio", "http.client", "pydantic", "ssl", "zmq"}
    assert (
        not modules_after("import aft; aft.transactional(client=aft.Client('/x'))(lambda txn: 1)") & slow
    )


@pytest.mark.parametrize(
    "first",
    [
        "aft.Map",
        "aft.Message",
        "aft.Credentials",
        "aft.SidecarInfo",
        "aft.transactional",
        "aft.results",
        "aft.tokens",
    ],
)
def test_each_name_can_be_the_first(first):
    assert "aft.client" in modules_after(f"import aft; {first}; from aft import *")


def test_each_package_of_flows_imports_only_earlier_ones():
    packages = ["base", "requests", "attempts", "running", "chains", "queue"]
    flows = Path(aft.__file__).with_name("_flows")
    for path in flows.glob("*/*.py"):
        # The imports for type checkers are indented.
        imported = re.findall(r"^from aft\._flows\.(\w+)", path.read_text(), re.MULTILINE)
        assert set(imported) <= set(packages[: packages.index(path.parent.name) + 1]), path


def test_each_earlier_module_has_its_successors():
    for earlier, successors in _moved._MOVED.items():
        for name in (earlier, *successors.split()):
            importlib.import_module(f"aft.{name}")
