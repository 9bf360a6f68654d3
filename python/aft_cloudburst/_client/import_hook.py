"""Changes Cloudburst's client when a program imports it.

Each process that uses this package installs the hook, also an executor that must not load ZeroMQ.
So the changes themselves are imported only together with the client.
"""

import importlib.abc
import importlib.machinery
import sys
from typing import Any

_MODULE = "cloudburst.client.client"


def install() -> None:
    """Change Cloudburst's client now, or when the program imports it."""
    if _MODULE in sys.modules:
        _change(sys.modules[_MODULE])
    else:
        sys.meta_path.insert(0, _Finder())


class _Finder(importlib.abc.MetaPathFinder):
    def find_spec(self, name: str, path: Any, target: Any = None) -> Any:
        spec = importlib.machinery.PathFinder.find_spec(name, path, target) if name == _MODULE else None
        if spec is not None and spec.origin is not None:
            spec.loader = _Loader(name, spec.origin)
        return spec


class _Loader(importlib.machinery.SourceFileLoader):
    def exec_module(self, module: Any) -> None:
        from .._upstream.compat import repair_serializer

        repair_serializer()
        super().exec_module(module)
        _change(module)


def _change(module: Any) -> None:
    from .put_object import change_client

    change_client(module)
