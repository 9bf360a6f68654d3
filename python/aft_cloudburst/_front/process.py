"""Starts the front as a second process of a scheduler. The two end together."""

import asyncio
import logging
import os
import signal
import socket
import threading
from typing import Any, Optional

import zmq

from .._protocol.backoff import retry
from .._protocol.errors import Refused, TemporaryError
from .._protocol.pushers import allow_many_files
from .._sidecar.requests import Sidecar
from .reads import Reads
from .schedulers import Schedulers
from .server import ROUTING_PORTS, STORAGE_PORT, Server
from .store import Store
from .writes import Writes

_READY = b"."
#: As for an executor whose committer has died.
_EXIT_STATUS = 3
_log = logging.getLogger("aft_cloudburst")


class CannotServe(Exception):
    """The front has not started."""


def start_front(sidecar: Sidecar, conf: Any, address_template: str, deadline_s: float) -> None:
    """Return when the front has its ports. No thread or ZeroMQ context may exist yet."""
    own, other = socket.socketpair()
    if not os.fork():
        own.close()
        try:
            problem = _serve(other, sidecar, conf, address_template, deadline_s)
            other.sendall((problem or "").encode())
        except BaseException:
            _log.exception("the process that serves Anna's protocol has failed")
        finally:
            os._exit(0)
    other.close()
    said = own.recv(4096)
    if said != _READY:
        raise CannotServe(said.decode() or "its process has failed; see the scheduler's log")
    threading.Thread(target=_exit_with_front, args=(own,), name="aft lifeline", daemon=True).start()


def _serve(
    lifeline: socket.socket, sidecar: Sidecar, conf: Any, address_template: str, deadline_s: float
) -> Optional[str]:
    """Serve until the scheduler has exited. Returns early with the reason why that is impossible."""
    # Ctrl-C ends the scheduler, and so this process, too.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    threading.Thread(target=_exit_with_scheduler, args=(lifeline,), daemon=True).start()
    problem = _problem_of_store(sidecar, deadline_s)
    if problem:
        return problem
    allow_many_files()
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    store = Store(sidecar)
    schedulers = Schedulers(conf["ip"])
    routing_address = conf["scheduler"]["routing_address"]
    try:
        server = Server(
            Reads(store, schedulers), Writes(store, schedulers), address_template, routing_address
        )
    except zmq.ZMQError as error:
        ports = f"{ROUTING_PORTS[0]} to {ROUTING_PORTS[-1]} and {STORAGE_PORT}"
        return f"it needs the ports {ports}, on which an Anna may be listening: {error}"
    lifeline.sendall(_READY)
    work = [loop.create_task(schedulers.follow_list()), loop.create_task(server.close_idle_sockets())]
    loop.run_until_complete(asyncio.gather(*work))
    return None


def _problem_of_store(sidecar: Sidecar, deadline_s: float) -> Optional[str]:
    try:
        has_isolation = retry(sidecar.has_isolation, deadline_s)
    except (TemporaryError, Refused) as error:
        return f"it needs a sidecar on the scheduler's machine, named by --ipc-dir: {error}"
    if not sidecar.has_only_commits():
        return (
            "other programs use the keys of the sidecar's store directly; "
            "on Anna, leave the option out, and on another store, use a sidecar without plain keys"
        )
    if not has_isolation:
        return "the sidecar's store lacks the isolation level update-atomic; choose Redis or PostgreSQL"
    return None


def _exit_with_scheduler(lifeline: socket.socket) -> None:
    try:
        lifeline.recv(1)
    finally:
        os._exit(0)


def _exit_with_front(lifeline: socket.socket) -> None:
    """Let a supervisor start both again. Without the front, all clients would wait indefinitely."""
    try:
        lifeline.recv(1)
        _log.error("this scheduler exits, because the process that serves Anna's protocol has died")
    finally:
        os._exit(_EXIT_STATUS)
