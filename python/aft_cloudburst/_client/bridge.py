"""Stands in for the sockets of a ``CloudburstConnection``, and runs their requests as commands.

So Cloudburst's own methods still build the messages and read the replies, and return what they always
have. Each thread sees only its own requests.
"""

import contextlib
import logging
import math
import threading
from importlib import import_module
from typing import Any, Callable, Dict, Iterator, Optional

from .._code.client import with_python
from . import errors, messages
from .blocking import BlockingTransport
from .messages import FAILED, Command, GenericResponse
from .operations import Operations
from .steps import Address

#: Cloudburst's methods have no time limit. A deployment still gives up on a scheduler that stays away.
_STALL_S = 90.0
_CONNECT_PORT = 5000
_log = logging.getLogger("aft_cloudburst")


@contextlib.contextmanager
def refusing_with(kind: Callable[[str], Exception]) -> Iterator[None]:
    """Raise a refusal under the class that programs for Cloudburst's connection expect."""
    try:
        yield
    except errors.Refused as refusal:
        raise kind(str(refusal)) from None


class _DirectCall(threading.local):
    """What ``call_dag`` cannot pass through its sockets."""

    timeout_s: Optional[float] = None
    #: The result, from the acknowledgement until Cloudburst's method takes it.
    response = b""


class Bridge:
    """The client behind one connection."""

    def __init__(self, host: str) -> None:
        self.host = host
        addresses = [Address(host, messages.REGISTRATIONS_PORT)]
        self.operations = Operations(addresses, math.inf, _STALL_S)
        self.run = BlockingTransport(addresses).run
        self.direct_call = _DirectCall()

    def is_served(self) -> bool:
        """Wait for the scheduler, and tell whether it takes commands. Cloudburst's own one does not."""
        ping = Command()
        ping.ping.SetInParent()
        try:
            self.run(self.operations.send(ping, ""))
        except errors.ForeignScheduler:
            return False
        return True

    def sockets(self) -> Dict[str, Any]:
        """Make the stand-ins, by the names of the connection's attributes."""
        return {
            "func_create_sock": _Socket(self._register),
            "func_call_sock": _Socket(self._call_function),
            "list_sock": _Socket(self._list),
            "dag_create_sock": _Socket(self._register_dag),
            "dag_call_sock": _Socket(self._call_dag),
            "dag_delete_sock": _Socket(self._delete_dag),
            "response_sock": _Socket(self._take_response),
        }

    def _register(self, request: bytes) -> bytes:
        command = _command_of("register", request)
        command.register.body = with_python(command.register.body)
        return _response_to(self._send(command, f"cannot register {command.register.name!r:.200}: "))

    def _call_function(self, request: bytes) -> bytes:
        command = _command_of("call_function", request)
        reply = self._send(command, f"cannot call {command.call_function.name!r:.200}: ")
        # Cloudburst's method takes any text in the response for the id of a future.
        return b"" if reply.state == FAILED else _response_to(reply)

    def _list(self, prefix: bytes) -> bytes:
        with refusing_with(RuntimeError):
            names = self.run(self.operations.list_functions(prefix.decode(), None))
        return bytes(messages.Names(names=names).SerializeToString())

    def _register_dag(self, request: bytes) -> bytes:
        command = _command_of("register_dag", request)
        subject = f"cannot register {command.register_dag.name!r:.200}: "
        return _response_to(self._send(command, subject))

    def _delete_dag(self, request: bytes) -> bytes:
        name = request.decode()
        return _response_to(self._send(Command(delete_dag=name), f"cannot delete {name!r:.200}: "))

    def _call_dag(self, request: bytes) -> bytes:
        call = messages.DagCall.FromString(request)
        is_direct = bool(call.response_address)
        command = Command(invoke=call) if is_direct else Command(call_dag=call)
        subject = f"cannot call the DAG {call.name!r:.200}: "
        reply = self._send(command, subject, self.direct_call.timeout_s if is_direct else None)
        # Cloudburst's method would raise only the number.
        if reply.state == FAILED and not reply.error:
            raise RuntimeError(reply.text)
        if is_direct:
            self.direct_call.response = reply.result.SerializeToString()
        return _response_to(reply)

    def _take_response(self, _request: bytes) -> bytes:
        response = self.direct_call.response
        self.direct_call.response = b""
        return response

    def _send(self, command: Any, subject: str, timeout_s: Optional[float] = None) -> Any:
        with refusing_with(RuntimeError):
            reply = self.run(self.operations.send(command, subject, timeout_s))
        if reply.state == FAILED:
            _log.error("%s%s", subject, reply.text)
        return reply


def _command_of(kind: str, request: bytes) -> Any:
    command = Command()
    getattr(command, kind).SetInParent()
    getattr(command, kind).MergeFromString(request)
    return command


def _response_to(reply: Any) -> bytes:
    has_failed = reply.state == FAILED
    response_id = reply.text if has_failed else reply.call_id
    response = GenericResponse(success=not has_failed, response_id=response_id, error=reply.error)
    return bytes(response.SerializeToString())


class _Socket(threading.local):
    """Runs the request of ``send`` when the same thread calls ``recv``."""

    def __init__(self, serve: Callable[[bytes], bytes]) -> None:
        self._serve = serve
        self._request = b""

    def send(self, request: bytes) -> None:
        self._request = request

    def send_string(self, request: str) -> None:
        self._request = request.encode()

    def recv(self) -> bytes:
        request = self._request
        self._request = b""
        return self._serve(request)

    def setsockopt(self, _option: int, _value: Any) -> None:
        """Accept the longer timeout that programs give to Cloudburst's socket of responses."""


class KvsClient:
    """The connection's ``kvs_client``. Anna's client opens ports, so it is made at its first use."""

    def __init__(self, bridge: Bridge, make: Callable[[str], Any]) -> None:
        """``make`` gets the address of Anna's routing tier."""
        self.bridge = bridge
        self._make = make
        self._made: Any = None
        self._lock = threading.Lock()

    def __getattr__(self, name: str) -> Any:
        # `copy` and `pickle` look for such names in an instance that has no attributes yet.
        if name.startswith("__"):
            raise AttributeError(name)
        with self._lock:
            if self._made is None:
                self._made = self._make(self._routing_address())
        return getattr(self._made, name)

    def _routing_address(self) -> str:
        zmq = import_module("zmq")
        with zmq.Context.instance().socket(zmq.REQ) as socket:
            socket.connect(f"tcp://{self.bridge.host}:{_CONNECT_PORT}")
            socket.send(b"")
            return str(socket.recv_string())
