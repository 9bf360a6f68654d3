"""The stores on which the history test can run. Each function starts one on machines of its own."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import pytest

from cloudburst_cluster import PATIENCE_S
from cloudburst_faults.machines import Machine, Process, Site
from daemon import BINARY, until
from postgres_server import Postgres

#: Cloudburst's clients choose among this many routing threads.
_ROUTING_THREADS = 4


@dataclass(frozen=True)
class Store:
    #: A cut from the store is a cut from all of these machines.
    machines: Sequence[Machine]
    #: The address of Anna's routing tier. Empty on the other stores.
    routing: str
    sidecar_options: Sequence[str]
    #: The server, if it keeps all its data when it is killed.
    durable: Process | None = None


#: Starts a store, with isolation levels if the second argument is true.
StartStore = Callable[[Site, bool], Store]


def anna_server(site: Site, has_isolation: bool) -> Store:
    """One `aft anna-server`."""
    machine = site.machine("anna")
    threads = ("--threads", "1", "--routing-threads", str(_ROUTING_THREADS))
    server = site.process(machine, "anna", BINARY, "anna-server", "--ip", machine.ip, *threads)
    server.start()
    until(lambda: server.check() or "ready" in server.output(), PATIENCE_S)
    return _anna([machine], has_isolation)


def real_anna(site: Site, has_isolation: bool, replicas: int = 3) -> Store:
    """Anna's own programs: a routing node, and storage nodes that each keep all keys."""
    route, kvs = (os.environ.get(f"AFT_BENCH_ANNA_{name}") for name in ("ROUTE", "KVS"))
    if not (route and kvs):
        pytest.skip("AFT_BENCH_ANNA_ROUTE and AFT_BENCH_ANNA_KVS name no programs of Anna")
    machines = [site.machine("routing"), *(site.machine(f"anna{n}") for n in range(replicas))]
    variables = {**os.environ, "SERVER_TYPE": "memory"}
    logs = [site.place / f"routing/log_{thread}.txt" for thread in range(_ROUTING_THREADS)]
    for machine, program in zip(machines, [route, *[kvs] * replicas], strict=True):
        process = site.process(machine, machine.name, program, variables=variables)
        process.configure("conf/anna-config.yml", _anna_settings(machine.ip, machines[0].ip, replicas))
        process.start()
        # A storage node learns of the others only from the routing node, so they join one at a time.
        if program == kvs:
            until(
                lambda ip=machine.ip: all(log.exists() and ip in log.read_text() for log in logs),
                PATIENCE_S,
            )
    return _anna(machines, has_isolation, *(["--anna-durability=any"] if replicas == 1 else []))


def redis(site: Site, has_isolation: bool) -> Store:
    """One Redis that syncs each write."""
    assert has_isolation
    machine = site.machine("redis")
    durability = ("--appendonly", "yes", "--appendfsync", "always", "--save", "")
    server = site.process(machine, "redis", "redis-server", "--protected-mode", "no", *durability)
    server.start()
    return Store([machine], "", ["--storage", "redis", "--redis-url", f"redis://{machine.ip}"], server)


def postgres(site: Site, has_isolation: bool) -> Store:
    """One PostgreSQL."""
    assert has_isolation
    machine, files = site.machine("postgres"), Postgres()
    site.cleanup.callback(files.close)
    with (files.place / "data/pg_hba.conf").open("a") as rules:
        rules.write("host all all samenet trust\n")
    ids = f"--reuid={files.user['user']}", f"--regid={files.user['group']}", "--clear-groups"
    # The processes of a killed server may need a moment to end. Until then, no other can start.
    start = f"cd /; until postgres -D {files.place}/data -h {machine.ip} -k ''; do sleep 0.1; done"
    server = site.process(machine, "postgres", "setpriv", *ids, "sh", "-c", start)
    server.start()
    url = f"postgres://postgres@{machine.ip}/postgres"
    return Store([machine], "", ["--storage", "postgres", "--postgres-url", url, "--create"], server)


def _anna(machines: Sequence[Machine], has_isolation: bool, *more: str) -> Store:
    routing = machines[0].ip
    levels = ["--anna-isolation" if has_isolation else "--anna-isolation=false"]
    return Store(machines, routing, ["--storage", "anna", "--anna-routing", routing, *levels, *more])


def _anna_settings(ip: str, routing: str, replicas: int) -> dict[str, object]:
    addresses = {"public_ip": ip, "private_ip": ip, "seed_ip": routing, "mgmt_ip": "NULL"}
    return {
        "server": {**addresses, "routing": [routing], "monitoring": []},
        "routing": {"ip": routing, "monitoring": []},
        "threads": {"routing": _ROUTING_THREADS, "memory": 1, "ebs": 1},
        "replication": {"memory": replicas, "minimum": replicas, "local": 1, "ebs": 0},
        "capacities": {"memory-cap": 4, "ebs-cap": 0},
        "ebs": "./",
    }
