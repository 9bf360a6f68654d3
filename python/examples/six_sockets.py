"""One transaction over two nodes, on the six ZeroMQ sockets of the original AFT, for your own executor.

Run three nodes first:   aft cluster up 3
Then:                    python python/examples/six_sockets.py
"""

import itertools
import json
import os
import subprocess
import uuid

import zmq

# Your own code, generated from proto/aft.proto and proto/anna.proto, takes the place of these modules.
from aft._wire import aft_pb2, anna_pb2

REPLY_TIMEOUT_MS = 30_000


class Failed(Exception):
    """A request has failed, and the DAG must run again."""


class Sidecar:
    """The requests of Cloudburst's branch aft-support, with an id and an isolation level."""

    def __init__(self, context: "zmq.Context[zmq.Socket[bytes]]", ipc_dir: str) -> None:
        self._pushers = {}
        for name in ("start", "get", "put", "continue", "commit", "abort"):
            self._pushers[name] = context.socket(zmq.PUSH)
            self._pushers[name].connect(f"ipc://{ipc_dir}/{name}")
        self._reply_address = f"ipc://{ipc_dir}/replies_0"
        self._replies = context.socket(zmq.PULL)
        self._replies.rcvtimeo = REPLY_TIMEOUT_MS
        self._replies.bind(self._reply_address)
        self._request_ids = map(str, itertools.count())

    def start(self, name: str) -> str | None:
        """Begin a transaction. Returns `None` if the operation with this name has taken effect."""
        # An id has one outcome. So the next id may follow only after this one is aborted.
        number = 0
        while True:
            reply = self._ask("start", f"{self._reply_address}~{name}-{number}".encode())
            tag = aft_pb2.TransactionTag.FromString(reply)
            if tag.status == aft_pb2.COMMITTED:
                return None
            if tag.status == aft_pb2.RUNNING and not tag.error:
                return tag.id
            if self._commit(f"{name}-{number}").status != aft_pb2.ABORTED:
                raise Failed(tag.detail)
            number += 1

    def get(self, transaction: str, key: str) -> bytes | None:
        found = self._access("get", anna_pb2.GET, transaction, anna_pb2.KeyTuple(key=key))
        return None if found.error else anna_pb2.LWWValue.FromString(found.payload).value

    def put(self, transaction: str, key: str, value: bytes) -> None:
        payload = anna_pb2.LWWValue(value=value).SerializeToString()
        item = anna_pb2.KeyTuple(key=key, lattice_type=anna_pb2.LWW, payload=payload)
        self._access("put", anna_pb2.PUT, transaction, item)

    def continue_from(self, node: str, transaction: str) -> None:
        request = aft_pb2.MetadataRequest(
            tid=transaction, responseAddress=self._reply_address, address=node
        )
        _, _, refusal = self._ask("continue", request.SerializeToString()).partition(b"~")
        if refusal:
            raise Failed(refusal.decode())

    def commit(self, transaction: str) -> None:
        tag = self._commit(transaction, aft_pb2.ISOLATION_UPDATE_ATOMIC)
        if tag.status != aft_pb2.COMMITTED:
            raise Failed(tag.detail)

    def abort(self, transaction: str) -> None:
        self._ask("abort", f"{transaction}~{self._reply_address}".encode())

    def _commit(self, tid: str, level: aft_pb2.Isolation | None = None) -> aft_pb2.TransactionTag:
        request = aft_pb2.CommitRequest(tid=tid, responseAddress=self._reply_address, isolation=level)
        return aft_pb2.TransactionTag.FromString(self._ask("commit", request.SerializeToString()))

    def _access(
        self, socket: str, kind: anna_pb2.RequestType, transaction: str, item: anna_pb2.KeyTuple
    ) -> anna_pb2.KeyTuple:
        request = anna_pb2.KeyRequest(
            type=kind,
            response_address=self._reply_address,
            request_id=next(self._request_ids),
            tuples=[anna_pb2.KeyTuple(key="TRANSACTION_ID", payload=transaction.encode()), item],
        )
        response = anna_pb2.KeyResponse.FromString(self._ask(socket, request.SerializeToString()))
        if response.error or response.tuples[0].error not in (anna_pb2.NO_ERROR, anna_pb2.KEY_DNE):
            raise Failed(response.detail)
        return response.tuples[0]

    def _ask(self, socket: str, request: bytes) -> bytes:
        self._pushers[socket].send(request)
        try:
            return self._replies.recv()
        except zmq.Again:
            raise Failed(f"the sidecar does not answer on its socket {socket}") from None


def order(name: str, first: Sidecar, first_address: str, second: Sidecar, is_paid: bool) -> str:
    """Run a DAG of two functions. Between two executors, only the id and the address would travel."""
    transaction = first.start(name)
    if transaction is None:
        return "has taken effect before"
    first.put(transaction, f"{name}/item", b"lamp")

    second.continue_from(first_address, transaction)
    item = second.get(transaction, f"{name}/item")
    if not is_paid:
        second.abort(transaction)
        return "is aborted"
    second.put(transaction, f"{name}/state", b"shipped")
    second.commit(transaction)
    return f"ships {item!r}"


def main() -> None:
    status = [os.environ.get("AFT_BIN") or "aft", "cluster", "status", "--json"]
    nodes = json.loads(subprocess.check_output(status))["nodes"]
    context = zmq.Context()
    first, second = (Sidecar(context, node["ipc_dir"]) for node in nodes[:2])
    unpaid, paid = (f"order-{uuid.uuid4()}" for _ in range(2))
    try:
        for name in (unpaid, paid, paid):
            print("the order", order(name, first, nodes[0]["address"], second, is_paid=name == paid))
    finally:
        context.destroy(linger=0)


if __name__ == "__main__":
    main()
