"""Changes Cloudburst's client when a program imports it. Executors and workers pay nothing for that."""

import importlib.machinery
import sys
from importlib import import_module
from typing import Any

_MODULE = "cloudburst.client.client"


def install() -> None:
    """Change Cloudburst's client now, or when the program imports it."""
    if _MODULE in sys.modules:
        _change(sys.modules[_MODULE])
    else:
        sys.meta_path.insert(0, _Finder())


def repair_serializer() -> None:
    """Make Cloudburst's serializer usable. The import of Cloudburst's client does this, too.

    - The branch aft-support imports a message of the original AFT, which a checkout does not contain.
      With the original's message, protobuf logs an error for nearly each value.
    - pyarrow 12 has no ``serialize``. Arrays and data frames are then pickled, so clients and executors
      must be on the same side of that version.
    """
    import_module("aft_cloudburst._client.serializer").repair()


class _Finder:
    def find_spec(self, name: str, path: Any, target: Any = None) -> Any:
        spec = importlib.machinery.PathFinder.find_spec(name, path, target) if name == _MODULE else None
        if spec is not None and spec.origin is not None:
            spec.loader = _Loader(name, spec.origin)
        return spec


class _Loader(importlib.machinery.SourceFileLoader):
    def exec_module(self, module: Any) -> None:
        repair_serializer()
        super().exec_module(module)
        _change(module)


def _change(module: Any) -> None:
    import_module("aft_cloudburst._client.patches").apply(module)
