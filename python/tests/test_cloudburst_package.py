"""The package `aft_cloudburst` fits Cloudburst's images and the sidecar's protocol."""

from __future__ import annotations

import ast
import shutil
import subprocess
import sys
from importlib.util import resolve_name
from pathlib import Path

import pytest
from google.protobuf import descriptor_pb2

import aft
from aft_cloudburst._client import messages as client_messages
from aft_cloudburst._code import messages as code_messages
from aft_cloudburst._protocol import stored, wire
from aft_cloudburst._runner import messages
from aft_cloudburst._version import VERSION

PACKAGE = Path(wire.__file__).parents[1]
PROTO = PACKAGE.parents[1] / "proto"
#: The other packages that each package may import.
MAY_IMPORT = {
    "_protocol": set(),
    "_code": {"_protocol"},
    "_runner": {"_protocol", "_code"},
    "_client": {"_protocol", "_code"},
    "testing": {"_client", "_commands"},
    "_commands": {"_client", "_runner"},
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
    assert {path.stem for path in PACKAGE.glob("*.py")} == {"__init__", "__main__", "_version", "setup"}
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


def test_the_release_is_that_of_the_client():
    assert aft.__version__ == VERSION


@pytest.mark.skipif(not (shutil.which("protoc") and PROTO.exists()), reason="protoc is not installed")
def test_the_messages_are_those_of_the_proto_files(tmp_path):
    output = tmp_path / "descriptors"
    names = ["aft/calls.proto", "aft/commands.proto", "anna.proto", "aft.proto"]
    command = ["protoc", f"-I{PROTO}", "--include_imports", f"-o{output}", *names]
    subprocess.run(command, check=True)
    files = descriptor_pb2.FileDescriptorSet.FromString(output.read_bytes()).file
    outer = [message for file in files for message in file.message_type]
    defined = [message for parent in outer for message in (parent, *parent.nested_type)]

    def form_of(field):
        if field.type == field.TYPE_ENUM:
            return field.name, field.number, field.label, field.TYPE_INT32, ""
        return field.name, field.number, field.label, field.type, field.type_name.rpartition(".")[2]

    for module in (messages, code_messages, client_messages):
        for name, made in wire.classes_of(f"test_{module.__name__}", module.SCHEMA).items():
            ours = descriptor_pb2.DescriptorProto()
            made.DESCRIPTOR.CopyToProto(ours)
            # Several packages may have a message of this name.
            forms = [set(map(form_of, message.field)) for message in defined if message.name == name]
            assert any(set(map(form_of, ours.field)) <= form for form in forms), name
    enums = {enum.name: enum.value for file in files for enum in file.enum_type}
    for name, prefix in [("CommandState", "COMMAND_STATE_"), ("FaultKind", "FAULT_KIND_")]:
        for value in enums[name]:
            assert getattr(client_messages, value.name.removeprefix(prefix)) == value.number
    for value in enums["Encoding"]:
        assert getattr(stored, value.name) == value.number
