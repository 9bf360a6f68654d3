"""A collector of traces in OTLP's JSON. It accepts only what OpenTelemetry's own messages can hold."""

from __future__ import annotations

import base64
import json
import ssl
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from google.protobuf import json_format
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from daemon import until


@dataclass
class Span:
    """One span. Ids are hexadecimal."""

    name: str
    node: str
    trace: str
    id: str
    parent: str
    times: tuple[int, int]
    attributes: dict[str, str | int]
    error: str


def _with_base64_ids(member: dict[str, Any]) -> dict[str, Any]:
    """OTLP's JSON differs from protobuf's JSON in the ids."""
    ids = {"traceId", "spanId", "parentSpanId"} & member.keys()
    return member | {name: base64.b64encode(bytes.fromhex(member[name])).decode() for name in ids}


def _attributes(pairs: Any) -> dict[str, str | int]:
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in pairs}


def _spans(body: bytes) -> list[Span]:
    request = ExportTraceServiceRequest()
    json_format.ParseDict(json.loads(body, object_hook=_with_base64_ids), request)
    (resource,) = request.resource_spans
    about = _attributes(resource.resource.attributes)
    assert about["service.name"] == "aft"
    spans = resource.scope_spans[0].spans
    assert all((len(span.trace_id), len(span.span_id)) == (16, 8) for span in spans)
    return [
        Span(
            span.name,
            str(about["service.instance.id"]),
            span.trace_id.hex(),
            span.span_id.hex(),
            span.parent_span_id.hex(),
            (span.start_time_unix_nano, span.end_time_unix_nano),
            _attributes(span.attributes),
            span.status.message,
        )
        for span in spans
    ]


class _Handler(BaseHTTPRequestHandler):
    server: Collector

    def do_POST(self) -> None:
        assert (self.path, self.headers["Content-Type"]) == ("/v1/traces", "application/json")
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.is_answering.wait()
        self.server.bodies.append(body)
        self.server.spans += _spans(body)
        self.server.credentials.add(self.headers["Authorization"])
        status, response = self.server.response
        self.send_response(status)
        self.send_header("Content-Length", str(len(response)))
        self.end_headers()
        self.wfile.write(response)

    def log_message(self, *_: object) -> None:
        pass


class Collector(ThreadingHTTPServer):
    """Serves on a free port until `close`."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
            self.url = self.url.replace("http", "https")
        self.response = (200, b"")
        self.credentials: set[str | None] = set()
        self.spans: list[Span] = []
        self.bodies: list[bytes] = []
        self.is_answering = threading.Event()
        self.is_answering.set()
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def named(self, name: str, count: int = 1) -> list[Span]:
        """Wait for this number of spans with a name."""
        until(lambda: sum(span.name == name for span in self.spans) >= count, 60)
        return [span for span in self.spans if span.name == name]

    def close(self) -> None:
        self.is_answering.set()
        self.shutdown()
        self.server_close()
