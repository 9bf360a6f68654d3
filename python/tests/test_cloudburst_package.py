"""The package `aft_cloudburst` fits Cloudburst's images and the sidecar's protocol."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

from aft._wire import aft_pb2, anna_pb2, v1_pb2
from aft_cloudburst import _messages


def test_the_package_needs_no_more_than_python_3_6() -> None:
    package = str(Path(_messages.__file__).parent)
    options = ["--target=3.6-", "--eval-annotations", "--violations", "--processes=1", package]
    command = [sys.executable, "-c", "import vermin; vermin.main()", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_messages_are_those_of_the_proto_files() -> None:
    def named(name: str) -> Any:
        return next(getattr(one, name) for one in (v1_pb2, aft_pb2, anna_pb2) if hasattr(one, name))

    for name in _messages.SCHEMA:
        for field in _messages._CLASSES[name].DESCRIPTOR.fields:
            expected = named(name).DESCRIPTOR.fields_by_name[field.name]
            kind = field.TYPE_INT32 if expected.enum_type else expected.type
            assert (field.number, field.type) == (expected.number, kind), field.full_name
    for name, number in vars(_messages).items():
        if name.isupper() and isinstance(number, int):
            assert number == named(name), name
