"""The private names of earlier releases. A pickle names each class by its module of that time.

Users have stored such pickles, so a line of these tables is never removed.
"""

from __future__ import annotations

import importlib
import os
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType

_MOVED = {
    # Until 0.2.0.
    "_abilities": "_protocol.sidecar _older.steps",
    "_any_decorator": "_functions.decorating",
    "_attempt_id": "ids",
    "_decorated": "_functions.decorated",
    "_defaults": "_functions.defaults",
    "_drive": "_transport.driver",
    "_driver": "_transport.driver",
    "_isolation": "policy",
    "_map": "_maps",
    "_network.pool": "_transport.network",
    "_network.target": "_transport.targets",
    "_outbox": "_flows.messages",
    "_pool": "_transport.local",
    "_requests": "_older.steps",
    "aio._drive": "aio._transports",
    "aio._driver": "aio._transports",
    "aio._map": "_maps",
    "aio._network_pool": "_transport.network",
    "aio._pool": "_transport.local",
    "dag._errors": "dag._tasks",
    "dag._events": "dag._platforms",
    "dag._functions": "dag._tasks",
    "dag._run": "dag._plans",
    # Until 0.3.0.
    "_adapter": "_older.adapter _older.keys _older.groups",
    "_attempt": "_flows.attempt _flows.phases",
    "_collections": "_maps _flows.messages _flows.scans",
    "_encoding": "_protocol.encoding",
    "_flows": "_flows.settings",
    "_frames": "_transport.frames",
    "_functions": "_functions.decorated _functions.defaults _functions.decorating",
    "_ipc": "_transport.directory _transport.call_channel _transport.zmq_channel",
    "_nesting": "_flows.nesting",
    "_network": "_transport.network",
    "_operations": "_flows.options",
    "_protocol": "_protocol.sidecar _protocol.flow _protocol.arguments _protocol.replies",
    "_sender": "_flows.attempt _flows.phases",
    "_session": "_flows.session",
    "_steps": "_older.steps _older.kinds",
    "_transports": "_transport.targets _transport.driver _transport.local",
}
"""For each earlier module of this package, the modules that have its names now."""

_RENAMED = {
    "Pool": "LocalTransport",
    "AsyncPool": "LocalTransport",
    "NetworkPool": "NetworkTransport",
    "AsyncNetworkPool": "NetworkTransport",
}


def find(module: str, name: str) -> object:
    """Give what an earlier release had under a name in a module."""
    # The import system asks a package for special names and for its submodules, before it loads them.
    is_submodule = os.path.exists(f"{os.path.dirname(__file__)}/{module.removeprefix('aft.')}/{name}.py")
    if not (name.startswith("__") or is_submodule):
        for successor in _MOVED[module.removeprefix("aft.")].split():
            names = vars(importlib.import_module(f"aft.{successor}"))
            if (found := names.get(_RENAMED.get(name, name))) is not None:
                return found
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


class _Finder:
    """Makes an earlier module when somebody imports it. Python asks it only after all files."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if not name.startswith("aft.") or name.removeprefix("aft.") not in _MOVED:
            return None
        return ModuleSpec(name, self, is_package=True)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__getattr__"] = lambda name: find(module.__name__, name)


sys.meta_path.append(_Finder())
