"""What the adapter's client does with the values that it reads, and with the code that it registers."""

from typing import Any

from . import pickles
from .classes import ClientClasses
from .messages import PYTHON, Code, has_bytecode

CLASSES = ClientClasses()


def load(body: bytes) -> Any:
    """Give the value of a pickle, with this program's own classes. Other bytes stay as they are."""
    try:
        return pickles.loads(body, CLASSES)
    except Exception:
        if pickles.looks_pickled(body):
            raise
        return body


def with_python(body: bytes) -> bytes:
    """Record this Python in the body of a registration, if that has bytecode."""
    if not has_bytecode(body):
        return body
    # Protobuf reads two messages in a row as one with the fields of both.
    recorded: bytes = Code(python=PYTHON).SerializeToString()
    return body + recorded
