"""Functions over HTTP: a WSGI application for workers, and the platform that calls workers.

Both sides know a secret. Each request and each response is signed with the secret, so the secret itself
never travels. Nothing is encrypted unless the URL begins with ``https``.
"""

from __future__ import annotations

import collections
import hashlib
import hmac
import http.client
import itertools
import json
import math
import os
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterable
from typing import Any

from aft.dag._platforms import (
    CONCURRENCY,
    VALUE_BYTES_MAX,
    Handler,
    Json,
    ThreadedPlatform,
    failed_with,
    reply_in,
)
from aft.dag._tasks import Reply, Task
from aft.errors import InvalidRequest, SidecarUnavailable, StoreUnavailable, TransactionAborted, quoted

__all__ = ["Workers", "application"]

SECRET_VARIABLE = "AFT_DAG_SECRET"
SECRET_LENGTH_MIN = 16

BODY_BYTES_MAX = 2 * VALUE_BYTES_MAX + (1 << 20)
"""The largest request or response. JSON inside a JSON text is at most twice as long."""

CONNECT_S = 5.0
"""Longest wait for a connection to a worker, in seconds."""

AVOID_S = 30.0
"""How long other workers are preferred to a worker that has failed, in seconds."""

SEEN_MAX = 100_000
"""How many of its latest requests a worker knows again."""

_SIGNATURE = "Aft-Signature"

Application = Callable[[dict[str, Any], Callable[..., Any]], Iterable[bytes]]
"""A WSGI application."""


class _Signer:
    """Signs bodies with HMAC-SHA256."""

    def __init__(self, secret: str | None) -> None:
        secret = os.environ.get(SECRET_VARIABLE, "") if secret is None else secret
        if len(secret) < SECRET_LENGTH_MIN:
            raise InvalidRequest(
                f"plans and workers need a common secret of at least {SECRET_LENGTH_MIN} characters: "
                f"set {SECRET_VARIABLE}, for example to the output of `openssl rand -hex 32`"
            )
        self._key = secret.encode()

    def sign(self, body: bytes, request: str = "") -> str:
        """Sign a request, or a response to the request with the signature ``request``."""
        return hmac.new(self._key, f"{request}\n".encode() + body, hashlib.sha256).hexdigest()

    def is_signed(self, signature: str, body: bytes, request: str = "") -> bool:
        """Whether a body has this signature."""
        return signature.isascii() and hmac.compare_digest(signature, self.sign(body, request))


class _Seen:
    """The signatures of the latest requests, so that a recorded one does not run its function again."""

    def __init__(self) -> None:
        self._signatures: collections.OrderedDict[str, None] = collections.OrderedDict()
        self._lock = threading.Lock()

    def is_new(self, signature: str) -> bool:
        with self._lock:
            if signature in self._signatures:
                return False
            self._signatures[signature] = None
            if len(self._signatures) > SEEN_MAX:
                self._signatures.popitem(last=False)
            return True


