"""A worker: the process that has the modules of one source archive, and runs their functions."""

import json
import os
import sys
from typing import List, NamedTuple, Optional

from . import log, processes, reply_sockets
from .options import Options
from .sidecar import Sidecar
from .tasks import Role, TaskLoop


class Assignment(NamedTuple):
    """What the main process tells a worker, as JSON in its only argument."""

    options: Options
    parent: int
    #: Counts the executor's workers.
    number: int
    #: In hexadecimal digits.
    source_id: str
    source_directory: str
    #: The executor's ``sys.path`` and ``PYTHONPATH``.
    path: List[str]
    python_path: Optional[str]
    #: The descriptors by which the worker's forks are found.
    marks: List[int]


def main() -> None:
    """Run tasks until the sidecar dismisses the worker."""
    if len(sys.argv) != 2 or not sys.argv[1].startswith("["):
        sys.exit("only an executor starts this module; use `python -m aft_cloudburst executor`")
    listed_options, *others = json.loads(sys.argv.pop())
    options = Options(*listed_options)
    assignment = Assignment(options, *others)
    processes.die_with(assignment.parent)
    _resemble_executor(assignment)
    role = Role(bytes.fromhex(assignment.source_id), assignment.source_directory)
    processes.run_and_exit(
        lambda: TaskLoop(Sidecar(options, assignment.number), options, role).serve(),
        reply_sockets.prefix_of_process(options, assignment.number),
    )


def _resemble_executor(assignment: Assignment) -> None:
    sys.path[:] = assignment.path
    if assignment.python_path is None:
        del os.environ["PYTHONPATH"]
    else:
        os.environ["PYTHONPATH"] = assignment.python_path
    # A program that a function starts is no fork, and may outlive the worker.
    for mark in assignment.marks:
        os.set_inheritable(mark, False)
    log.prepare_for_functions()
