"""A client of the HTTP port. It sends paths and headers as they are."""

from __future__ import annotations

import base64
import http.client
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlsplit

from daemon import Daemon


def port_of(daemon: Daemon) -> str:
    """The address of the HTTP port."""
    match = re.search(r"http=(\S+)", daemon.ready)
    assert match, daemon.ready
    return match[1]


def path_of(key: str) -> str:
    """The path of a key. Nothing but slashes stays as it is."""
    return f"/v1/keys/{quote(key)}"


def in_base64(value: bytes) -> str:
    return base64.b64encode(value).decode()


@dataclass
class Answer:
    """A response."""

    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def code(self) -> str:
        """The code of an error, which must be a complete problem."""
        assert self.headers["content-type"] == "application/problem+json", self
        problem = self.json
        assert problem["status"] == self.status, self
        assert all(problem[member] for member in ("type", "title", "detail", "advice")), self
        return str(problem["code"])


class Http:
    """One connection to the HTTP port of a sidecar."""

    def __init__(self, daemon: Daemon) -> None:
        self.port = port_of(daemon)
        self.connection = http.client.HTTPConnection(self.port, timeout=30)

    def __call__(
        self,
        method: str,
        path: str,
        body: bytes | str | dict[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Answer:
        sent = dict(headers or {})
        if isinstance(body, dict):
            body = json.dumps(body)
            sent.setdefault("Content-Type", "application/json")
        self.connection.request(method, path, body, sent)
        response = self.connection.getresponse()
        return Answer(response.status, response.headers, response.read())

    def begin(self, **how: Any) -> str:
        """Begin a transaction, and return its path."""
        answer = self("POST", "/v1/transactions", how)
        assert answer.status == 201, answer
        assert answer.headers["location"] == answer.json["url"]
        url = urlsplit(answer.json["url"])
        assert url.netloc == self.port
        return str(url.path)
