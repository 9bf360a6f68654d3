"""The scheduler's HTTP server, for the option ``--admin``. It changes nothing.

Errors and ids are the text of users, so other machines and other users get only the metrics. And a web
page can make a browser on this machine send a request: `_refusal` has the checks of the sidecar's admin
endpoint.
"""

import ipaddress
import json
import logging
import os
import socket
import socketserver
import threading
import urllib.parse
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from typing import Any, NamedTuple, Optional, Tuple

from . import metrics, page
from .local_users import sending_user
from .table import CallTable

#: Further connections are closed at once, and a silent one after this time.
_CONNECTIONS_MAX, _SILENT_S = 16, 10
_HTML, _JSON, _TEXT = "text/html", "application/json", "text/plain"
_PROMETHEUS = "text/plain; version=0.0.4"
_log = logging.getLogger("aft_cloudburst")


class _Response(NamedTuple):
    body: str
    content_type: str = _TEXT
    status: HTTPStatus = HTTPStatus.OK


class AdminServer(socketserver.ThreadingTCPServer):
    """Raises ``OSError`` if it cannot listen."""

    daemon_threads = True
    allow_reuse_address = True

    def __init__(self, address: Tuple[str, int], ip: str, table: CallTable) -> None:
        self.address_family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        super().__init__(address, _Handler)
        self.ip = ip
        self.table = table
        self._places = threading.BoundedSemaphore(_CONNECTIONS_MAX)

    def start(self) -> None:
        """Serve on threads of its own."""
        # Nothing shuts the server down, so it need not wake up to look.
        threading.Thread(target=self.serve_forever, args=(None,), name="aft admin", daemon=True).start()

    def verify_request(self, request: Any, client_address: Any) -> bool:
        return self._places.acquire(blocking=False)

    def finish_request(self, request: Any, client_address: Any) -> None:
        try:
            super().finish_request(request, client_address)
        except OSError:
            # The client has gone.
            pass
        finally:
            self._places.release()

    def handle_error(self, request: Any, client_address: Any) -> None:
        _log.exception("the scheduler cannot answer a request over HTTP")


class _Handler(BaseHTTPRequestHandler):
    server: AdminServer
    timeout = _SILENT_S

    def do_GET(self) -> None:
        response = self._respond(urllib.parse.urlsplit(self.path))
        body = response.body.encode(errors="backslashreplace")
        self.send_response(response.status)
        self.send_header("Content-Type", f"{response.content_type}; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Content-Security-Policy", page.POLICY)
        self.send_header("X-Content-Type-Options", "nosniff")
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any, **__: Any) -> None:
        """Keep each scrape from writing a line."""

    def _respond(self, url: urllib.parse.SplitResult) -> _Response:
        table = self.server.table
        why = _refusal(self.headers, self.connection, wants_metrics=url.path == "/metrics")
        if why:
            return _Response(why + "\n", status=HTTPStatus.FORBIDDEN)
        if url.path == "/metrics":
            return _Response(metrics.render(table.groups()), _PROMETHEUS)
        if url.path not in ("/", "/calls"):
            return _Response("the paths are /, /calls and /metrics\n", status=HTTPStatus.NOT_FOUND)
        name = urllib.parse.parse_qs(url.query).get("call", [""])[0]
        found = table.find(name) if name else table.overview()
        if url.path == "/calls":
            return _Response(json.dumps(found), _JSON)
        shown = page.of_stories(self.server.ip, name, found) if name else page.of_overview(found)
        return _Response(shown, _HTML)


def _refusal(headers: Any, connection: socket.socket, wants_metrics: bool) -> Optional[str]:
    if _is_cross_site(headers):
        return "a web page of another origin has made this request"
    if wants_metrics:
        return None
    peer = connection.getpeername()
    if not _is_loopback(peer[0]):
        return "other machines get only /metrics; use the command calls, or a tunnel to this machine"
    if sending_user(peer, connection.getsockname()) not in (0, os.geteuid()):
        return "other users get only /metrics; connect as root, or as the user that runs the scheduler"
    if _may_be_web_site(headers.get("Host", "")):
        return 'the header Host could be that of a web site: use "localhost" or an IP address in the URL'
    return None


def _is_cross_site(headers: Any) -> bool:
    if "Origin" in headers:
        return bool(headers["Origin"].partition("://")[2] != headers.get("Host"))
    # Another site may link to the page.
    is_link = headers.get("Sec-Fetch-Dest") == "document"
    return not is_link and headers.get("Sec-Fetch-Site", "none") not in ("none", "same-origin")


def _is_loopback(peer: str) -> bool:
    address = ipaddress.ip_address(peer.partition("%")[0])
    return bool((getattr(address, "ipv4_mapped", None) or address).is_loopback)


def _may_be_web_site(host: str) -> bool:
    # A site can give its own name the address of this machine. Such a name has a dot.
    name = host[1:].partition("]")[0] if host.startswith("[") else host.partition(":")[0]
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return "." in name
    return False
