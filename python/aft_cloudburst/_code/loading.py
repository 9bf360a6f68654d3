"""Loads a function: a registered one, one of a release, or one of a version that 0.9.0 has stored."""

import functools
from typing import Any, NamedTuple

from .classes import Classes
from .copies import OwnCopies, SpareCopies
from .messages import PYTHON, Code
from .names import SCRIPT
from .unpickling import MissingClass, unpickle


class Loaded(NamedTuple):
    """A function with the classes by which its values are read and written."""

    #: What the user has passed: something callable, or a class and a tuple of its arguments.
    target: Any
    classes: Classes


def load(code: bytes) -> Loaded:
    """Load a serialized ``Code``. Raises what its modules raise when they are imported."""
    message = Code.FromString(code)
    # Bytecode of another Python often loads, and then crashes the process when it runs.
    if message.python and message.python != PYTHON:
        raise RuntimeError(
            f"the function was pickled by {message.python}, and this executor has {PYTHON}; deploy or "
            f"register it with {PYTHON}, or move it to a module, which is deployed as source"
        )
    classes = Classes()
    try:
        target = unpickle(message.body, classes, OwnCopies(message.body, classes))
    except MissingClass as missing:
        # The advice for the reader of a value does not fit, and Python's own error names the module.
        raise (missing.__cause__ or missing) from None
    if message.names_classes:
        target, script_classes = target
        classes.name_in_script(script_classes)
    for spare in message.spare_classes:
        classes.add_spare(spare.name, functools.partial(_load_spare, spare.name, spare.body, classes))
    return Loaded(target, classes)


def _load_spare(qualname: str, body: bytes, classes: Classes) -> None:
    """Load a class only once a value needs it, because it may use a library that the executor lacks."""
    try:
        _, script_classes = unpickle(body, classes, SpareCopies(body, classes))
    except Exception as error:
        raise MissingClass(SCRIPT, qualname, error.__cause__ or error) from error
    classes.name_in_script(script_classes)
