"""Cluster mode: reports to Hydro's management server, and departs when that removes the machine.

The reports name no function, since any executor runs any function. So the autoscaler pins nothing, and
only adds and removes machines, by the average utilization.
"""

import contextlib
import socket
import threading
import time
from typing import Any, Callable

import zmq

from .._protocol import wire
from . import forks, log
from .options import Options
from .sidecar import Sidecar
from .transport import CannotServe

#: An executor adds its thread id to these.
_PIN_PORT, _UNPIN_PORT, _DEPART_PORT = 4000, 4010, 4050
#: The ports of the management server.
_PIN_ACCEPT_PORT, _STATUS_PORT, _DEPARTED_PORT = 5010, 7003, 7005
#: As in Cloudburst, whose autoscaler decides this often.
_REPORT_EACH_S = 5.0
_DEPARTING_ASK_EACH_S = 0.1
#: Without a sidecar, no task can end well, so a departure waits for one only this many seconds.
_SILENT_S_MAX = 30
_DEPARTED_LINGER_MS = 10_000
_MESSAGE_BYTES_MAX = 64 << 10
_CPU, _GPU = 0, 1

_CLASSES = wire.classes_of(
    "aft_cloudburst_hydro",
    {
        "ThreadStatus": [
            ("ip", 1, "string"),
            ("tid", 2, "uint32"),
            ("utilization", 4, "double"),
            ("running", 5, "bool"),
            ("type", 6, "int32"),
        ],
        "GenericResponse": [("success", 1, "bool")],
    },
)
ThreadStatus = _CLASSES["ThreadStatus"]
GenericResponse = _CLASSES["GenericResponse"]


class Management:
    """Has two threads, because the one that asks the sidecar waits while that is away."""

    def __init__(self, options: Options, sidecar: Sidecar, mgmt_ip: str, bind: str) -> None:
        """Bind the executor's ports. Raises ``CannotServe``."""
        self._options = options
        self._sidecar = sidecar
        self._mgmt_ip = mgmt_ip
        self._context = zmq.Context()
        self._pins = self._listen(bind, _PIN_PORT)
        self._unpins = self._listen(bind, _UNPIN_PORT)
        self._departures = self._listen(bind, _DEPART_PORT)
        self._departs = threading.Event()
        self._is_drained = threading.Event()
        #: Counts the sidecar's answers.
        self._answers = 0

    def start(self, on_departure: Callable[[], None]) -> None:
        """Serve in the background. After a departure, call a function that ends the process."""
        threading.Thread(target=self._report, name="aft utilization", daemon=True).start()
        threading.Thread(target=self._obey, args=(on_departure,), name="aft hydro", daemon=True).start()

    def _listen(self, host: str, first_port: int) -> Any:
        port = first_port + self._options.thread_id
        listener = self._context.socket(zmq.PULL)
        listener.maxmsgsize = _MESSAGE_BYTES_MAX
        listener.ipv6 = ":" in host
        try:
            # ZeroMQ binds to no host name.
            listener.bind(_endpoint(host if ":" in host else socket.gethostbyname(host), port))
        except (OSError, zmq.ZMQError) as error:
            raise CannotServe(f"cannot listen on {host}:{port}: {error}") from None
        forks.keep_from_children(forks.listeners_at(port))
        return listener

    def _connect(self, context: Any, port: int, keeps_only_latest: bool = True) -> Any:
        pusher = context.socket(zmq.PUSH)
        # Messages then do not pile up for a server that is down, but closing the socket drops them.
        pusher.conflate = keeps_only_latest
        pusher.ipv6 = ":" in self._mgmt_ip
        pusher.connect(_endpoint(self._mgmt_ip, port))
        return pusher

    def _report(self) -> None:
        connection = self._sidecar.connect()
        statuses = self._connect(self._context, _STATUS_PORT)
        busy_ms = connection.inquire(departs=False).busy_ms
        since = time.monotonic()
        # A status that followed the departure would count as a living executor for ever.
        while not self._departs.wait(_REPORT_EACH_S):
            busy_before_ms = busy_ms
            busy_ms = connection.inquire(departs=False).busy_ms
            now = time.monotonic()
            # A restarted sidecar counts from 0.
            added_ms = busy_ms - busy_before_ms if busy_ms >= busy_before_ms else busy_ms
            if not self._departs.is_set():
                _offer(statuses, self._status(min(added_ms / 1000 / (now - since), 1.0)))
            since = now
        statuses.close(linger=0)
        while not connection.inquire(departs=True).is_idle:
            self._answers += 1
            time.sleep(_DEPARTING_ASK_EACH_S)
        self._is_drained.set()

    def _status(self, utilization: float) -> Any:
        options = self._options
        kind = _GPU if options.has_gpu else _CPU
        return ThreadStatus(
            ip=options.ip, tid=options.thread_id, utilization=utilization, running=True, type=kind
        )

    def _obey(self, on_departure: Callable[[], None]) -> None:
        self._await_departure()
        log.say("the management server removes this executor, which finishes its task and departs")
        self._departs.set()
        self._await_drain()
        # The server counts these messages, and crashes on one too many. Only the end of a context waits
        # until a message is sent.
        context = zmq.Context()
        departed = self._connect(context, _DEPARTED_PORT, keeps_only_latest=False)
        departed.send_string(self._options.ip)
        context.destroy(linger=_DEPARTED_LINGER_MS)
        on_departure()

    def _await_departure(self) -> None:
        acceptances = self._connect(self._context, _PIN_ACCEPT_PORT)
        poller = zmq.Poller()
        for listener in (self._pins, self._unpins, self._departures):
            poller.register(listener, zmq.POLLIN)
        while True:
            for listener, _ in poller.poll():
                listener.recv()
                if listener is self._departures:
                    return
                # A pin changes nothing, but the server stands still until it has an answer.
                if listener is self._pins:
                    _offer(acceptances, GenericResponse(success=True))

    def _await_drain(self) -> None:
        # Rounds are counted instead of the time, since a function may keep all threads from running.
        silent_s = 0
        while silent_s < _SILENT_S_MAX:
            answers = self._answers
            if self._is_drained.wait(1):
                return
            silent_s = silent_s + 1 if answers == self._answers else 0


def _offer(pusher: Any, message: Any) -> None:
    with contextlib.suppress(zmq.Again):
        pusher.send(message.SerializeToString(), zmq.DONTWAIT)


def _endpoint(host: str, port: int) -> str:
    return f"tcp://[{host}]:{port}" if ":" in host else f"tcp://{host}:{port}"
