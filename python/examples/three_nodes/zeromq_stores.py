"""The two stores of an executor: Anna itself, and the sidecar. Both take Anna's messages over ZeroMQ."""

import itertools
import json
import time
from pathlib import Path

import zmq

from aft._wire import aft_pb2, anna_pb2


class Failed(Exception):
    """A request has failed, and the DAG must run again."""


class Store:
    """Reads and writes lists of numbers."""

    def __init__(self, reply_address: str) -> None:
        self._context = zmq.Context()
        self._pushers: dict[str, zmq.Socket[bytes]] = {}
        self._replies = self._context.socket(zmq.PULL)
        self._replies.bind(reply_address)
        self._reply_address = self._replies.getsockopt_string(zmq.LAST_ENDPOINT)
        self._request_ids = map(str, itertools.count())

    def get(self, key: str, transaction: str) -> list[int]:
        found = self._access(anna_pb2.GET, anna_pb2.KeyTuple(key=key), transaction)
        return [] if found.error else list(json.loads(anna_pb2.LWWValue.FromString(found.payload).value))

    def put(self, key: str, numbers: list[int], transaction: str) -> None:
        value = anna_pb2.LWWValue(timestamp=time.time_ns(), value=json.dumps(numbers).encode())
        item = anna_pb2.KeyTuple(key=key, lattice_type=anna_pb2.LWW, payload=value.SerializeToString())
        self._access(anna_pb2.PUT, item, transaction)

    def _access(
        self, kind: anna_pb2.RequestType, item: anna_pb2.KeyTuple, transaction: str
    ) -> anna_pb2.KeyTuple:
        request = anna_pb2.KeyRequest(
            type=kind, response_address=self._reply_address, request_id=next(self._request_ids)
        )
        if transaction:
            request.tuples.add(key="TRANSACTION_ID", payload=transaction.encode())
        request.tuples.append(item)
        reply = self._ask(self._endpoint(kind, item.key), request.SerializeToString())
        response = anna_pb2.KeyResponse.FromString(reply)
        if response.error or response.tuples[0].error not in (anna_pb2.NO_ERROR, anna_pb2.KEY_DNE):
            raise Failed(response.detail)
        return response.tuples[0]

    def _endpoint(self, kind: anna_pb2.RequestType, key: str) -> str:
        raise NotImplementedError

    def _ask(self, endpoint: str, request: bytes) -> bytes:
        if endpoint not in self._pushers:
            self._pushers[endpoint] = self._context.socket(zmq.PUSH)
            self._pushers[endpoint].connect(endpoint)
        self._pushers[endpoint].send(request)
        return self._replies.recv()


class Anna(Store):
    """Each put is visible at once."""

    def __init__(self, routing: str, ip: str) -> None:
        super().__init__(f"tcp://{ip}:*")
        self._routing = routing

    def _endpoint(self, kind: anna_pb2.RequestType, key: str) -> str:
        request = anna_pb2.KeyAddressRequest(response_address=self._reply_address, keys=[key])
        reply = self._ask(self._routing, request.SerializeToString())
        return anna_pb2.KeyAddressResponse.FromString(reply).addresses[0].ips[0]


class Sidecar(Store):
    """The requests of Cloudburst's branch aft-support, with an id and an isolation level."""

    def __init__(self, ipc_dir: Path) -> None:
        self._sockets = f"ipc://{ipc_dir}"
        super().__init__(f"{self._sockets}/replies_0")

    def start(self, name: str) -> str | None:
        """Begin a transaction. Returns `None` if the work with this name has taken effect."""
        # An id has one outcome. So the next id may follow only after this one is aborted.
        number = 0
        while True:
            reply = self._ask(
                f"{self._sockets}/start", f"{self._reply_address}~{name}-{number}".encode()
            )
            tag = aft_pb2.TransactionTag.FromString(reply)
            if tag.status == aft_pb2.COMMITTED:
                return None
            if tag.status == aft_pb2.RUNNING and not tag.error:
                return tag.id
            if self._commit(f"{name}-{number}").status != aft_pb2.ABORTED:
                raise Failed(tag.detail)
            number += 1

    def continue_from(self, node: str, transaction: str) -> None:
        request = aft_pb2.MetadataRequest(
            tid=transaction, responseAddress=self._reply_address, address=node
        )
        _, _, refusal = self._ask(f"{self._sockets}/continue", request.SerializeToString()).partition(
            b"~"
        )
        if refusal:
            raise Failed(refusal.decode())

    def commit(self, transaction: str) -> None:
        tag = self._commit(transaction, aft_pb2.ISOLATION_UPDATE_ATOMIC)
        if tag.status != aft_pb2.COMMITTED:
            raise Failed(tag.detail)

    def _commit(self, tid: str, level: aft_pb2.Isolation | None = None) -> aft_pb2.TransactionTag:
        request = aft_pb2.CommitRequest(tid=tid, responseAddress=self._reply_address, isolation=level)
        return aft_pb2.TransactionTag.FromString(
            self._ask(f"{self._sockets}/commit", request.SerializeToString())
        )

    def _endpoint(self, kind: anna_pb2.RequestType, key: str) -> str:
        return f"{self._sockets}/{'get' if kind == anna_pb2.GET else 'put'}"
