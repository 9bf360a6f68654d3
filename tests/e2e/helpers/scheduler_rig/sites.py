"""Each function starts a store, and returns a site for further machines and the sidecars' options."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import pytest

import cloudburst_stores
from anna import EXTERNAL, Server
from cloudburst_faults import stores
from cloudburst_faults.machines import Process, Site
from cluster import on_this_machine
from namespaces import Network, needs_namespaces

_MACHINES_MAX = 16
#: Options of the sidecars, with which the store forgets an outcome soon after twice the retry window.
SHORT_MEMORY = "--txn-lifetime=1s", "--clock-bound=1s", "--retry-window=10s", "--sweep-each=1s"
FORGOTTEN_AFTER_S = 28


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
        #: The store's server, if a test may control it.
        self.server = None

    def machine(self, name: str) -> LoopbackMachine:
        self.machines.append(LoopbackMachine(name, *self._addresses[len(self.machines)]))
        return self.machines[-1]


def redis(place: Path, cleanup: contextlib.ExitStack) -> tuple[Site, Sequence[str]]:
    return other_store("redis", place, cleanup)


def postgres(place: Path, cleanup: contextlib.ExitStack) -> tuple[Site, Sequence[str]]:
    return other_store("postgres", place, cleanup)


def other_store(
    kind: str, place: Path, cleanup: contextlib.ExitStack, is_durable: bool = False
) -> tuple[Site, Sequence[str]]:
    site = LoopbackSite(place, cleanup)
    store = cloudburst_stores.start(kind, place, cleanup, is_durable)
    site.server = store.server
    return site, store.options


def anna_server(
    place: Path, cleanup: contextlib.ExitStack, has_isolation: bool = True
) -> tuple[Site, Sequence[str]]:
    site = LoopbackSite(place, cleanup)
    site.server = Server(ip=site.machine("anna").ip)
    cleanup.callback(site.server.kill)
    levels = f"--anna-isolation={str(has_isolation).lower()}"
    return site, ["--storage", "anna", "--anna-routing", site.server.routing, levels]


def anna_without_levels(place: Path, cleanup: contextlib.ExitStack) -> tuple[Site, Sequence[str]]:
    return anna_server(place, cleanup, has_isolation=False)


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


ALL = redis, postgres, anna_server, anna_without_levels
