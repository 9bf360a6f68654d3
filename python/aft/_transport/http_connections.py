"""The connections to an HTTP port."""

from __future__ import annotations

import contextlib
import select
import socket
import ssl
import time
from http.client import HTTPConnection, HTTPException, HTTPSConnection

from aft._transport.failures import is_from_signal_handler
from aft._transport.service import Unanswered
from aft._transport.targets import Remote, pem_of
from aft.errors import InvalidRequest

IDLE_CONNECTIONS_MAX = 16
"""How many idle connections stay open."""


IDLE_S = 30.0
"""How long an idle connection is used again, in seconds. The sidecar closes it after 60 s."""


READ_BYTES = 1 << 20
"""The most bytes that are read between two looks at the deadline."""


class Connections:
    """The connections to one port. No request is ever repeated here."""

    def __init__(self, remote: Remote) -> None:
        self._remote = remote
        self._stamp = remote.files_stamp()
        self._tls = _tls_context(remote) if remote.has_tls else None
        self._headers = remote.authorization
        #: Each with the time of its last use. `append` and `pop` need no lock.
        self._idle: list[tuple[HTTPConnection, float]] = []
        self._busy: set[HTTPConnection] = set()

    def exchange(self, path: str, body: bytes, until: float, media: str) -> tuple[int, str, bytes]:
        """Send a POST, or a GET if there is no body. Returns status, media type and body."""
        connection, is_sent, is_reusable = self._take_idle() or self._new(), False, False
        try:
            self._busy.add(connection)
            if connection.sock is None:
                connection.timeout = _left_s(until)
                connection.connect()
            is_sent = True
            response = self._request(connection, path, body, until, media)
            is_reusable = connection.sock is not None and len(self._idle) < IDLE_CONNECTIONS_MAX
            return response
        except (OSError, HTTPException) as error:
            if isinstance(error, OSError) and _is_interruption(error, until):
                raise
            what = "does not answer" if is_sent else "cannot be reached"
            raise Unanswered(f"{what}: {error!r}", is_sent=is_sent) from None
        finally:
            self._busy.discard(connection)
            if is_reusable:
                self._idle.append((connection, time.monotonic()))
            else:
                connection.close()

    def interrupt(self) -> None:
        """Let the requests in progress fail."""
        for connection in self._busy.copy():
            if (stream := connection.sock) is not None:
                # The method of a TLS socket would take its state from the thread that reads.
                with contextlib.suppress(OSError):
                    socket.socket.shutdown(stream, socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the idle connections."""
        with contextlib.suppress(IndexError):
            while True:
                self._idle.pop()[0].close()

    def _request(
        self, connection: HTTPConnection, path: str, body: bytes, until: float, media: str
    ) -> tuple[int, str, bytes]:
        stream = connection.sock
        stream.settimeout(_left_s(until))
        # The sidecar may refuse a request before it has read the body. Its response then says why.
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
            headers = {"content-type": media, **self._headers}
            connection.request("POST", path, body, headers)
        stream.settimeout(_left_s(until))
        with connection.getresponse() as response:
            parts = []
            while response.length != 0 and not response.isclosed():
                stream.settimeout(_left_s(until))
                parts.append(response.read1(READ_BYTES))
            return response.status, response.getheader("content-type", ""), b"".join(parts)

    def _take_idle(self) -> HTTPConnection | None:
        with contextlib.suppress(IndexError):
            while True:
                connection, used = self._idle.pop()
                if time.monotonic() < used + IDLE_S and not _has_ended(connection):
                    return connection
                connection.close()
        return None

    def _new(self) -> HTTPConnection:
        if self._tls is None:
            return HTTPConnection(self._remote.host, self._remote.port)
        if (stamp := self._remote.files_stamp()) != self._stamp:
            # In the middle of a renewal, the files may not fit together. The old ones then stay in use.
            with contextlib.suppress(InvalidRequest):
                self._tls, self._stamp = _tls_context(self._remote), stamp
        return HTTPSConnection(self._remote.host, self._remote.port, context=self._tls)


def _tls_context(remote: Remote) -> ssl.SSLContext:
    given = remote.credentials
    try:
        authorities = None if given.ca is None else pem_of(given.ca).decode("ascii", "ignore")
        context = ssl.create_default_context(cadata=authorities if authorities != "" else " ")
        if given.cert is not None:
            context.load_cert_chain(given.cert, given.key)
    except (OSError, ValueError) as error:
        raise InvalidRequest(f"the files of the credentials cannot be used: {error}") from None
    return context


def _has_ended(connection: HTTPConnection) -> bool:
    """Whether the server has closed an idle connection: only then is there something to read."""
    if not hasattr(select, "poll"):
        # The libraries for green threads remove it.
        return bool(select.select([connection.sock], [], [], 0)[0])
    poll = select.poll()
    poll.register(connection.sock, select.POLLIN)
    return bool(poll.poll(0))


def _is_interruption(error: OSError, until: float) -> bool:
    """Whether a signal handler has raised the error."""
    is_of_the_network = isinstance(error, (HTTPException, ssl.SSLError)) or error.errno is not None
    return not is_of_the_network and is_from_signal_handler(error, until)


def _left_s(until: float) -> float:
    left_s = until - time.monotonic()
    if left_s <= 0:
        raise TimeoutError("timed out")
    return left_s
