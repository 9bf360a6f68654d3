"""The parts of the surface that running daemons show: routes, fields of JSON, and metrics of stores."""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import tempfile
from pathlib import Path

from daemon import Daemon, Served
from ministack import CREDENTIALS, S3, DynamoDb
from ports import free_offset
from postgres_server import Postgres
from redis_server import Redis
from surface.sources import rust


class Daemons:
    """Starts daemons of one program, and ends them with `cleanup`."""

    def __init__(self, program, cleanup):
        self.program, self.cleanup = program, cleanup
        self.place = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="aft-", dir="/tmp")))

    def keep(self, server):
        self.cleanup.callback(server.kill)
        return server

    def serve(self, *command):
        return self.keep(Served(self.place / "log", command, program=self.program)).wait_until_ready()

    def sidecar(self, name, *options):
        daemon = Daemon(self.place, options, CREDENTIALS, name=name, program=self.program)
        return self.keep(daemon).wait_until_ready()


def lines(root, program):
    code = "\n".join(rust(root))
    paths = set(re.findall(r'(?:\.route\(\s*|_PATH: &str = )"(/[^"]*)"', code))
    with contextlib.ExitStack() as cleanup:
        daemons = Daemons(program, cleanup)
        sidecar = daemons.sidecar("embedded", "--http", "127.0.0.1:0")
        manager = daemons.serve("manager", "--port-offset", free_offset())
        members = ("--peer", "127.0.0.1", "--port-offset", free_offset())
        balancer = daemons.serve("lb", *members, "--http", "127.0.0.1:0")
        anna = daemons.serve("anna-server", "--port-offset", "free")
        for name, daemon in {"sidecar": sidecar, "manager": manager, "lb": balancer}.items():
            yield from routes(name, daemon.admin_address, paths)
            yield from fields(f"json {name} /readyz ", daemon.readiness())
            yield from fields(f"json {name} /status ", daemon.status())
        yield from fields("json sidecar /inspect ", json.loads(sidecar.admin("/inspect")))
        yield from routes("anna-server", anna.admin_address, paths)
        yield from routes("lb-http", balancer.url("http").removeprefix("http://"), paths)
        yield from described_routes(sidecar.url("http").removeprefix("http://"))
        for name, options in stores(daemons, anna):
            yield from store_metrics(daemons.sidecar(name, *options, "--port-offset", free_offset()))


def stores(daemons, anna):
    yield (
        "anna",
        (
            "--storage",
            "anna",
            "--anna-isolation=false",
            "--anna-routing",
            re.search(r"routing=(\S+)", anna.ready)[1],
        ),
    )
    yield "redis", ("--storage", "redis", "--redis-url", daemons.keep(Redis(daemons.place)).start().url)
    for kind in (DynamoDb, S3):
        yield kind.storage, daemons.keep(kind(daemons.place / f"{kind.storage}-server")).options
    postgres = Postgres().start()
    daemons.cleanup.callback(postgres.close)
    yield "postgres", ("--storage", "postgres", "--postgres-url", postgres.url, "--create")


def _request(address, method, path):
    with contextlib.closing(http.client.HTTPConnection(address, timeout=30)) as connection:
        connection.request(method, path)
        answer = connection.getresponse()
        return answer.headers, answer.read()


def routes(name, address, paths):
    """A server names the methods of a path when it refuses another method."""
    for path in paths:
        headers, _ = _request(address, "OPTIONS", re.sub(r"\{.*?\}", "x", path))
        methods = set(re.findall(r"\w+", headers.get("Allow", ""))) - {"HEAD"}
        yield from (f"route {name} {method} {path}" for method in methods)


def described_routes(address):
    described = json.loads(_request(address, "GET", "/openapi.json")[1])
    for path, methods in described["paths"].items():
        yield from (f"route http {method.upper()} {path}" for method in methods.keys() - {"parameters"})


def fields(prefix, value):
    """The paths of all members of an object. The contents of lists vary, and are left out."""
    for name, member in value.items():
        yield prefix + name
        if isinstance(member, dict):
            yield from fields(f"{prefix}{name}.", member)


def store_metrics(sidecar):
    names = "|".join(sidecar.status()["store"])
    pattern = rf'^aft_store(?:_(?:{names})(?:_total)?|\{{what="\w+"\}})(?= )'
    yield from (
        f"metric {name}" for name in re.findall(pattern, sidecar.admin("/metrics"), re.MULTILINE)
    )