def application(handler: Handler, secret: str | None = None) -> Application:
    """Make a WSGI application that gives signed events to a handler, and refuses all other requests.

    The default of ``secret`` is the environment variable ``AFT_DAG_SECRET``.
    """
    signer, seen = _Signer(secret), _Seen()

    def answer(environ: dict[str, Any], signature: str) -> tuple[str, Json]:
        length = environ.get("CONTENT_LENGTH", "")
        if environ["REQUEST_METHOD"] != "POST":
            return "405 Method Not Allowed", {"refused": "a worker of aft.dag takes only POST"}
        if not (length.isdecimal() and len(length) < 10 and int(length) <= BODY_BYTES_MAX):
            return "413 Content Too Large", {"refused": f"Content-Length must be 0 to {BODY_BYTES_MAX}"}
        body = environ["wsgi.input"].read(int(length))
        if not signer.is_signed(signature, body):
            return "403 Forbidden", {"refused": f"the request is not signed with this {SECRET_VARIABLE}"}
        if not seen.is_new(signature):
            return "200 OK", failed_with(TransactionAborted("a call was delivered twice to one worker"))
        return "200 OK", handler(_parsed(body))

    def serve(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        signature = environ.get("HTTP_AFT_SIGNATURE", "")
        status, response = answer(environ, signature)
        body = json.dumps(response).encode()
        headers = [("Content-Type", "application/json"), ("Content-Length", str(len(body)))]
        if "refused" not in response:
            headers.append((_SIGNATURE, signer.sign(body, signature)))
        start_response(status, headers)
        return [body]

    return serve


class Workers(ThreadedPlatform):
    """Runs functions on workers, in turn: on ``python -m aft.dag.worker``, or on any `application`.

    If a worker refuses the connection, the next one gets the call. A worker that fails, or whose sidecar
    fails, is avoided for 30 seconds. At most ``concurrency`` calls are in progress at once.
    """

    def __init__(
        self, urls: Iterable[str], secret: str | None = None, *, concurrency: int = CONCURRENCY
    ) -> None:
        super().__init__(concurrency, (OSError, http.client.HTTPException))
        self._signer = _Signer(secret)
        self._workers = [_Worker(url) for url in ([urls] if isinstance(urls, str) else urls)]
        if not self._workers:
            raise InvalidRequest("there is no worker: give at least one URL")
        self._turns = itertools.count()

    def _deliver(self, task: Task, event: Json) -> Reply:
        worker, connection = self._connect()
        try:
            reply = reply_in(self._post(worker, connection, event, task.timeout_s), task)
        except self._lost as error:
            worker.avoid()
            raise ConnectionError(f"{worker.url}: {error}") from error
        finally:
            connection.close()
        if isinstance(reply.error, (SidecarUnavailable, StoreUnavailable)):
            worker.avoid()
        return reply

    def _connect(self) -> tuple[_Worker, http.client.HTTPConnection]:
        first, now = next(self._turns) % len(self._workers), time.monotonic()
        in_turn = self._workers[first:] + self._workers[:first]
        for worker in sorted(in_turn, key=lambda one: max(one.avoided_until, now)):
            try:
                return worker, worker.connect()
            except OSError as error:
                worker.avoid()
                last = f"{worker.url}: {error}"
        raise ConnectionError(f"no worker takes a connection; the last one was {last}")

    def _post(
        self, worker: _Worker, connection: http.client.HTTPConnection, event: Json, timeout_s: float
    ) -> object:
        body = json.dumps(event).encode()
        signature = self._signer.sign(body)
        connection.sock.settimeout(timeout_s)
        headers = {"Content-Type": "application/json", _SIGNATURE: signature}
        connection.request("POST", worker.path, body, headers)
        with connection.getresponse() as response:
            answer = response.read(BODY_BYTES_MAX)
        if response.status >= 500 or response.status == 429:
            raise ConnectionError(f"status {response.status}")
        if response.status != 200:
            raise InvalidRequest(f"{worker.url} answers with status {response.status}: {quoted(answer)}")
        if not self._signer.is_signed(response.getheader(_SIGNATURE, ""), answer, signature):
            # A worker that dies while it answers looks like this, too.
            raise ConnectionError("the response is incomplete, or is not signed with the secret")
        return _parsed(answer)


class _Worker:
    """The address of a worker."""

    def __init__(self, url: str) -> None:
        try:
            parts = urllib.parse.urlsplit(url)
            self._address = parts.hostname or "", parts.port
            if parts.scheme not in ("http", "https") or not parts.hostname:
                raise ValueError
        except ValueError:
            raise InvalidRequest(f"{quoted(url)} is no URL such as http://10.0.0.21:7700") from None
        self.url = url
        self.path = urllib.parse.urlunsplit(("", "", parts.path or "/", parts.query, ""))
        self._kind = (
            http.client.HTTPSConnection if parts.scheme == "https" else http.client.HTTPConnection
        )
        #: The time on the monotonic clock until which other workers are preferred.
        self.avoided_until = -math.inf

    def connect(self) -> http.client.HTTPConnection:
        connection = self._kind(*self._address, timeout=CONNECT_S)
        connection.connect()
        return connection

    def avoid(self) -> None:
        self.avoided_until = time.monotonic() + AVOID_S


def _parsed(body: bytes) -> object:
    """Read JSON; ``None`` if the body is something else."""
    try:
        return json.loads(body)
    except (ValueError, RecursionError):
        return None
