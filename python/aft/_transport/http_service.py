"""The calls of the HTTP port."""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

from aft._older.ports import Refused, Started, Unanswered, commit_of
from aft._older.steps import Item, Limits, Page, Scan
from aft._protocol.arguments import Lifetime
from aft._protocol.flow import Reply
from aft._transport.http_connections import Connections
from aft._transport.targets import Remote
from aft.errors import quoted
from aft.policy import Level
from aft.tokens import encoded_for_start

T = TypeVar("T")

_PROTOBUF = "application/x-protobuf"


PATH_BYTES_MAX = 60_000
"""The sidecar refuses a request whose head has more than 64 KiB."""


class HttpService:
    """The HTTP port. The keys of single steps travel in JSON, because a path cannot hold all of them."""

    def __init__(self, remote: Remote) -> None:
        self._connections = Connections(remote)

    def transact(self, message: bytes, until: float) -> Reply | None:
        """Send a batched request; ``None`` if the sidecar is too old for it."""
        status, media, received = self._connections.exchange("/v1/transact", message, until, _PROTOBUF)
        if media.startswith(_PROTOBUF):
            return Reply.FromString(received)
        if status in (404, 405) and media.startswith("application/problem+json"):
            return None
        return _read(status if status >= 400 else 0, received, _nothing)

    def start(self, id: str | None, after: Sequence[bytes], until: float) -> Started:  # noqa: A002
        body = {"after": list(map(encoded_for_start, after)), **({} if id is None else {"id": id})}
        return self._call("/v1/transactions", body, until, _started)

    def migrate(self, attempt: str, upstream: str, until: float) -> str:
        body = {"attempt": attempt, "node": upstream}
        return self._call("/v1/migrations", body, until, lambda reply: str(reply["node"]))

    def get(self, attempt: str | None, keys: Sequence[str], until: float) -> dict[str, Item]:
        body = {"keys": list(keys), "reserved": True}
        return self._call(_path(attempt, "read"), body, until, _items)

    def put(
        self, attempt: str | None, values: Mapping[str, bytes], lifetime: Lifetime, until: float
    ) -> None:
        changes = [_change(key, value, lifetime) for key, value in values.items()]
        self._call(_path(attempt, "write"), {"changes": changes, "reserved": True}, until, _nothing)

    def scan(self, scan: Scan, until: float) -> Page:
        query = {"prefix": scan.prefix, "limit": scan.limit, "values": json.dumps(scan.values)}
        query |= {"start_after": scan.start_after} if scan.start_after else {}
        path = f"{_path(scan.attempt, 'keys')}?reserved=true&{urlencode(query)}"
        if len(path) > PATH_BYTES_MAX:
            why = f"the keys that bound the page need a URL of over {PATH_BYTES_MAX} bytes: use gRPC"
            raise Refused("TOO_LARGE", why, {})
        return self._call(path, None, until, _page)

    def commit(self, attempt: str, nodes: Sequence[str], isolation: Level, until: float) -> bytes:
        body = {"isolation": isolation.isolation, "nodes": list(nodes)}
        path = _path(attempt, "commit")
        return self._call(path, body, until, lambda reply: commit_of(reply["session_token"]))

    def abort(self, attempt: str, until: float) -> bytes | None:
        # After a commit, the response is the error ALREADY_COMMITTED.
        return self._call(_path(attempt, "abort"), {}, until, _nothing)

    def outcome(self, id: str, keep_open: bool, until: float) -> bytes | None:  # noqa: A002
        return self._call("/v1/outcomes", {"id": id, "keep_open": keep_open}, until, _commit)

    def limits(self, until: float) -> Limits:
        return self._call("/v1/limits", None, until, _limits)

    def interrupt(self) -> None:
        self._connections.interrupt()

    def close(self) -> None:
        self._connections.close()

    def release_after_fork(self) -> None:
        # Closing a copy of a socket sends nothing, so the parent can go on.
        self._connections.close()

    def _call(self, path: str, body: object, until: float, read: Callable[[Any], T]) -> T:
        """Send a POST, or a GET if ``body`` is ``None``. ``read`` gets the JSON of a success."""
        sent = None if body is None else json.dumps(body, ensure_ascii=False).encode()
        status, _, received = self._connections.exchange(path, sent, until, "application/json")
        return _read(status, received, read)


def _read(status: int, received: bytes, read: Callable[[Any], T]) -> T:
    """Read the JSON of a response, or raise its problem."""
    try:
        document: Any = None if status == 204 else json.loads(received)
        if status in {200, 201, 204}:
            return read(document)
        if document["type"] == f"urn:aft:error:{document['code']}":
            raise Refused(document["code"], document["detail"], document)
    except (ValueError, LookupError, TypeError, AttributeError):
        pass
    # A proxy, or another server, has answered.
    raise Unanswered(f"does not answer: status {status}, {quoted(received)}", is_sent=True)


def _path(attempt: str | None, last: str) -> str:
    return f"/v1/{last}" if attempt is None else f"/v1/transactions/{quote(attempt, safe='')}/{last}"


def _change(key: str, value: bytes, lifetime: Lifetime) -> dict[str, Any]:
    change: dict[str, Any] = {
        "key": key,
        "value": None if lifetime.get("deletes") else b64encode(value).decode(),
    }
    if "ttl_ms" in lifetime:
        # The sidecar rounds down, and a float can lie just below the exact number of milliseconds.
        change["ttl"] = (lifetime["ttl_ms"] + 0.5) / 1000
    if "expires_ms" in lifetime:
        change["expires_ms"] = lifetime["expires_ms"]
    return change


def _nothing(reply: Any) -> None:
    if reply is not None:
        raise ValueError


def _started(reply: Any) -> Started:
    return Started(reply["id"], reply["attempt"], reply["node"])


def _items(reply: Any) -> dict[str, Item]:
    return {
        one["key"]: Item(value=None if one["value"] is None else b64decode(one["value"]))
        for one in reply["values"]
    }


def _page(reply: Any) -> Page:
    items = [(one["key"], b64decode(one.get("value", ""))) for one in reply["keys"]]
    return Page(items, reply.get("next", ""))


def _commit(reply: Any) -> bytes | None:
    return commit_of(reply["session_token"]) if reply["committed"] else None


def _limits(reply: Any) -> Limits:
    return Limits(
        reply["message_bytes_max"],
        reply["value_bytes_max"],
        Level.parse(reply["isolation"]),
        reply["isolation_detail"],
        reply["scans"],
        reply["version"],
        reply["keys_max"],
        reply["retry_window_ms"],
    )
