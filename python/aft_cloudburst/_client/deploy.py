"""Deploys a DAG together with its functions."""

import hashlib
import os
import time
from importlib import import_module
from typing import Any, Iterable, Mapping, Sequence

import zmq

from .._protocol import control, versions
from .._protocol.versions import Manifest, Progress
from .._upstream import ports
from .._upstream.code_pickles import by_value
from .code_digest import digest_of_code

_POLL_S = 0.02
#: A request is repeated after this time, because the scheduler may have restarted.
_REPEAT_MS = 5000
#: The pin of a registered function can block a scheduler for 70 s.
_SILENT_S = 90.0


def deploy(
    connection: Any, name: str, functions: Mapping[str, Any], connections: Iterable[Sequence[str]] = ()
) -> int:
    """Make this code the current version of a DAG, and return the number of that version.

    ``functions`` has what ``register`` takes, by name, and ``connections`` is that of ``register_dag``.
    Calls that have begun finish on their version. If the current version has the same code, nothing
    changes. Raises ``ValueError`` or ``TypeError`` for what is no DAG, and ``RuntimeError`` with the
    cause if the deployment fails, in which case the earlier version stays.
    """
    if not isinstance(functions, Mapping):
        raise TypeError("functions must be a dict that has each function under its name")
    manifest = Manifest(name, list(functions), [_link(one) for one in connections])
    manifest.check()
    code = [_serialized(function, functions[function]) for function in functions]
    digest = hashlib.sha256(manifest.encode())
    messages = import_module("cloudburst.shared.proto.cloudburst_pb2")
    for body in code:
        digest.update(digest_of_code(messages.Value.FromString(body).body))
    bodies = [manifest._replace(digest=digest.hexdigest()).encode(), *code]
    progress = _follow(connection, messages, bodies)
    if progress.state == versions.FAILED:
        raise RuntimeError(f"cannot deploy {name!r}: {progress.why}")
    return progress.number


def _link(connection: Any) -> Any:
    is_pair = isinstance(connection, (tuple, list)) and len(connection) == 2
    if not (is_pair and all(isinstance(name, str) for name in connection)):
        raise TypeError(f"a connection must be a pair of names, and not {connection!r:.100}")
    return tuple(connection)


def _serialized(name: str, function: Any) -> bytes:
    is_pair = isinstance(function, tuple) and len(function) == 2
    is_class = is_pair and isinstance(function[0], type) and isinstance(function[1], tuple)
    if not (is_class or (callable(function) and not isinstance(function, type))):
        raise TypeError(
            f"{name!r} must be a function, or the pair of a class and a tuple of its arguments; "
            "conditional, batching and GPU functions need register_dag"
        )
    client = import_module("cloudburst.client.client")
    with by_value([function]):
        body: bytes = client.serializer.dump(function)
    return body


def _follow(connection: Any, messages: Any, bodies: Sequence[bytes]) -> Progress:
    """Send a deployment, and wait for its end. Only the scheduler that has it knows its ticket."""
    ticket = os.urandom(versions.TICKET_BYTES)
    whole = ticket + messages.Arguments(values=[{"body": body} for body in bodies]).SerializeToString()
    with _connect(connection) as socket:
        body = whole
        while True:
            progress = _ask(socket, messages, body)
            if progress.state in (versions.DONE, versions.FAILED):
                return progress
            body = whole if progress.state == versions.UNKNOWN else ticket
            time.sleep(_POLL_S)


def _connect(connection: Any) -> Any:
    scheduler = connection.func_call_sock.getsockopt_string(zmq.LAST_ENDPOINT).rpartition(":")[0]
    socket: Any = zmq.Context.instance().socket(zmq.REQ)
    socket.linger = 0
    socket.req_relaxed = socket.req_correlate = 1
    socket.connect(f"{scheduler}:{ports.REGISTRATIONS}")
    return socket


def _ask(socket: Any, messages: Any, body: bytes) -> Progress:
    until = time.monotonic() + _SILENT_S
    socket.rcvtimeo = _REPEAT_MS
    while time.monotonic() < until:
        socket.send(messages.Function(name=versions.DEPLOY, body=body).SerializeToString())
        try:
            text = messages.GenericResponse.FromString(socket.recv()).response_id
        except zmq.Again:
            # A large request may only be slow. A scheduler that lacks it says so.
            body = body[: versions.TICKET_BYTES]
            continue
        if not text.startswith(versions.PROGRESS_AT):
            return Progress(versions.FAILED, why="the scheduler needs the adapter, 0.9.0 or newer")
        return Progress(*control.unpack(text[len(versions.PROGRESS_AT) :].encode()))
    why = f"the scheduler has been silent for {_SILENT_S:g} s; it may have deployed it, so try again"
    return Progress(versions.FAILED, why=why)
