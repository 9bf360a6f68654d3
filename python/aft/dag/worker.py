"""A small server for the functions of DAGs. Run one beside each sidecar.

The worker runs only the marked functions of the named modules, and only for requests that are signed
with the secret in the environment variable AFT_DAG_SECRET. Plans reach it with aft.dag.http.Workers.
"""

from __future__ import annotations

import argparse
import logging
import os
import signal
import socket
import socketserver
import sys
import threading
from collections.abc import Sequence
from typing import Any
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer

from aft.dag._platforms import Handler
from aft.dag.http import Application, application
from aft.errors import InvalidRequest

SILENCE_S = 10.0
"""How long a connection may be silent while it sends a request or receives a response, in seconds."""

USAGE_ERROR = 64
"""The exit status for a wrong configuration, as that of the sidecar."""

_log = logging.getLogger("aft.dag.worker")


class _Connection(WSGIRequestHandler):
    timeout = SILENCE_S

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        if code != "200":
            _log.warning("refused a request of %s with status %s", self.client_address[0], code)

    def log_message(self, *_: Any) -> None:
        """Log nothing that a stranger has written."""


class _Server(socketserver.ThreadingMixIn, WSGIServer):
    """Serves each connection in a thread. When all threads are busy, connections wait in the kernel."""

    request_queue_size = 1024

    def __init__(self, address: tuple[str, int], serve: Application, threads: int) -> None:
        self.address_family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        self._free = threading.Semaphore(threads)
        super().__init__(address, _Connection)
        self.set_app(serve)

    def server_bind(self) -> None:
        # The base class asks DNS for the name of the address, which can take many seconds.
        socketserver.TCPServer.server_bind(self)
        self.server_name, self.server_port = self.socket.getsockname()[:2]
        self.setup_environ()

    def process_request(self, request: Any, client_address: Any) -> None:
        self._free.acquire()
        super().process_request(request, client_address)

    def shutdown_request(self, request: Any) -> None:
        super().shutdown_request(request)
        self._free.release()

    def handle_error(self, request: Any, client_address: Any) -> None:
        _log.warning("lost the connection to %s: %r", client_address[0], sys.exc_info()[1])


def _address(text: str) -> tuple[str, int]:
    host, _, port = text.rpartition(":")
    if not (host and port.isdecimal() and int(port) < 1 << 16):
        raise argparse.ArgumentTypeError(f"{text!r} is no address such as 10.0.0.21:7700")
    return host.strip("[]"), int(port)


def _count(text: str) -> int:
    if not (text.isdecimal() and int(text) > 0):
        raise argparse.ArgumentTypeError(f"{text!r} is no number above 0")
    return int(text)


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser("python -m aft.dag.worker", description=__doc__)
    parser.add_argument("modules", nargs="+", metavar="MODULE", help="module with functions to serve")
    parser.add_argument(
        "--listen",
        type=_address,
        default="127.0.0.1:7700",
        metavar="ADDRESS",
        help="IP address and port for requests; port 0 takes a free port (default: %(default)s)",
    )
    parser.add_argument(
        "--ipc-dir", help="socket directory of the sidecar (default: AFT_IPC_DIR, or else /requests)"
    )
    parser.add_argument(
        "--threads", type=_count, default=32, help="most functions at once (default: %(default)s)"
    )
    return parser.parse_args(arguments)


def _stop_on_signals(server: _Server) -> None:
    """Let the first signal wait for running functions, and the second one end the process."""

    def stop(*_: object) -> None:
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, signal.SIG_DFL)
        # `shutdown` waits for the loop, which this handler has interrupted.
        threading.Thread(target=server.shutdown).start()

    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, stop)


def main(arguments: Sequence[str] | None = None) -> int:
    """Serve until a signal arrives. Returns the exit status."""
    options = _options(arguments)
    if options.ipc_dir:
        # Before the import, so that the clients which the modules make use this sidecar, too.
        os.environ["AFT_IPC_DIR"] = options.ipc_dir
    try:
        handler = Handler(*options.modules)
        server = _Server(options.listen, application(handler), options.threads)
    except (InvalidRequest, ImportError, OSError) as error:
        why = error.message if isinstance(error, InvalidRequest) else error
        sys.stderr.write(f"the worker cannot start: {why}\n")
        return USAGE_ERROR
    logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    with server:
        _stop_on_signals(server)
        host = f"[{server.server_name}]" if ":" in server.server_name else server.server_name
        names = ",".join(handler.names)
        sys.stdout.write(f"ready url=http://{host}:{server.server_port} functions={names}\n")
        sys.stdout.flush()
        server.serve_forever()
    return 0


if __name__ == "__main__":
    sys.exit(main())
