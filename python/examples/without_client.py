"""A small client that uses only a socket, as a model for clients in other languages.

Run a sidecar first:   aft sidecar --ipc-dir /tmp/aft --storage memory
Then:                  AFT_IPC_DIR=/tmp/aft python examples/without_client.py
"""

import os
import socket
import struct

# Your own code, generated from proto/aft/v1/aft.proto, takes the place of this module.
from aft._wire import v1_pb2 as v1

TRANSACT = 8
"""The kind of frame that holds a `TransactRequest`."""


class Connection:
    """A connection to the sidecar's socket `call`, for one request at a time."""

    def __init__(self) -> None:
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(os.environ["AFT_IPC_DIR"] + "/call")
        self.stream = self.socket.makefile("rwb")

    def transact(self, request: v1.TransactRequest) -> v1.TransactResponse:
        """Send a request and wait for the response."""
        message = request.SerializeToString()
        # The head has the length of the rest, a number that the response repeats, and the kind.
        self.stream.write(struct.pack(">IIB", 5 + len(message), 1, TRANSACT) + message)
        self.stream.flush()
        length, _number = struct.unpack(">II", self.stream.read(8))
        response = v1.TransactResponse.FromString(self.stream.read(length - 4))
        if response.HasField("error"):
            raise RuntimeError(f"{response.error.code}: {response.error.detail}")
        return response

    def close(self) -> None:
        """Close the connection."""
        self.stream.close()
        self.socket.close()


def main() -> None:
    sidecar = Connection()
    get = v1.Step(get=v1.Get(keys=["user/7/name"]))
    put = v1.Step(put=v1.Put(changes=[v1.Change(key="user/7/name", value=b"Ada")]))

    # The first request begins the transaction and reads. The second one writes and commits.
    begun = sidecar.transact(v1.TransactRequest(begin=v1.Begin(), steps=[get]))
    ended = sidecar.transact(v1.TransactRequest(attempt=begun.attempt, steps=[put], commit=v1.Commit()))
    print("committed:", ended.state == v1.STATE_COMMITTED)

    # Without `begin` and `attempt`, a request is a transaction of its own.
    found = sidecar.transact(v1.TransactRequest(steps=[get]))
    print("found:    ", found.results[0].entries[0].value)
    sidecar.close()


if __name__ == "__main__":
    main()
