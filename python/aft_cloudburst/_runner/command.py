"""The executor's main process, which runs the functions that have no source, and starts the workers."""

import argparse
import hashlib
import os
import socket

from . import configuration, forks, log, processes, ready_file, reply_sockets
from .options import Options, random_number
from .sidecar import Sidecar
from .supervisor import Supervision, supervise
from .tasks import Role, TaskLoop
from .transport import CannotServe
from .workers import Workers


def serve(options: argparse.Namespace) -> None:
    """Be an executor until the process ends. Raises ``BadConfiguration``, and reports all else itself.

    The exit status is 1 if the executor cannot start, or has departed.
    """
    supervision = supervise() if options.restart else Supervision()
    # Each restart reads the file again, and so learns of further schedulers.
    settings = configuration.load(options.conf)
    own = Options(
        executor=random_number(),
        ip=settings.ip,
        thread_id=settings.thread_id,
        schedulers=settings.schedulers,
        has_gpu=os.environ.get("EXECUTOR_TYPE") == "GPU",
        ipc_dir=_absolute(options.ipc_dir),
        transport=options.transport,
        deadline_s=options.deadline,
        outside_functions=list(options.outside_function),
        outside_prefixes=list(options.outside_prefix),
    )
    processes.run_and_exit(
        lambda: _serve(own, settings, options.bind or settings.ip, supervision),
        reply_sockets.prefix_of_executor(own),
    )


def _serve(
    options: Options, settings: configuration.Settings, bind: str, supervision: Supervision
) -> None:
    _claim_name(options)
    sidecar = Sidecar(options, process_number=0)
    workers = Workers(options, supervision.marks)
    management = None
    if settings.mgmt_ip is not None:
        from .hydro import Management

        management = Management(options, sidecar, settings.mgmt_ip, bind)
    log.prepare_for_functions()
    log.say(f"executor of Cloudburst {options.name}, sidecar in {options.ipc_dir}")
    role = Role(start_worker=workers.start, note_serving=supervision.note_serving)
    loop = TaskLoop(sidecar, options, role)
    ready_file.provide(sidecar)
    if management is not None:
        management.start(lambda: _depart(options, supervision))
    loop.serve()


def _depart(options: Options, supervision: Supervision) -> None:
    supervision.note_departure()
    processes.exit_soon(processes.FINAL, reply_sockets.prefix_of_executor(options))


def _claim_name(options: Options) -> None:
    """Refuse a second executor of this name at this sidecar. A message could not tell the two apart."""
    digest = hashlib.sha256(os.fsencode(f"{options.name} {os.path.realpath(options.ipc_dir)}"))
    with socket.socket(socket.AF_UNIX) as claim:
        try:
            # An abstract address is no file, and is free again when the process ends. Nothing listens.
            claim.bind(f"\0aft-cloudburst-{digest.hexdigest()}")
        except OSError as error:
            raise CannotServe(
                f"{error.strerror}: another executor is {options.name}; give each its own thread_id"
            ) from None
        forks.keep_from_children([claim.detach()])


def _absolute(path: str) -> str:
    """Give a path that stays right when a function changes the working directory."""
    path = os.path.expanduser(path)
    # After a link, `..` leads to the parent of its target. Other links stay, since they may change.
    return os.path.realpath(path) if ".." in path.split("/") else os.path.abspath(path)
