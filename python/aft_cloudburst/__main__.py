"""The command that replaces Cloudburst's own entry points."""

import argparse
import os
import sys
from importlib import import_module

from . import _executor, _scheduler
from ._errors import UnknownCloudburst
from ._sidecar import Sidecar
from ._store import Store, replace_ipc_client
from ._variants import load

_ROLES = {"executor": _executor.serve, "scheduler": _scheduler.serve}
_DEADLINE_MAX_S = 3600


def main(program: str = "python -m aft_cloudburst") -> None:
    """Run an executor or a scheduler of the Cloudburst that Python finds."""
    options = _parser(program).parse_args()
    store = Store(Sidecar(options.ipc_dir), options.deadline)
    replace_ipc_client(store)
    # Cloudburst's start script restarts an executor after each exit status but 1.
    try:
        cloudburst = load(options.role)
    except UnknownCloudburst as error:
        sys.exit(f"{program}: {error}")
    try:
        conf = import_module("cloudburst.server.utils").load_conf(options.conf)
    except OSError as error:
        sys.exit(f"{program}: cannot read Cloudburst's configuration: {error}")
    sys.stderr.write(
        f"{options.role} of Cloudburst ({cloudburst.variant}), sidecar in {options.ipc_dir}\n"
    )
    sys.stderr.flush()
    _ROLES[options.role](cloudburst, store, conf)


def _parser(program: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=program, description="Run Cloudburst so that each call is one transaction of aft."
    )
    parser.add_argument("role", choices=sorted(_ROLES), help="the process of Cloudburst to run")
    parser.add_argument(
        "conf",
        nargs="?",
        default="conf/cloudburst-config.yml",
        help="Cloudburst's configuration file (default: %(default)s)",
    )
    parser.add_argument(
        "--ipc-dir",
        metavar="DIR",
        default=os.environ.get("AFT_IPC_DIR") or "/requests",
        help="the directory with the sidecar's sockets (default: $AFT_IPC_DIR, or /requests)",
    )
    parser.add_argument(
        "--deadline",
        metavar="SECONDS",
        type=_seconds,
        default=60.0,
        help="how long a call is retried after its first failure, and how long a function waits for "
        "the value of a reference (default: 60)",
    )
    return parser


def _seconds(text: str) -> float:
    try:
        if 0 < float(text) <= _DEADLINE_MAX_S:
            return float(text)
    except ValueError:
        pass
    raise argparse.ArgumentTypeError(f"expected a number of seconds above 0, up to {_DEADLINE_MAX_S}")


if __name__ == "__main__":
    main()
