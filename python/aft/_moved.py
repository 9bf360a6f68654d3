"""The private names of earlier releases. A pickle names each class by its module of that time.

Users have stored such pickles, so a line stays for as long as a class of its module can be in one.
"""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import TypeVar

T = TypeVar("T")

_MOVED = {
    # Until 0.2.0.
    "_abilities": "_protocol.sidecar _single_steps",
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
    "_outbox": "_flows.queue.messages",
    "_pool": "_transport.local",
    "_requests": "_single_steps",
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
    "_attempt": "_flows.attempts.attempt _flows.attempts.phases",
    "_collections": "_maps _flows.queue.messages _flows.running.scans",
    "_encoding": "_protocol.encoding",
    "_flows": "_flows.base.settings",
    "_frames": "_transport.frames",
    "_functions": "_functions.decorated _functions.defaults _functions.decorating",
    "_ipc": "_transport.directory _transport.call_channel",
    "_nesting": "_flows.running.nesting",
    "_network": "_transport.network",
    "_operations": "_flows.base.options",
    "_protocol": "_protocol.sidecar _protocol.flow _protocol.arguments _protocol.replies",
    "_sender": "_flows.attempts.attempt _flows.attempts.phases",
    "_session": "_flows.base.session",
    "_steps": "_single_steps",
    "_transports": "_transport.targets _transport.driver _transport.local",
    # Until 0.7.0.
    "_flows.attempt": "_flows.attempts.attempt",
    "_flows.autocommit": "_flows.requests.autocommit",
    "_flows.blocks": "_flows.running.blocks",
    "_flows.confirmation": "_flows.base.confirmation",
    "_flows.consumers": "_flows.queue.consumers",
    "_flows.context": "_flows.base.context",
    "_flows.counters": "_flows.base.counters",
    "_flows.dag_errors": "_flows.chains.dag_errors",
    "_flows.dag_tries": "_flows.base.dag_tries",
    "_flows.dags": "_flows.chains.dags",
    "_flows.dead_letters": "_flows.base.dead_letters",
    "_flows.hand_over": "_flows.attempts.hand_over",
    "_flows.key_uses": "_flows.attempts.key_uses",
    "_flows.last_function": "_flows.chains.last_function",
    "_flows.locks": "_flows.requests.locks",
    "_flows.maps": "_flows.running.maps",
    "_flows.messages": "_flows.queue.messages",
    "_flows.nesting": "_flows.running.nesting",
    "_flows.operations": "_flows.attempts.operations",
    "_flows.options": "_flows.base.options",
    "_flows.outcomes": "_flows.base.outcomes",
    "_flows.pool_jobs": "_flows.queue.pool_jobs",
    "_flows.pools": "_flows.queue.pools",
    "_flows.precedence": "_flows.attempts.precedence",
    "_flows.renewals": "_flows.queue.renewals",
    "_flows.retries": "_flows.base.retries",
    "_flows.runs": "_flows.running.runs",
    "_flows.scans": "_flows.running.scans",
    "_flows.sender": "_flows.attempts.attempt _flows.attempts.phases",
    "_flows.session": "_flows.base.session",
    "_flows.settings": "_flows.base.settings",
    "_flows.side_commits": "_flows.attempts.autonomous_commits",
    "_flows.stand_ins": "_flows.running.client_override",
    "_flows.steps": "_flows.base.steps",
    "_flows.turns": "_flows.attempts.turns",
    "_flows.waiting": "_flows.requests.waiting",
    "_flows.watches": "_flows.requests.watches",
    "_worker.gate": "_worker.job_lock",
    "dag._rows": "dag._serial_runs",
    "dag._side_commits": "dag._autonomous_commits",
    # Until 0.9.0. `AftIpcClient.start` returns a `Tag`.
    "_older": "_single_steps",
    "_older.steps": "_single_steps",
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


def pickled_in(earlier_module: str) -> Callable[[T], T]:
    """Let pickles name a class or function by its earlier module, so that older clients load them."""

    def keep(moved: T) -> T:
        # `pickle`, `inspect` and `typing` look for the object and its globals under that name.
        sys.modules[earlier_module] = sys.modules[moved.__module__]
        moved.__module__ = earlier_module
        return moved

    return keep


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
