"""The executor's command line, and its process."""

import argparse
import os
import signal
import sys
from typing import Callable

from . import configuration
from .tasks import Executor
from .transport import CallTransport, CannotServe, Transport

_PROGRAM = "python -m aft_cloudburst._runner"


def main() -> None:
    """Run tasks until the process is interrupted. Exits with status 1 if a restart cannot help."""
    options = _parser().parse_args()
    try:
        settings = configuration.load(options.conf)
        transport = _transport(options.transport, options.ipc_dir)
        try:
            _after_fork(transport.leave_to_parent)
            Executor(transport, settings).serve()
        finally:
            # A function's thread may keep the process alive, but the sidecar must see the end.
            transport.close()
    except (configuration.BadConfiguration, CannotServe) as error:
        sys.exit(f"{_PROGRAM}: {error}")
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=_PROGRAM, description="Run the functions that `aft scheduler` sends to this machine."
    )
    parser.add_argument(
        "conf",
        metavar="CONF.yml",
        help="Cloudburst's configuration file, with ip, executor.thread_id and executor.scheduler_ips",
    )
    parser.add_argument(
        "--ipc-dir",
        metavar="DIR",
        type=_absolute,
        default=os.environ.get("AFT_IPC_DIR") or "/requests",
        help="the directory with the sidecar's sockets (default: $AFT_IPC_DIR, or /requests)",
    )
    parser.add_argument(
        "--transport",
        choices=["call", "zeromq"],
        default="call",
        help="how to reach the sidecar: over its socket `call`, which is faster, or over its ZeroMQ "
        "socket `next` (default: %(default)s)",
    )
    return parser


def _absolute(path: str) -> str:
    """Give a path that stays right when a function changes the working directory."""
    path = os.path.expanduser(path)
    # After a link, `..` leads to the parent of its target. Other links stay, since they may change.
    return os.path.realpath(path) if ".." in path.split("/") else os.path.abspath(path)


def _transport(name: str, ipc_dir: str) -> Transport:
    if name == "call":
        return CallTransport(ipc_dir)
    from .zeromq import ZeromqTransport

    return ZeromqTransport(ipc_dir)


def _after_fork(in_child: Callable[[], None]) -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=in_child)  # novermin
        return
    # Python 3.6 has no such hook.
    fork = os.fork

    def fork_with_hook() -> int:
        pid = fork()
        if pid == 0:
            in_child()
        return pid

    os.fork = fork_with_hook
