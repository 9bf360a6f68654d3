"""Sends a command of ``proto/aft/commands.proto`` to a scheduler, and waits for its end."""

import os
import time
from importlib import import_module
from typing import Any, Optional

from .._protocol import wire

#: Cloudburst's port for registrations, which a load balancer forwards, and the port of operators.
REGISTRATIONS_PORT, COMMANDS_PORT = 5001, 5012
NONE, DONE, FAILED, PENDING, UNKNOWN = range(5)

SCHEMA: wire.Schema = {
    "Command": [
        ("ticket", 1, "bytes"),
        ("deploy", 2, "Release"),
        ("rollback", 3, "Rollback"),
        ("follow", 4, "Follow"),
        ("versions", 5, "string"),
        ("calls", 6, "string"),
        ("cancel", 7, "string"),
        ("wait", 8, "Names"),
        ("drain", 9, "string"),
        ("finish", 10, "Finish"),
        ("put", 11, "Put"),
    ],
    "Put": [("key", 1, "string"), ("value", 2, "bytes"), ("members", 3, "*bytes")],
    "Registration": [("command", 2000, "Command")],
    "Rollback": [("application", 1, "string"), ("version", 2, "uint32")],
    "Follow": [],
    "Finish": [],
    "CommandReply": [
        ("state", 2000, "int32"),
        ("text", 2001, "string"),
        ("json", 2002, "string"),
        ("version", 2003, "uint32"),
    ],
    "Release": [
        ("application", 1, "string"),
        ("dags", 2, "*DeployedDag"),
        ("source", 3, "bytes"),
        ("digest", 4, "bytes"),
    ],
    "DeployedDag": [("dag", 1, "Dag"), ("functions", 2, "*bytes"), ("isolation", 3, "int32")],
    "Dag": [("name", 1, "string"), ("functions", 2, "*DagFunction"), ("connections", 3, "*Connection")],
    "DagFunction": [
        ("name", 1, "string"),
        ("is_conditional", 2, "bool"),
        ("invalid_results", 3, "*bytes"),
        ("needs_gpu", 4, "bool"),
        ("is_batching", 5, "bool"),
    ],
    "Connection": [("source", 1, "string"), ("sink", 2, "string")],
    "Names": [("names", 1, "*string")],
    "Value": [("body", 1, "bytes"), ("encoding", 2, "int32")],
    "Function": [("name", 1, "string"), ("body", 2, "bytes")],
    "GenericResponse": [("success", 1, "bool"), ("response_id", 2, "string"), ("error", 3, "int32")],
    "DirectResponse": [("call_id", 2000, "string")],
}

_CLASSES = wire.classes_of("aft_cloudburst_client", SCHEMA)
Command = _CLASSES["Command"]
CommandReply = _CLASSES["CommandReply"]
Connection = _CLASSES["Connection"]
Dag = _CLASSES["Dag"]
DagFunction = _CLASSES["DagFunction"]
DeployedDag = _CLASSES["DeployedDag"]
DirectResponse = _CLASSES["DirectResponse"]
Function = _CLASSES["Function"]
GenericResponse = _CLASSES["GenericResponse"]
Put = _CLASSES["Put"]
Registration = _CLASSES["Registration"]
Release = _CLASSES["Release"]
Rollback = _CLASSES["Rollback"]
Value = _CLASSES["Value"]

_TICKET_BYTES = 16
_POLL_S = 0.02
#: A request without a reply is followed by another one, because the scheduler may have restarted.
_REPEAT_S = 3.0
#: A scheduler replies within about a second, so this leaves time for a restart or a slow upload.
_SILENCE_MAX_S = 90.0
_MAY_HAVE_ROLLED_BACK = "it may have rolled back, so list the versions before you try again"


class CommandFailed(RuntimeError):
    """A command has failed, or its end is unknown. ``reply`` is the scheduler's refusal, if any."""

    def __init__(self, text: str, reply: Any = None) -> None:
        super().__init__(text)
        self.reply = reply


class ForeignScheduler(CommandFailed):
    """The scheduler is Cloudburst's own, or that of an older release."""


def run(connection: Any, command: Any) -> Any:
    """Run a command at the scheduler of a ``CloudburstConnection``, and return its ``CommandReply``.

    This gives the command its ticket. Raises ``RuntimeError``, which names the command and the cause.
    """
    if "_aft_channel" not in vars(connection):
        endpoint = connection.func_call_sock.getsockopt_string(_zmq().LAST_ENDPOINT)
        host = endpoint[len("tcp://") :].rpartition(":")[0]
        connection._aft_channel = _Channel(connection.func_call_sock.context, host, REGISTRATIONS_PORT)
    try:
        return connection._aft_channel.run(command, timeout_s=None)
    except ForeignScheduler:
        raise
    except CommandFailed as error:
        # A user's traceback should name the class that the manual names.
        raise RuntimeError(str(error)) from None


