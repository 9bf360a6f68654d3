"""What Prometheus reads: names, types and texts of the metrics."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from anna import Server, storage
from daemon import Daemon, Served
from ports import free_offset
from redis_server import Redis
from wire import Raw

#: A text that begins so says nothing when it is read alone.
PRONOUN = re.compile(r"(it|its|that|these|they|this|those|what|which|who|whether|how)\b", re.IGNORECASE)
UNITS = {"seconds": "second", "bytes": "byte"}


@pytest.fixture
def served(
    request: pytest.FixtureRequest, place: Path, start: Callable[..., Daemon]
) -> Iterator[Served]:
    """A sidecar on some store, or another daemon."""
    if request.param in ("manager", "lb"):
        members = ("--peer", "127.0.0.1") if request.param == "lb" else ()
        other = Served(place / "otherlog", (request.param, "--port-offset", free_offset(), *members))
        yield other.wait_until_ready()
        other.kill()
    elif request.param == "redis":
        redis = Redis(place).start()
        yield start("--storage", "redis", "--redis-url", redis.url)
        redis.kill()
    elif request.param == "anna":
        server: Server = request.getfixturevalue("server")
        yield start(*storage(server, "--port-offset", free_offset()))
    else:
        yield start()


@pytest.mark.parametrize("served", ["embedded", "redis", "anna", "manager", "lb"], indirect=True)
def test_each_metric_says_what_it_is(served: Served) -> None:
    if isinstance(served, Daemon):
        with Raw(served.ipc) as raw:
            raw.write({"k": b"v"})
            raw.end(raw.start().id)
            raw.push["get"].send(b"\xff\xff")
            raw.get("k")
    text = served.admin("/metrics")
    helps = dict(re.findall(r"^# HELP (\S+) (.+)$", text, re.MULTILINE))
    types = dict(re.findall(r"^# TYPE (\S+) (\S+)$", text, re.MULTILINE))
    assert len(types) > 8
    for name, kind in types.items():
        help_text = helps.get(name, "")
        assert help_text, f"{name} has no HELP"
        assert not PRONOUN.match(help_text), f"{name}: {help_text}"
        assert kind in ("counter", "gauge", "histogram"), "summaries of several nodes cannot be added up"
        assert name.endswith("_total") == (kind == "counter"), f"{name} is a {kind}"
        for suffix, unit in UNITS.items():
            if name.removesuffix("_total").endswith(suffix):
                assert unit in help_text.lower(), f"{name}: {help_text}"
    samples = {re.split(r"[{ ]", line)[0] for line in text.splitlines() if line and line[0] != "#"}
    families = {re.sub(r"_(bucket|sum|count)$", "", name) for name in samples}
    assert families - types.keys() == set()
    assert re.search(r'^aft_build_info\{.*version="\d+\.\d+\.\d+".*\} 1$', text, re.MULTILINE)


def test_times_of_several_nodes_can_be_added_up(daemon: Daemon, raw: Raw) -> None:
    raw.get("k")
    text = daemon.admin("/metrics")
    ends = re.findall(r'^aft_request_seconds_bucket\{kind="get",le="(.+)"\} \d+$', text, re.MULTILINE)
    assert (float(ends[0]), float(ends[-2]), ends[-1]) == (0.000_02, 10, "+Inf")
    assert 'aft_request_seconds_count{kind="get"} 1' in text


def test_the_process_is_measured(daemon: Daemon) -> None:
    assert abs(daemon.counter("process_start_time_seconds") - time.time()) < 60
    assert abs(daemon.counter("process_resident_memory_bytes") - daemon.rss_bytes()) < 20 << 20
    assert 0 < daemon.counter("process_cpu_seconds_total") < 60
    descriptors = len(list(Path(f"/proc/{daemon.process.pid}/fd").iterdir()))
    assert abs(daemon.counter("process_open_fds") - descriptors) < 10
    assert daemon.counter("process_max_fds") >= 1024
