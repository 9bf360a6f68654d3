"""An executor tells its scheduler that it is still loading a pinned function.

Without an answer for ten seconds, Cloudburst sends the pin to the next executor. It then takes the late
answer for that of another pin, and takes the first executor for a free one.
"""

import contextlib
import threading
import types
from typing import Any, Callable, Iterator

import zmq

#: Goes to the socket for the answers to pins. No answer begins with this byte.
STILL_LOADING = b"\x00_aft.loading"
_PAUSE_S = 3.0


def reporting_progress(pin: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap the function with which Cloudburst's executor handles a pin."""

    def pin_and_report(socket: Any, pushers: Any, *more: Any) -> Any:
        with contextlib.ExitStack() as reports:

            def get_pusher(address: str) -> Any:
                # Cloudburst takes the socket for its answer before it loads the function.
                reports.enter_context(_reporting_to(address))
                return pushers.get(address)

            return pin(socket, types.SimpleNamespace(get=get_pusher), *more)

    return pin_and_report


@contextlib.contextmanager
def _reporting_to(address: str) -> Iterator[None]:
    ended = threading.Event()
    threading.Thread(target=_report, args=(address, ended), name="aft-loading", daemon=True).start()
    try:
        yield
    finally:
        ended.set()


def _report(address: str, ended: threading.Event) -> None:
    if ended.wait(_PAUSE_S):
        return
    socket: Any = zmq.Context.instance().socket(zmq.PUSH)
    with socket:
        socket.linger = 0
        socket.connect(address)
        while not ended.is_set():
            # A scheduler that has gone needs no report.
            with contextlib.suppress(zmq.Again):
                socket.send(STILL_LOADING, zmq.NOBLOCK)
            ended.wait(_PAUSE_S)
