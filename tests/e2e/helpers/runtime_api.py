"""An instance of AWS Lambda on this machine: AWS's runtime client, and the runtime API that it asks."""

from __future__ import annotations

import contextlib
import json
import os
import queue
import signal
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

TIMEOUT_S = 60


class Instance:
    """Runs a handler of a directory. All its processes are frozen while it has no event."""

    def __init__(
        self, directory: Path, environment: Mapping[str, str], handler: str = "handler.handler"
    ) -> None:
        self._events: queue.Queue[Any] = queue.Queue()
        #: The paths and bodies that the runtime client has posted, and `None` when it asks for an event.
        self._posted: queue.Queue[tuple[str, Any] | None] = queue.Queue()
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()
        self._process = subprocess.Popen(
            [sys.executable, "-m", "awslambdaric", handler],
            cwd=directory,
            env={
                **{name: text for name, text in os.environ.items() if "proxy" not in name.lower()},
                **environment,
                "AWS_LAMBDA_RUNTIME_API": f"127.0.0.1:{self._server.server_port}",
            },
            start_new_session=True,
        )
        self._freeze_when_idle()

    def deliver(self, event: Any) -> None:
        os.killpg(self._process.pid, signal.SIGCONT)
        self._events.put(event)

    def response(self) -> Any:
        is_error, body = self.outcome()
        assert not is_error, body
        return body

    def outcome(self) -> tuple[bool, Any]:
        """Wait for the handler. Returns whether it has raised, and its response or its error."""
        posted = self._posted.get(timeout=TIMEOUT_S)
        assert posted
        self._freeze_when_idle()
        return not posted[0].endswith("/response"), posted[1]

    def close(self) -> None:
        os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        self._events.put(None)
        self._server.shutdown()
        self._server.server_close()

    def _freeze_when_idle(self) -> None:
        posted = self._posted.get(timeout=TIMEOUT_S)
        assert posted is None, posted
        os.killpg(self._process.pid, signal.SIGSTOP)

    def _handler(self) -> type[BaseHTTPRequestHandler]:
        events, posted = self._events, self._posted

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                posted.put(None)
                event = events.get()
                headers = {
                    "Lambda-Runtime-Aws-Request-Id": str(uuid.uuid4()),
                    "Lambda-Runtime-Deadline-Ms": str(int((time.time() + TIMEOUT_S) * 1000)),
                    "Lambda-Runtime-Invoked-Function-Arn": "arn:aws:lambda:local:0:function:orders",
                }
                with contextlib.suppress(ConnectionError):
                    self._answer(200, event, headers)

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                posted.put((self.path, json.loads(body)))
                self._answer(202, {}, {})

            def _answer(self, status: int, content: Any, headers: Mapping[str, str]) -> None:
                body = json.dumps(content).encode()
                self.send_response(status)
                own = {"Content-Type": "application/json", "Content-Length": str(len(body))}
                for name, text in {**headers, **own}.items():
                    self.send_header(name, text)
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_: Any, **__: Any) -> None:
                pass

        return Handler