def run_at(scheduler: str, command: Any, timeout_s: float) -> Any:
    """Run a command at the address of a scheduler, within a time. Raises ``CommandFailed``."""
    channel = _Channel(_zmq().Context.instance(), scheduler, COMMANDS_PORT)
    with channel.socket:
        return channel.run(command, timeout_s)


class _Channel:
    """A connection to a scheduler, on which a new request replaces one that has no reply."""

    def __init__(self, context: Any, host: str, port: int) -> None:
        self._host = host
        self._port = port
        self.socket = context.socket(_zmq().REQ)
        self.socket.linger = 0
        self.socket.req_relaxed = self.socket.req_correlate = 1
        self.socket.connect(f"tcp://{host}:{port}")

    def run(self, command: Any, timeout_s: Optional[float]) -> Any:
        """Send the command, and then ask for its state until it has ended."""
        repetition = _prepare(command)
        request = command
        began = heard = time.monotonic()
        silent = f"the scheduler {self._host} does not answer on port {self._port}"
        pending = ""
        while True:
            left_s = _REPEAT_S if timeout_s is None else began + timeout_s - time.monotonic()
            if left_s <= 0:
                raise _doubt(command, f"after {timeout_s:g} s, {pending or silent}")
            reply = self._ask(request, min(left_s, _REPEAT_S))
            # A large request may only be slow. A scheduler that has not got it says so.
            request = repetition
            if reply is None:
                # A put waits for its scheduler, as all of Cloudburst's own methods do.
                has_limit = timeout_s is None and not command.HasField("put")
                if has_limit and time.monotonic() - heard >= _SILENCE_MAX_S:
                    raise _doubt(command, f"after {_SILENCE_MAX_S:g} s, {silent}")
                if time.monotonic() - heard >= _REPEAT_S:
                    pending = ""
                continue
            _raise_if_failed(command, reply)
            if reply.state == DONE:
                return reply
            if reply.state == UNKNOWN:
                request = command
            heard = time.monotonic()
            pending = reply.text
            time.sleep(_POLL_S)

    def _ask(self, request: Any, wait_s: float) -> Any:
        is_registration = self._port == REGISTRATIONS_PORT
        message = Registration(command=request) if is_registration else request
        self.socket.send(message.SerializeToString())
        # Unlike `poll`, this skips the replies to earlier requests.
        self.socket.rcvtimeo = max(1, round(wait_s * 1000))
        try:
            return CommandReply.FromString(self.socket.recv())
        except _zmq().Again:
            return None


def _zmq() -> Any:
    """Import pyzmq late, because each worker imports this module, and most never need that library."""
    return import_module("zmq")


def _prepare(command: Any) -> Any:
    """Give a ticket to a command that writes. Returns the request that asks for the command's state."""
    if not any(command.HasField(kind) for kind in ("deploy", "rollback", "put")):
        return command
    command.ticket = os.urandom(_TICKET_BYTES)
    follow = Command(ticket=command.ticket)
    follow.follow.SetInParent()
    return follow


def _raise_if_failed(command: Any, reply: Any) -> None:
    if reply.state == NONE:
        why = "the scheduler is Cloudburst's own, or of an older aft; start that of this release"
        raise ForeignScheduler(_subject(command) + why)
    if reply.state == FAILED:
        raise CommandFailed(_subject(command) + reply.text, reply)
    # A second rollback could undo the first one, whereas a deploy or a put can be repeated.
    if reply.state == UNKNOWN and command.HasField("rollback"):
        raise _doubt(command, "the scheduler has restarted, or has not received the command")


def _doubt(command: Any, why: str) -> CommandFailed:
    """Make the error of a command whose end is unknown."""
    if command.HasField("deploy"):
        why += "; it may have deployed it, so try again"
    elif command.HasField("rollback"):
        why += f"; {_MAY_HAVE_ROLLED_BACK}"
    return CommandFailed(_subject(command) + why)


def _subject(command: Any) -> str:
    if command.HasField("deploy"):
        return f"cannot deploy {command.deploy.application!r}: "
    if command.HasField("rollback"):
        return f"cannot roll back {command.rollback.application!r}: "
    return f"cannot write {command.put.key!r}: " if command.HasField("put") else ""
