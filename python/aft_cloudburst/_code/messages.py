"""The message ``Code`` of ``proto/aft/commands.proto``, and the Python that it records."""

import platform
import sys

from .._protocol import wire

SCHEMA: wire.Schema = {
    "Code": [
        ("body", 1, "bytes"),
        ("python", 2001, "string"),
        ("names_classes", 2002, "bool"),
        ("spare_classes", 2003, "*SpareClass"),
    ],
    "SpareClass": [("name", 1, "string"), ("body", 2, "bytes")],
}

CLASSES = wire.classes_of("aft_cloudburst_code", SCHEMA)
Code = CLASSES["Code"]

#: Two processes can exchange bytecode only if this is equal.
PYTHON = "{} {}.{}".format(platform.python_implementation(), *sys.version_info[:2])


def has_bytecode(pickled: bytes) -> bool:
    """Whether a pickle contains a function, and not only its name."""
    # Each version of cloudpickle asks for the type of code objects under this name.
    return b"CodeType" in pickled
