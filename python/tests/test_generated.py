"""Generated files are committed, and are the same as those that the generators write now."""

from __future__ import annotations

import inspect
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import aft
import aft.dag

PYTHON = Path(__file__).parents[1]
# The source distribution has the tests, but neither the messages nor the generators.
in_repository = pytest.mark.skipif(
    not (PYTHON.parent / "proto").is_dir(), reason="the source distribution has no generators"
)


def assert_current(directory: Path, made: list[Path], how: str) -> None:
    for path in made:
        assert path.read_text() == (directory / path.name).read_text(), (
            f"run {how}: {path.name} is outdated"
        )


@pytest.mark.skipif(shutil.which("protoc") is None, reason="protoc is not installed")
@in_repository
def test_the_protobuf_code_is_that_of_the_proto_files(tmp_path: Path) -> None:
    version = subprocess.run(["protoc", "--version"], capture_output=True, text=True, check=True)
    if not version.stdout.startswith("libprotoc 3.21."):
        pytest.skip(f"{version.stdout.strip()} writes other code than 3.21, which is needed")
    subprocess.run([PYTHON / "tools/generate-protos", tmp_path], check=True)
    made = sorted((tmp_path / "aft/_wire").iterdir())
    protos = ("aft", "anna", "v1")
    names = [f"{name}_pb2.{end}" for name in protos for end in ("py", "pyi")]
    assert [path.name for path in made] == names
    assert_current(PYTHON / "aft/_wire", made, "tools/generate-protos")


@in_repository
def test_the_blocking_client_is_that_of_the_asyncio_client(tmp_path: Path) -> None:
    subprocess.run([sys.executable, PYTHON / "tools/generate_blocking.py", tmp_path], check=True)
    made = sorted(tmp_path.iterdir())
    names = ["_lock.py", "_runner.py", "client.py", "decorator.py", "transaction.py"]
    assert [path.name for path in made] == names
    assert_current(PYTHON / "aft", made, "tools/generate_blocking.py")


@in_repository
def test_the_reference_is_that_of_the_docstrings(tmp_path: Path) -> None:
    page = tmp_path / "python-api.md"
    subprocess.run([sys.executable, PYTHON / "tools/generate_reference.py", page], check=True)
    assert_current(PYTHON.parent / "docs", [page], "tools/generate_reference.py")


@in_repository
def test_the_reference_tells_two_deadlines_of_one_name_apart() -> None:
    page = (PYTHON.parent / "docs/python-api.md").read_text()
    for name, function in (("aft.start", aft.start), ("aft.dag.run", aft.dag.run)):
        section = page.split(f"### `{name}`\n")[1].split("###")[0]
        default = inspect.signature(function).parameters["deadline"].default
        assert f" deadline: float = {default}," in section


@in_repository
def test_the_limits_of_the_fake_are_those_of_the_sidecar(tmp_path: Path) -> None:
    module = tmp_path / "_limits.py"
    subprocess.run([sys.executable, PYTHON / "tools/generate_limits.py", module], check=True)
    assert_current(PYTHON / "aft/testing", [module], "tools/generate_limits.py")
