"""Cloudburst's client without the adapter, which a test drives from another process.

    remote_client.py SCHEDULER OWN_ADDRESS TID

The input has pickles of a method's name and its arguments. Each reply has a result or a failure.
"""

import contextlib
import io
import pickle
import sys
import traceback
from types import SimpleNamespace

from cloudburst.client.client import CloudburstConnection
from cloudburst.shared.reference import CloudburstReference

#: The last protocol of Python 3.6.
PROTOCOL = 4


class Driver:
    """Futures stay in this process. The test gets a handle with the key of each."""

    def __init__(self, connection):
        self._connection = connection
        self._futures = {}

    def forward(self, method, *arguments):
        return getattr(self._connection, method)(*arguments)

    def register(self, source, function, name):
        # cloudpickle sends the functions of a main module by value, so executors need no test's file.
        module = {"__name__": "__main__"}
        exec(source, module)
        self._connection.register(module[function], name)

    def list(self, prefix):
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            self._connection.list(prefix)
        return printed.getvalue().splitlines()

    def call_function(self, name, arguments):
        function = self._connection.get_function(name)
        return function and self._handle_of(function(*self._resolved(arguments)))

    def call_dag(self, name, arguments, options):
        resolved = {function: self._resolved(own) for function, own in arguments.items()}
        answer = self._connection.call_dag(name, resolved, **options)
        return answer if options.get("direct_response") else self._handle_of(answer)

    def get(self, handle):
        return self._futures[handle.key].get()

    def _handle_of(self, future):
        self._futures[future.obj_id] = future
        return SimpleNamespace(key=future.obj_id)

    def _resolved(self, arguments):
        return [
            self._behind(value) if isinstance(value, SimpleNamespace) else value for value in arguments
        ]

    def _behind(self, handle):
        """Give the future that a handle names, or else a reference to its key."""
        return self._futures.get(handle.key) or CloudburstReference(handle.key, True)


def main(scheduler, ip, tid):
    replies = sys.stdout.buffer
    # Cloudburst's client prints some of its failures, which must not pass for a reply.
    sys.stdout = sys.stderr
    driver = Driver(CloudburstConnection(scheduler, ip, tid=int(tid)))
    while sys.stdin.buffer.peek():
        method, arguments = pickle.load(sys.stdin.buffer)
        try:
            reply = {"result": getattr(driver, method)(*arguments)}
        except Exception:
            reply = {"failure": traceback.format_exc()}
        pickle.dump(reply, replies, PROTOCOL)
        replies.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
