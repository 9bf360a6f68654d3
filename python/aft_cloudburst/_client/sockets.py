"""Lets a wrapper see what one of Cloudburst's methods sends and receives."""

import contextlib
from typing import Any, Iterator


@contextlib.contextmanager
def replaced(connection: Any, **sockets: Any) -> Iterator[None]:
    """Give a ``CloudburstConnection`` these objects in place of its sockets of the same names."""
    originals = {name: getattr(connection, name) for name in sockets}
    vars(connection).update(sockets)
    try:
        yield
    finally:
        vars(connection).update(originals)
