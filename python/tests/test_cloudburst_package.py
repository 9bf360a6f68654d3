"""The package `aft_cloudburst` fits Cloudburst's images and the sidecar's protocol."""

from __future__ import annotations

import ast
import subprocess
import sys
from importlib.util import resolve_name
from pathlib import Path
from typing import Any

from aft._wire import aft_pb2, anna_pb2, v1_pb2
from aft_cloudburst._protocol import wire
from aft_cloudburst._protocol.call_context import CallContext

PACKAGE = Path(wire.__file__).parents[1]
#: The other packages that each package may import.
MAY_IMPORT = {
    "_protocol": set(),
    "_sidecar": {"_protocol"},
    "_upstream": {"_protocol"},
    "_transaction": {"_protocol", "_sidecar"},
    "_executor": {"_protocol", "_sidecar", "_upstream", "_transaction"},
    "_scheduler": {"_protocol", "_upstream"},
    "_front": {"_protocol", "_sidecar"},
    "_client": {"_protocol", "_upstream"},
}


def imports_of(path):
    """The full name of all that a module imports."""
    package = ".".join(path.parent.relative_to(PACKAGE.parent).parts)
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            module = resolve_name("." * node.level + (node.module or ""), package)
            yield from (f"{module}.{alias.name}" for alias in node.names)


def test_imports_run_in_one_direction():
    assert {path.parent.name for path in PACKAGE.glob("*/__init__.py")} == set(MAY_IMPORT)
    assert {path.stem for path in PACKAGE.glob("*.py")} == {"__init__", "__main__", "setup"}
    for package, allowed in MAY_IMPORT.items():
        for path in (PACKAGE / package).rglob("*.py"):
            names = [name.split(".") for name in imports_of(path)]
            assert {name[1] for name in names if name[0] == PACKAGE.name} <= {package, *allowed}, path
            assert all(name[0] != "aft" for name in names), path


def test_the_package_needs_no_more_than_python_3_6() -> None:
    package = str(PACKAGE)
    options = ["--target=3.6-", "--eval-annotations", "--violations", "--processes=1", package]
    command = [sys.executable, "-c", "import vermin; vermin.main()", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_messages_are_those_of_the_proto_files() -> None:
    def named(name: str) -> Any:
        return next(getattr(one, name) for one in (v1_pb2, aft_pb2, anna_pb2) if hasattr(one, name))

    for name in wire.SCHEMA:
        for field in wire._CLASSES[name].DESCRIPTOR.fields:
            expected = named(name).DESCRIPTOR.fields_by_name[field.name]
            kind = field.TYPE_INT32 if expected.enum_type else expected.type
            assert (field.number, field.type) == (expected.number, kind), field.full_name
    for name, number in vars(wire).items():
        if name.isupper() and isinstance(number, int):
            assert number == named(name), name


def test_a_context_travels_as_one_flat_object():
    sent = 'aft3:{"scheduler": "10.0.0.7", "row": [["a", []]], "losses": 2, "asks_first": true}'
    context = CallContext.decode(sent)
    assert (context.ids.scheduler, context.retry.conflicts) == ("10.0.0.7", 2)
    assert context.encode() == sent
