"""The traces that sidecars send to a collector."""

from __future__ import annotations

import json
import re
import ssl
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import aft
import pytest

from cluster import Cluster
from collector import Collector
from daemon import Daemon, run, until
from test_overview import conflict
from wire import Calling

TRACE, SPAN = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0b1902b7"
#: OpenTelemetry has one provider for a whole process. So programs with spans are processes of their own.
WITH_SPANS = """
import asyncio, json, sys, aft, aft.aio
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

recorded, provider = InMemorySpanExporter(), TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(recorded))
trace.set_tracer_provider(provider)
{}
ids = lambda span: (span.name, "%032x" % span.context.trace_id, "%016x" % span.context.span_id)
print(json.dumps([ids(span) for span in recorded.get_finished_spans()]))
"""


@pytest.fixture
def collector() -> Iterator[Collector]:
    collector = Collector()
    yield collector
    collector.close()


@pytest.fixture
def daemon(start: Callable[..., Daemon], collector: Collector) -> Daemon:
    ports = ("--grpc=127.0.0.1:0", "--http=127.0.0.1:0")
    return start("--storage=memory", "--otlp-endpoint", collector.url, *ports)


def spans_of_program(code: str, *arguments: object) -> list[list[str]]:
    command = [sys.executable, "-c", WITH_SPANS.format(textwrap.dedent(code)), *map(str, arguments)]
    return list(json.loads(subprocess.check_output(command, timeout=120)))


def test_a_transaction_over_three_nodes_is_one_trace_without_help_of_the_client(
    cluster_of: Callable[..., Cluster], collector: Collector
) -> None:
    cluster = cluster_of(3, "--otlp-endpoint", collector.url)
    cluster.wait_until_grown_up()
    first, second, third = cluster
    tid = first.raw.start("order-17").id
    first.raw.put({"private-key": b"private-value"}, tid)
    second.raw.go_on(tid, first.name)
    second.raw.get(["private-key", "other"], tid)
    third.raw.go_on(tid, second.name)
    third.raw.end(tid)
    visits = {span.node: span for span in collector.named("aft.attempt", 3)}
    assert len({span.trace for span in collector.spans}) == 1
    root = visits[first.name]
    assert [visits[node.name].parent for node in cluster] == ["", root.id, root.id]
    assert visits[third.name].attributes["aft.outcome"] == "committed"
    assert root.attributes["aft.id"] == "order-17"
    below = {
        name: [span for span in collector.spans if span.parent == visit.id and span.node == name]
        for name, visit in visits.items()
    }
    assert [{span.name for span in below[node.name]} for node in cluster] == [
        {"aft.start", "aft.put"},
        {"aft.continue", "aft.get"},
        {"aft.continue", "aft.store.commit", "aft.commit"},
    ]
    for name, visit in visits.items():
        assert all(
            visit.times[0] <= span.times[0] <= span.times[1] <= visit.times[1] for span in below[name]
        )
    assert b"private" not in b"".join(collector.bodies)


def test_the_token_carries_the_trace_to_a_function_on_another_node(
    cluster_of: Callable[..., Cluster], collector: Collector
) -> None:
    cluster = cluster_of(2, "--otlp-endpoint", collector.url)
    cluster.wait_until_grown_up()
    code = """
        with aft.Client(sys.argv[1], deadline=60).step(id="order", name="first") as txn:
            txn.put("a", b"1")
        with aft.Client(sys.argv[2], deadline=60).step(str(txn.token), name="last") as txn:
            txn.put("b", b"2")
            txn.commit()
    """
    (name, trace, step), _ = spans_of_program(code, *(node.daemon.ipc for node in cluster))
    assert name == "aft.step"
    assert [(span.trace, span.parent) for span in collector.named("aft.attempt", 2)] == [
        (trace, step)
    ] * 2


@pytest.mark.parametrize("way", ["call", "grpc", "http"])
def test_the_spans_of_the_sidecar_are_below_those_of_the_client(
    daemon: Daemon, collector: Collector, way: str
) -> None:
    code = """
        aft.Client(sys.argv[1], deadline=60).run(lambda txn: txn.put("k", b"v"))
        async def read():
            with trace.get_tracer("test").start_as_current_span("handler"):
                async with aft.aio.AsyncClient(sys.argv[1], deadline=60) as client:
                    await client.get("k")
        asyncio.run(read())
    """
    of_run, of_handler = spans_of_program(code, daemon.ipc if way == "call" else daemon.url(way))
    found = (*collector.named("aft.attempt"), *collector.named("aft.get"))
    assert [[span.trace, span.parent] for span in found] == [of_run[1:], of_handler[1:]]


def test_an_error_has_its_code_and_a_long_transaction_is_cut(
    daemon: Daemon, collector: Collector
) -> None:
    with aft.Client(daemon.ipc, deadline=60) as client:
        conflict(client, "k")
        client.run(lambda txn: [txn.get(str(number)) for number in range(200)])
    failed, long = collector.named("aft.attempt", 2)
    assert (failed.attributes["aft.outcome"], failed.error) == ("aborted", "conflict")
    commits = collector.named("aft.commit", 2)
    assert [span.attributes.get("error.type") for span in commits] == ["CONFLICT", None]
    assert long.attributes["aft.requests"] == 202
    assert sum(span.parent == long.id for span in collector.spans) == 65


