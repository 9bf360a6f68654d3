"""The package `aft_cloudburst` fits Cloudburst's images and the sidecar's protocol."""

from __future__ import annotations

import ast
import shutil
import subprocess
import sys
from importlib.util import resolve_name
from pathlib import Path
from typing import Any

import pytest
from google.protobuf import descriptor_pb2

from aft._wire import aft_pb2, anna_pb2, v1_pb2
from aft_cloudburst._protocol import wire
from aft_cloudburst._protocol.call_context import CallContext
from aft_cloudburst._runner import messages

PACKAGE = Path(wire.__file__).parents[1]
PROTO = PACKAGE.parents[1] / "proto"
#: The other packages that each package may import.
MAY_IMPORT = {
    "_protocol": set(),
    "_sidecar": {"_protocol"},
    "_upstream": {"_protocol"},
    "_transaction": {"_protocol", "_sidecar"},
    "_executor": {"_protocol", "_sidecar", "_upstream", "_transaction"},
    "_scheduler": {"_protocol", "_upstream"},
    "_runner": {"_protocol", "_sidecar", "_upstream"},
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


@pytest.mark.skipif(not (shutil.which("protoc") and PROTO.exists()), reason="protoc is not installed")
def test_the_messages_of_the_runner_are_those_of_the_proto_files(tmp_path):
    output = tmp_path / "descriptors"
    command = ["protoc", f"-I{PROTO}", "--include_imports", f"-o{output}", "aft/calls.proto"]
    subprocess.run(command, check=True)
    files = descriptor_pb2.FileDescriptorSet.FromString(output.read_bytes()).file
    outer = [message for file in files for message in file.message_type]
    expected = {one.name: one for message in outer for one in (message, *message.nested_type)}

    def form_of(field):
        if field.type == field.TYPE_ENUM:
            return field.name, field.number, field.label, field.TYPE_INT32, ""
        return field.name, field.number, field.label, field.type, field.type_name.rpartition(".")[2]

    for name, made in messages.CLASSES.items():
        ours = descriptor_pb2.DescriptorProto()
        made.DESCRIPTOR.CopyToProto(ours)
        assert set(map(form_of, ours.field)) <= set(map(form_of, expected[name].field)), name
    (encodings,) = [enum for file in files for enum in file.enum_type if enum.name == "Encoding"]
    for value in encodings.value:
        assert getattr(messages, value.name) == value.number


def test_the_public_names_are_those_of_their_modules():
    from aft_cloudburst import deploy, repair_serializer

    assert deploy.__module__ == "aft_cloudburst._client.deploy"
    assert repair_serializer.__module__ == "aft_cloudburst._upstream.compat"


def test_a_context_travels_as_one_flat_object():
    sent = 'aft3:{"scheduler": "10.0.0.7", "row": [["a", []]], "losses": 2, "asks_first": true}'
    context = CallContext.decode(sent)
    assert (context.ids.scheduler, context.retry.conflicts) == ("10.0.0.7", 2)
    assert context.encode() == sent
