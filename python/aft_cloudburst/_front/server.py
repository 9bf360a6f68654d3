"""The front's ports: those of Anna's routing tier, and that of one storage thread."""

import asyncio
import logging
from typing import Any, List, Set

import zmq
from google.protobuf.message import DecodeError

from .._protocol import control
from .._protocol.client_pushers import CLIENT_IDLE_S, ClientPushers
from .._protocol.errors import Refused
from . import messages
from .reads import Reads
from .receiver import Receiver
from .restarts import ClientProcess, Restarts
from .writes import Writes

ROUTING_PORTS, STORAGE_PORT = range(6450, 6454), 6200
#: At these limits, further requests wait in the network until earlier ones have their responses.
_WAITING_MAX, _WAITING_BYTES_MAX = 10_000, 256 << 20
#: ZeroMQ keeps this many further messages of each client.
_QUEUED_MAX = 16
_ROUTING_BYTES_MAX = 1 << 20
#: How long a response waits for a client that cannot be reached. One with the adapter asks again.
_LINGER_S = 60.0
_log = logging.getLogger("aft_cloudburst")


class Server:
    """Only the event loop uses this object."""

    def __init__(
        self, reads: Reads, writes: Writes, address_template: str, routing_address: str
    ) -> None:
        """Bind the ports. Raises ``zmq.ZMQError``."""
        self._reads = reads
        self._writes = writes
        #: Any front can answer, so a client's cached address never goes out of date.
        self._storage_address = f"tcp://{routing_address}:{STORAGE_PORT}"
        self._to_clients = ClientPushers(_LINGER_S)
        self._waiting: Set["asyncio.Future[None]"] = set()
        self._waiting_bytes = 0
        self._restarts = Restarts()
        routing = _listen([address_template % port for port in ROUTING_PORTS], _ROUTING_BYTES_MAX)
        self._routing = Receiver(routing, self._route)
        storage = _listen([address_template % STORAGE_PORT], _WAITING_BYTES_MAX)
        self._storage = Receiver(storage, self._take, self._has_room)

    async def close_idle_sockets(self) -> None:
        """Keep no socket to a client that has gone."""
        while True:
            await asyncio.sleep(CLIENT_IDLE_S / 2)
            self._to_clients.close_idle()

    def _has_room(self) -> bool:
        return len(self._waiting) < _WAITING_MAX and self._waiting_bytes < _WAITING_BYTES_MAX

    def _route(self, frames: List[bytes]) -> None:
        request = messages.KeyAddressRequest.FromString(frames[0])
        response = messages.KeyAddressResponse(response_id=request.request_id)
        for key in request.keys:
            response.addresses.add(key=key, ips=[self._storage_address])
        self._respond(_reply_address(request), response)

    def _take(self, frames: List[bytes]) -> None:
        size = len(frames[0])
        request = messages.KeyRequest.FromString(frames[0])
        if request.type not in (messages.GET, messages.PUT):
            raise ValueError(f"the request has the unknown type {request.type}")
        client = _reply_address(request)
        sender = self._restarts.begin(client, request.request_id)
        task = asyncio.ensure_future(self._serve(client, request, sender))
        task.add_done_callback(lambda _: self._restarts.end(client, sender))
        self._waiting.add(task)
        self._waiting_bytes += size
        task.add_done_callback(lambda _: self._finish(task, size))

    def _finish(self, task: "asyncio.Future[None]", size: int) -> None:
        if not self._has_room():
            self._storage.read_soon()
        self._waiting.remove(task)
        self._waiting_bytes -= size
        if task.exception() is not None:
            _log.error("a request of Anna's protocol gets no response", exc_info=task.exception())

    async def _serve(self, client: str, request: Any, sender: ClientProcess) -> None:
        response = messages.KeyResponse(type=request.type, response_id=request.request_id)
        for asked in request.tuples:
            serve = self._get if request.type == messages.GET else self._put
            response.tuples.extend([await serve(client, asked)])
        if not sender.is_replaced:
            self._respond(client, response)

    async def _get(self, client: str, asked: Any) -> Any:
        try:
            return await self._reads.get(client, asked.key)
        except Refused as error:
            _log.warning("a client cannot read %r: %s", asked.key[:200], error)
            return messages.KeyTuple(key=asked.key, error=messages.WRONG_LATTICE)

    async def _put(self, client: str, asked: Any) -> Any:
        try:
            await self._writes.put(client, asked)
        except (Refused, DecodeError) as error:
            _log.warning("a client cannot write %r: %s", asked.key[:200], error)
            return messages.KeyTuple(key=asked.key, error=messages.WRONG_LATTICE)
        return messages.KeyTuple(key=asked.key, lattice_type=asked.lattice_type)

    def _respond(self, client: str, response: Any) -> None:
        self._to_clients.get(client).send(response.SerializeToString(), zmq.DONTWAIT)


def _listen(addresses: List[str], bytes_max: int) -> Any:
    socket = control.shared_context().socket(zmq.PULL)
    socket.rcvhwm = _QUEUED_MAX
    socket.maxmsgsize = bytes_max
    for address in addresses:
        socket.bind(address)
    return socket


def _reply_address(request: Any) -> str:
    # A client must not make this process write to a socket in its machine's file system.
    address: str = request.response_address
    if not address.startswith("tcp://"):
        raise ValueError(f"the reply address {address[:200]!r} does not begin with tcp://")
    return address
