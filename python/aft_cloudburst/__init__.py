"""Runs Cloudburst's executors and schedulers on the aft sidecar, without a change to Cloudburst.

    python -m aft_cloudburst executor conf/cloudburst-config.yml

In a client program, the import of this package makes ``put_object`` a commit, and drops late responses.
``deploy`` gives a DAG its code, or replaces that code while calls go on.

Cloudburst's images have Python 3.6 and protobuf 3.6.1. So this package imports nothing from ``aft``, and
uses no newer syntax. docs/cloudburst.md describes its behaviour.
"""

import importlib
import sys
import types
from typing import TYPE_CHECKING, Any, List

from ._client import import_hook as _import_hook
from ._protocol import log_lines as _log_lines

if TYPE_CHECKING:
    from ._client.deploy import deploy
    from ._upstream.compat import repair_serializer

__all__ = ["deploy", "repair_serializer"]

#: These modules load ZeroMQ, which the executor in `_runner` does without, so each waits for its use.
_MODULE_OF = {"deploy": "._client.deploy", "repair_serializer": "._upstream.compat"}


class _Package(types.ModuleType):
    """Python 3.6 calls these two methods only if the module's class has them."""

    def __getattr__(self, name: str) -> Any:
        if name not in _MODULE_OF:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(importlib.import_module(_MODULE_OF[name], __name__), name)

    def __dir__(self) -> List[str]:
        return [*super().__dir__(), *__all__]


sys.modules[__name__].__class__ = _Package
_log_lines.install()
_import_hook.install()