def test_the_client_decides_about_its_traces_and_the_share_about_all_others(
    start: Callable[..., Daemon], collector: Collector
) -> None:
    daemon = start("--storage=memory", "--otlp-endpoint", collector.url, "--otlp-sample=0.25")
    with Calling(daemon.ipc) as raw:
        for number in range(400):
            raw.write({"k": b"v"}, f"id-{number}")
        for traceparent in (
            [f"00-{TRACE}-{SPAN}-00"] * 40 + [f"00-{TRACE}-{SPAN}-01"] * 30 + ["x" * 9999]
        ):
            asked = raw.request("get", None)
            asked.tuples.add(key="k")
            asked.traceparent = traceparent
            raw.call("get", asked.SerializeToString())
    until(lambda: sum(span.trace == TRACE for span in collector.spans) >= 30, 60)
    assert daemon.terminate() == 0
    assert sum(span.trace == TRACE for span in collector.spans) == 30
    assert 70 < len(collector.named("aft.attempt")) < 130


def test_a_collector_that_hangs_or_is_gone_costs_only_spans(
    daemon: Daemon, collector: Collector
) -> None:
    def spans(result: str) -> int:
        found = re.findall(
            rf'aft_trace_spans_total\{{result="{result}"\}} (\d+)', daemon.admin("/metrics")
        )
        return sum(map(int, found))

    collector.is_answering.clear()
    with Calling(daemon.ipc) as raw:
        until(lambda: [raw.get("k") for _ in range(1000)] and spans("dropped"), 200)
        assert spans("sent") == 0
        collector.is_answering.set()
        until(lambda: raw.get("k") and spans("sent"), 60)
        collector.close()
        until(lambda: raw.get("k") and "cannot send traces" in daemon.logged(), 60)
        raw.write({"k": b"v"})
    assert spans("failed")
    assert daemon.terminate() == 0


@pytest.mark.parametrize(
    "option",
    [
        "--otlp-endpoint=collector:4318",
        "--otlp-endpoint=ftp://c",
        "--otlp-sample=2",
        "--otlp-sample=nan",
    ],
)
def test_a_wrong_option_is_refused_by_name(option: str) -> None:
    ended = run("sidecar", "--storage=memory", option)
    assert (ended.returncode, option[2:].partition("=")[0] in ended.stderr) == (64, True)


@pytest.mark.parametrize(
    ("response", "says", "sent"),
    [
        ((200, b'{"partialSuccess":{"rejectedSpans":"1","errorMessage":"quota"}}'), "quota", 0),
        ((200, b'{"partialSuccess":{"rejectedSpans":7}}'), "rejected 7", 0),
        ((200, b'{"partialSuccess":{"errorMessage":"only a warning"}}'), "", 1),
        ((308, b""), "308", 0),
    ],
)
def test_only_spans_that_the_collector_takes_count_as_sent(
    daemon: Daemon, collector: Collector, response: tuple[int, bytes], says: str, sent: int
) -> None:
    collector.response = response
    with Calling(daemon.ipc) as raw:
        raw.get("k")
    until(lambda: daemon.counter("aft_trace_spans_total") == 1, 60)
    assert f'aft_trace_spans_total{{result="sent"}} {sent}' in daemon.admin("/metrics")
    until(lambda: says in daemon.logged())


def test_the_variables_of_opentelemetry_lead_to_a_collector_with_tls(
    launch: Callable[..., Daemon], certificates: Path, request: pytest.FixtureRequest
) -> None:
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(certificates / "server.pem", certificates / "server.key")
    tls.load_verify_locations(certificates / "authority.pem")
    tls.verify_mode = ssl.CERT_REQUIRED
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
    collector = Collector(tls)
    request.addfinalizer(collector.close)

    def traced(authority: str) -> Daemon:
        exporter = {
            "ENDPOINT": collector.url,
            "HEADERS": "authorization=Bearer%20secret",
            "CERTIFICATE": certificates / f"{authority}.pem",
            "CLIENT_CERTIFICATE": certificates / "client.pem",
            "CLIENT_KEY": certificates / "client.key",
        }
        variables = {f"OTEL_EXPORTER_OTLP_{name}": str(value) for name, value in exporter.items()}
        variables["OTEL_RESOURCE_ATTRIBUTES"] = "service.instance.id=pod-7"
        daemon = launch("--storage=memory", environment=variables, name=authority).wait_until_ready()
        with Calling(daemon.ipc) as raw:
            raw.get("k")
        return daemon

    traced("missing").wait_for_log("traces.off")
    traced("stranger").wait_for_log("cannot send traces")
    assert collector.credentials == set()
    traced("authority")
    assert collector.named("aft.get")[0].node == "pod-7"
    until(lambda: collector.credentials == {"Bearer secret"})
