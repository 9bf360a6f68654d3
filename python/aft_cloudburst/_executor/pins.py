"""How an executor takes pins. Its scheduler sends a pin again after ten seconds without a message."""

import contextlib
import threading
import time
import types
from typing import Any, Callable, Iterator, List, Tuple

import zmq

from .._protocol import control
from .._protocol.pin_labels import LOADING, WITHDRAWN, Label, label_of
from .._upstream.loop_tables import PinTables
from .deployed import DeployedFunctions

_PAUSE_S = 3.0
#: A constructor may hang on only one executor, and the scheduler places no call while it waits.
_REPORTS_S = 60.0


class Pinning:
    """Wraps the function with which Cloudburst's main loop handles a pin."""

    def __init__(
        self, pin: Callable[..., Any], tell_running: Callable[[str], None], deployed: DeployedFunctions
    ) -> None:
        self._pin = pin
        self._deployed = deployed
        #: Lets the schedulers know what would be the cause if the executor died now.
        self._tell_running = tell_running
        #: The id of the last pin, the address for its answer, and that answer.
        self._last: Tuple[bytes, str, bytes] = (b"", "", b"")

    def handle(self, socket: Any, pushers: Any, *more: Any) -> Any:
        """Handle the waiting pins and orders. The last argument and the result: if the loop batches."""
        *others, batching = more
        for message in _waiting_pins(socket):
            label, (last_id, address, answer) = label_of(message), self._last
            if label.pin_id and label.pin_id == last_id:
                # Cloudburst would run the constructor again, and keep the first instance.
                pushers.get(address).send(answer)
            else:
                batching = self._load(message, label, pushers, *others, batching)
        # As after Cloudburst's pin of a further function. The loop would mix both in one batch.
        return False if self._deployed.work(PinTables(more)) else batching

    def _load(self, message: bytes, label: Label, pushers: Any, *more: Any) -> Any:
        def answer_to(address: str, answer: bytes) -> None:
            self._last = label.pin_id, address, label.on(answer)
            pushers.get(address).send(label.on(answer))

        def get_pusher(address: str) -> Any:
            # Cloudburst takes the socket for its answer before it loads the function.
            if label.pin_id:
                self._tell_running(label.activity)
                reports.callback(self._tell_running, "")
                reports.enter_context(_reporting(address, Label(LOADING, label.pin_id).on(b"")))
            return types.SimpleNamespace(send=lambda answer: answer_to(address, answer))

        with contextlib.ExitStack() as reports:
            replayed = types.SimpleNamespace(recv=lambda: message)
            return self._pin(replayed, types.SimpleNamespace(get=get_pusher), *more)


def _waiting_pins(socket: Any) -> List[bytes]:
    """Take all messages. While this executor was busy, the scheduler may have given some pins up."""
    messages = []
    while socket.poll(0):
        messages.append(socket.recv())
    pins: List[bytes] = []
    for message in messages:
        label = label_of(message)
        if label.kind == WITHDRAWN:
            pins = [pin for pin in pins if label_of(pin).pin_id != label.pin_id]
        else:
            pins.append(message)
    return pins


@contextlib.contextmanager
def _reporting(address: str, report: bytes) -> Iterator[None]:
    ended = threading.Event()
    threading.Thread(target=_report, args=(address, report, ended), daemon=True).start()
    try:
        yield
    finally:
        ended.set()


def _report(address: str, report: bytes, ended: threading.Event) -> None:
    until = time.monotonic() + _REPORTS_S
    socket: Any = control.shared_context().socket(zmq.PUSH)
    with socket:
        socket.linger = 0
        socket.connect(address)
        while not ended.is_set() and time.monotonic() < until:
            # A scheduler that has gone needs no report.
            with contextlib.suppress(zmq.Again):
                socket.send(report, zmq.NOBLOCK)
            ended.wait(_PAUSE_S)
