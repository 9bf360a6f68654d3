"""The commands with which an operator waits for executors, drains those of a node, or ends all calls."""

import time
import uuid
from typing import Any, Callable, Collection, Dict, List

import zmq

from .._protocol import control

_POLL_S = 0.05
_ANSWER_MS = 1000


class Unfinished(Exception):
    """The executors have not reached the state that the command waits for."""


def wait_for(scheduler: str, executors: Collection[str], timeout_s: float) -> None:
    """Return when a scheduler can place calls on each of these executors, named ``ip:thread``."""

    def unready(states: Dict[str, str]) -> List[str]:
        return [one for one in executors if states.get(one) != control.READY]

    _poll(scheduler, [control.WANTS_EXECUTORS], unready, timeout_s, "these executors are not ready")


def drain(scheduler: str, ip: str, timeout_s: float) -> None:
    """Make a scheduler avoid the executors of a node, and return when their calls have ended."""

    def busy(states: Dict[str, str]) -> List[str]:
        own = {one: state for one, state in states.items() if one.rpartition(":")[0] == ip}
        if not own:
            raise Unfinished(f"the scheduler {scheduler} knows no executor at {ip}")
        return [one for one, state in own.items() if state != control.DRAINED]

    _poll(scheduler, [control.DRAIN, ip.encode()], busy, timeout_s, "these executors still have calls")


def finish(scheduler: str, timeout_s: float) -> None:
    """Make a scheduler take no new calls for now, and return when it has no unfinished one."""

    def unfinished(count: int) -> List[str]:
        return [f"about {count}"] if count else []

    _poll(scheduler, [control.FINISH], unfinished, timeout_s, "calls are still unfinished")


def _poll(
    scheduler: str,
    question: List[bytes],
    awaited: Callable[[Any], List[str]],
    timeout_s: float,
    problem: str,
) -> None:
    kind, *frames = question
    until = time.monotonic() + timeout_s
    why = f"the scheduler {scheduler} does not answer on port {control.PORT}"
    with control.connect(zmq.Context.instance(), scheduler) as socket:
        while time.monotonic() < until:
            control.send(socket, kind, uuid.uuid4().bytes, *frames)
            if not socket.poll(_ANSWER_MS):
                continue
            *_, last = control.receive(socket)
            left = awaited(control.unpack(last[2]))
            if not left:
                return
            why = f"{problem}: {', '.join(sorted(left))}"
            time.sleep(_POLL_S)
    raise Unfinished(f"after {timeout_s:g} s, {why}")
