"""Executors that do nothing, all in one process, so that the scheduler's own limit shows.

stubs.py IPC_DIR SCHEDULER OWN_ADDRESS COUNT
"""

import os
import random
import selectors
import socket
import struct
import sys
from importlib import import_module

_REQUEST = struct.Struct(">IIB")
_KIND = 9
_REPLY_HEAD_BYTES = 8


class Stub:
    """Returns an empty result for each task."""

    def __init__(self, ipc_dir: str, scheduler: str, name: str) -> None:
        self._messages = import_module("aft_cloudburst._runner.messages")
        number = random.getrandbits(63)
        self._request = self._messages.ExecutorRequest(sender=number, executor=number)
        hello = self._messages.Hello(name=name, schedulers=[scheduler], protocol=self._messages.PROTOCOL)
        self._request.next.hello.CopyFrom(hello)
        self._request.next.report.returned.values.add(body=b"")
        self.stream = socket.socket(socket.AF_UNIX)
        self.stream.connect(os.path.join(ipc_dir, "call"))
        self._ask()

    def serve(self) -> None:
        """Take a reply, which is short enough to arrive at once."""
        reply = self._messages.ExecutorReply.FromString(self.stream.recv(1 << 16)[_REPLY_HEAD_BYTES:])
        self._request.next.last_task = reply.task.number or self._request.next.last_task
        self._ask()

    def _ask(self) -> None:
        body = self._request.SerializeToString()
        self.stream.sendall(_REQUEST.pack(len(body) + _REQUEST.size - 4, 1, _KIND) + body)


def main(ipc_dir: str, scheduler: str, ip: str, count: str) -> None:
    """Serve until the process is killed."""
    selector = selectors.DefaultSelector()
    for thread in range(int(count)):
        stub = Stub(ipc_dir, scheduler, f"{ip}:{thread}")
        selector.register(stub.stream, selectors.EVENT_READ, stub)
    print("ready", flush=True)
    while True:
        for key, _ in selector.select():
            key.data.serve()


if __name__ == "__main__":
    main(*sys.argv[1:])
