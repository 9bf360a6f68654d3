"""Tells the executor's own errors from those with which a function's signal handler interrupts it.

The class of an error does not show that: a handler that limits a function's time usually raises
``TimeoutError``, which is an ``OSError``. But the handler's frame is part of the traceback.
"""

import contextlib
import traceback
from typing import Iterator, Type

#: The packages whose code runs during a get or a put.
_OWN_PACKAGES = frozenset(
    {"aft_cloudburst", "cloudpickle", "google", "zmq"}
    | {"contextlib", "encodings", "glob", "importlib", "os", "pickle", "socket"}
)


def is_interruption(error: BaseException) -> bool:
    """Whether a function's code has raised an error that the executor has caught in its own work."""
    modules = (frame.f_globals.get("__name__") for frame, _ in traceback.walk_tb(error.__traceback__))
    return any(str(module).partition(".")[0] not in _OWN_PACKAGES for module in modules)


@contextlib.contextmanager
def suppress_own(kind: Type[Exception]) -> Iterator[None]:
    """Like ``contextlib.suppress``, but an interruption reaches its function."""
    try:
        yield
    except kind as error:
        if is_interruption(error):
            raise
