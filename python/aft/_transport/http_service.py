"""Carries requests to the HTTP port."""

from __future__ import annotations

import contextlib
import json

from aft._protocol.flow import Reply
from aft._protocol.sidecar import too_old
from aft._transport.http_connections import Connections
from aft._transport.service import Refused, Unanswered
from aft._transport.targets import Remote
from aft.errors import quoted

_PROTOBUF = "application/x-protobuf"


class HttpService:
    """The HTTP port. Requests and replies travel as protobuf."""

    def __init__(self, remote: Remote) -> None:
        self._connections = Connections(remote)

    def transact(self, message: bytes, until: float) -> Reply:
        status, media, received = self._connections.exchange("/v1/transact", message, until, _PROTOBUF)
        if media.startswith(_PROTOBUF):
            return Reply.FromString(received)
        if status in (404, 405) and media.startswith("application/problem+json"):
            raise too_old()
        raise _problem_in(status, received)

    def interrupt(self) -> None:
        self._connections.interrupt()

    def close(self) -> None:
        self._connections.close()

    def release_after_fork(self) -> None:
        # Closing a copy of a socket sends nothing, so the parent can go on.
        self._connections.close()


def _problem_in(status: int, received: bytes) -> Refused | Unanswered:
    with contextlib.suppress(ValueError, LookupError, TypeError):
        document = json.loads(received)
        if document["type"] == f"urn:aft:error:{document['code']}":
            return Refused(document["code"], document["detail"])
    # A proxy, or another server, has answered.
    return Unanswered(f"does not answer: status {status}, {quoted(received)}", is_sent=True)
