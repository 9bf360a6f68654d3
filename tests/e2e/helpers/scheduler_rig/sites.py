"""Each function starts a store, and returns a site for further machines and the sidecars' options."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import pytest

import cloudburst_stores
from anna import EXTERNAL
from cloudburst_faults import stores
from cloudburst_faults.machines import Process, Site
from cluster import on_this_machine
from namespaces import Network, needs_namespaces

_MACHINES_MAX = 16


@dataclass
class LoopbackMachine:
    """A loopback address, which needs no root."""

    name: str
    ip: str
    on: Sequence[str]
    processes: list[Process] = field(default_factory=list)


class LoopbackSite(Site):
    def __init__(self, place: Path, cleanup: contextlib.ExitStack) -> None:
        if EXTERNAL:
            pytest.skip("Cloudburst needs a loopback address for each node")
        super().__init__(None, place, cleanup)
        self._addresses = on_this_machine(_MACHINES_MAX)

    def machine(self, name: str) -> LoopbackMachine:
        self.machines.append(LoopbackMachine(name, *self._addresses[len(self.machines)]))
        return self.machines[-1]


def redis(place: Path, cleanup: contextlib.ExitStack) -> tuple[Site, Sequence[str]]:
    return LoopbackSite(place, cleanup), cloudburst_stores.start("redis", place, cleanup).options


def anna(place: Path, cleanup: contextlib.ExitStack) -> tuple[Site, Sequence[str]]:
    """The real Anna if the environment names its programs, and `aft anna-server` otherwise."""
    if not (os.environ.get("AFT_BENCH_ANNA_KVS") and os.environ.get("AFT_BENCH_ANNA_ROUTE")):
        site = LoopbackSite(place, cleanup)
        return site, stores.anna_server(site, has_isolation=True).sidecar_options
    # The real Anna listens on all addresses, and the scheduler needs the same ports.
    if why := needs_namespaces():
        pytest.skip(why)
    site = Site(cleanup.enter_context(contextlib.closing(Network())), place, cleanup)
    return site, stores.real_anna(site, has_isolation=True, replicas=1).sidecar_options
