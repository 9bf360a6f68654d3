"""The command that replaces Cloudburst's own entry points."""

import argparse
import ipaddress
import os
import runpy
import sys
from importlib import import_module
from typing import Callable, Tuple

from ._client import call_commands, commands
from ._client.responses import set_default_timeout
from ._executor.kvs_client import Outside, Store
from ._executor.serve import serve as serve_executor
from ._front.process import CannotServe, start_front
from ._protocol import container
from ._protocol.errors import UnknownCloudburst
from ._scheduler.admission.admission import Limits
from ._scheduler.serve import serve as serve_scheduler
from ._sidecar.requests import TRANSPORTS, Sidecar
from ._upstream.binding import listen_only_on
from ._upstream.patches import IPC_CLIENT, supply_module
from ._upstream.variants import load

_ROLES = {"executor": serve_executor, "scheduler": serve_scheduler}
_OF_SCHEDULER = (
    "admin",
    "client_id",
    "future_lifetime",
    "backlog_calls",
    "backlog_mib",
    "pin_everywhere",
    "serve_anna",
)
_OF_EXECUTOR = "outside_function", "outside_prefix", "restart"
_DEADLINE_MAX_S = 3600
_LIFETIME_MAX_S = 366 * 24 * 3600


def main(program: str = "python -m aft_cloudburst") -> None:
    """Run an executor, a scheduler or a client program of the Cloudburst that Python finds."""
    if sys.argv[1:2] == ["client"]:
        _run_client(program)
        return
    if sys.argv[1:2] in (["wait"], ["drain"], ["finish"]):
        _ask_scheduler(program, sys.argv[1])
        return
    if sys.argv[1:2] in (["calls"], ["cancel"]):
        _ask_about_calls(program, sys.argv[1])
        return
    if sys.argv[1:2] == ["check"]:
        del sys.argv[1]
        _options(program)
        return
    options = _options(program)
    container.prepare()
    outside = Outside(options.outside_function, tuple(options.outside_prefix))
    store = Store(Sidecar(options.ipc_dir, options.transport), options.deadline, outside)
    # On the branch aft-support, the file of this module does not even parse.
    supply_module(IPC_CLIENT, AnnaIpcClient=lambda *_: store)
    # Cloudburst's start script restarts an executor after each exit status but 1.
    try:
        cloudburst = load(options.role)
        if options.bind:
            listen_only_on(options.bind)
    except UnknownCloudburst as error:
        sys.exit(f"{program}: {error}")
    try:
        conf = import_module("cloudburst.server.utils").load_conf(options.conf)
    except OSError as error:
        sys.exit(f"{program}: cannot read Cloudburst's configuration: {error}")
    if options.pin_everywhere and conf["mgmt_ip"]:
        sys.exit(f"{program}: --pin-everywhere needs local mode, but {options.conf} has a mgmt_ip")
    if options.serve_anna:
        try:
            start_front(store.sidecar, conf, cloudburst.utils.BIND_ADDR_TEMPLATE, options.deadline)
        except CannotServe as error:
            sys.exit(f"{program}: cannot use --serve-anna: {error}")
    sys.stderr.write(
        f"{options.role} of Cloudburst ({cloudburst.variant}), sidecar in {options.ipc_dir}\n"
    )
    sys.stderr.flush()
    _ROLES[options.role](cloudburst, store, conf, options)


def _run_client(program: str) -> None:
    """Run a program as Python does. The import of this package has changed Cloudburst's client."""
    parser = argparse.ArgumentParser(
        prog=f"{program} client",
        usage="%(prog)s [--response-timeout SECONDS] PROGRAM.py [ARGUMENT...]",
        description="Run a client program whose put_object commits.",
    )
    parser.add_argument(
        "--response-timeout",
        metavar="SECONDS",
        type=_seconds,
        help="how long call_dag waits for a direct response (default: 1, as in Cloudburst)",
    )
    parser.add_argument("command", nargs=argparse.REMAINDER, help=argparse.SUPPRESS)
    options = parser.parse_args(sys.argv[2:])
    sys.argv[:] = options.command
    if not sys.argv or not os.path.isfile(sys.argv[0]):
        sys.exit(parser.format_usage().strip())
    if options.response_timeout:
        set_default_timeout(options.response_timeout)
    sys.path.insert(0, os.path.dirname(os.path.abspath(sys.argv[0])))
    runpy.run_path(sys.argv[0], run_name="__main__")


def _ask_scheduler(program: str, command: str) -> None:
    """Run the command ``wait``, ``drain`` or ``finish``."""
    parser = argparse.ArgumentParser(prog=f"{program} {command}")
    parser.add_argument("scheduler", metavar="SCHEDULER", type=_ip, help="the scheduler's address")
    if command == "wait":
        parser.description = "Wait until a scheduler can place calls on these executors."
        parser.add_argument("what", metavar="IP:THREAD", nargs="+", help="an ip and a thread_id")
    elif command == "finish":
        parser.description = (
            "Wait until a scheduler has no unfinished call, so that you can stop it. New callers wait "
            "while this command runs, and for five seconds after it."
        )
    else:
        parser.description = (
            "Make a scheduler place no further calls on the executors of a node until they restart, "
            "and wait until their calls have ended."
        )
        parser.add_argument("what", metavar="IP", type=_ip, help="the ip of the node's executors")
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=_seconds,
        default=60.0,
        help="how long to wait before exiting with status 1 (default: 60)",
    )
    options = parser.parse_args(sys.argv[2:])
    try:
        if command == "finish":
            commands.finish(options.scheduler, options.timeout)
        else:
            ask = commands.wait_for if command == "wait" else commands.drain
            ask(options.scheduler, options.what, options.timeout)
    except commands.Unfinished as error:
        sys.exit(str(error))


def _ask_about_calls(program: str, command: str) -> None:
    """Run the command ``calls`` or ``cancel``."""
    parser = argparse.ArgumentParser(prog=f"{program} {command}")
    parser.description = (
        "Show a scheduler's DAGs, executors, oldest calls and latest errors, or the story of one call."
        if command == "calls"
        else "End a call that has not committed. A function that is running is not interrupted."
    )
    parser.add_argument("scheduler", metavar="SCHEDULER", type=_ip, help="the scheduler's address")
    parser.add_argument("name", metavar="CALL", nargs="?", help="a call's id, client_id or output_key")
    parser.add_argument("--call", metavar="CALL", help="the same, for one that begins with a hyphen")
    parser.add_argument("--json", action="store_true", help="print JSON")
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=_seconds,
        default=10.0,
        help="how long to wait before exiting with status 1 (default: 10)",
    )
    # Before Python 3.12, an option between the two words would leave the second one over.
    options, rest = parser.parse_known_args(sys.argv[2:])
    names = [name for name in (options.name, options.call, *rest) if name is not None]
    if len(names) > 1 or any(word.startswith("-") for word in rest):
        parser.error(f"unrecognized arguments: {' '.join(rest or names[1:])}")
    if command == "cancel" and not names:
        parser.error("name the call to cancel")
    ask: Callable[..., bool] = call_commands.show if command == "calls" else call_commands.cancel
    try:
        is_done = ask(options.scheduler, next(iter(names), None), options.json, options.timeout)
    except commands.Unfinished as error:
        sys.exit(str(error))
    sys.exit(0 if is_done else 1)


def _options(program: str) -> argparse.Namespace:
    parser = _parser(program)
    options = parser.parse_args()
    if options.skip_other_role:
        for name in _OF_SCHEDULER if options.role == "executor" else _OF_EXECUTOR:
            setattr(options, name, parser.get_default(name))
    for name in _OF_SCHEDULER if options.role == "executor" else ():
        if getattr(options, name) is not None:
            parser.error(f"--{name.replace('_', '-')} is an option of the scheduler")
    if options.role == "scheduler" and (options.outside_function or options.outside_prefix):
        parser.error("--outside-function and --outside-prefix are options of the executor")
    if options.role == "scheduler" and options.restart:
        parser.error("--restart is an option of the executor")
    return options


def _parser(program: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=program,
        description="Run Cloudburst so that each call is one transaction of aft.",
        epilog=f"`{program} client PROGRAM.py [ARGUMENT...]` runs a client whose put_object commits. "
        "The commands `wait` and `drain` wait for executors, and take those of a node out of service. "
        "`finish` waits for all calls of a scheduler, `calls` shows them, and `cancel` ends one. "
        "`check ROLE [OPTION...]` only checks the options.",
    )
    parser.add_argument("role", choices=sorted(_ROLES), help="the process of Cloudburst to run")
    parser.add_argument(
        "conf",
        nargs="?",
        type=_expanded,
        default="conf/cloudburst-config.yml",
        help="Cloudburst's configuration file (default: %(default)s)",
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
        choices=sorted(TRANSPORTS),
        default="call",
        help="how to reach the sidecar: over its socket `call`, which is faster, or over its ZeroMQ "
        "sockets (default: %(default)s)",
    )
    parser.add_argument(
        "--deadline",
        metavar="SECONDS",
        type=_seconds,
        default=60.0,
        help="how long a call is retried after its first failure, and how long a function waits for "
        "a missing key (default: 60)",
    )
    parser.add_argument(
        "--bind",
        metavar="IP",
        type=_ip,
        help="listen only on this address, which is usually the ip in Cloudburst's configuration "
        "(default: all interfaces, as Cloudburst does)",
    )
    parser.add_argument(
        "--restart",
        action="store_true",
        help="executor: start again after each exit, such as a crash or that after delete_dag, unless "
        "the executor has departed or its first start has failed",
    )
    parser.add_argument(
        "--pin-everywhere",
        action="store_true",
        default=None,
        help="scheduler, in local mode: pin each function of a DAG on all executors, also on those "
        "that join later (default: on one, as Cloudburst does)",
    )
    parser.add_argument(
        "--serve-anna",
        action="store_true",
        default=None,
        help="scheduler: serve Anna's protocol from the sidecar in --ipc-dir, so that Cloudburst runs "
        "on Redis or PostgreSQL; routing_address must name the schedulers",
    )
    parser.add_argument(
        "--admin",
        metavar="IP:PORT",
        type=_address,
        help="scheduler: serve a page of the calls and metrics for Prometheus over HTTP; other machines "
        "and other users get only the metrics (default: off)",
    )
    parser.add_argument(
        "--outside-function",
        metavar="NAME",
        action="append",
        default=[],
        help="executor: each get and put of this function is a transaction of its own; may be repeated",
    )
    parser.add_argument(
        "--outside-prefix",
        metavar="PREFIX",
        action="append",
        default=[],
        help="executor: the same for each key with this prefix; may be repeated",
    )
    parser.add_argument(
        "--client-id",
        choices=["call", "client"],
        help="scheduler: what client_id names. A call takes effect once for each id (default: call)",
    )
    parser.add_argument(
        "--future-lifetime",
        metavar="SECONDS",
        type=lambda text: _seconds(text, _LIFETIME_MAX_S),
        help="scheduler: how long the value of a future stays, unless the call names an output key "
        "(default: for ever)",
    )
    parser.add_argument(
        "--backlog-calls",
        metavar="COUNT",
        type=_count,
        help=f"scheduler: when this many calls wait, new callers wait, too (default: {Limits().calls})",
    )
    parser.add_argument(
        "--backlog-mib",
        metavar="MIB",
        type=_count,
        help=f"scheduler: the same for the size of the waiting calls (default: {Limits().size >> 20})",
    )
    # `aft cluster` gives both roles the same options.
    parser.add_argument("--skip-other-role", action="store_true", help=argparse.SUPPRESS)
    return parser


def _expanded(path: str) -> str:
    """Read a path as the sidecar does. No shell replaces the ``~`` in a service file."""
    first = path.partition("/")[0]
    if not first.startswith(("~", "$")) or os.path.exists(path):
        return path
    if first == "~":
        return os.path.expanduser(path)
    if os.path.exists(first):
        return path
    raise argparse.ArgumentTypeError(
        f"aft does not replace {first}; write the whole path, or begin it with ~/ or ./"
    )


def _absolute(path: str) -> str:
    """Give a path that stays right when a function changes the working directory."""
    path = _expanded(path)
    # After a link, `..` leads to the parent of its target. Other links stay, since they may change.
    return os.path.realpath(path) if ".." in path.split("/") else os.path.abspath(path)


def _ip(text: str) -> str:
    try:
        return str(ipaddress.IPv4Address(text))
    except ValueError:
        raise argparse.ArgumentTypeError("expected an IPv4 address, such as 127.0.0.1") from None


def _address(text: str) -> Tuple[str, int]:
    ip, _, port = text.rpartition(":")
    try:
        if 0 < int(port) < 1 << 16:
            return str(ipaddress.ip_address(ip.strip("[]"))), int(port)
    except ValueError:
        pass
    raise argparse.ArgumentTypeError("expected an IP address and a port, such as 127.0.0.1:5013")


def _count(text: str) -> int:
    if text.isdecimal() and int(text) > 0:
        return int(text)
    raise argparse.ArgumentTypeError("expected a whole number above 0")


def _seconds(text: str, most: int = _DEADLINE_MAX_S) -> float:
    try:
        if 0 < float(text) <= most:
            return float(text)
    except ValueError:
        pass
    raise argparse.ArgumentTypeError(f"expected a number of seconds above 0, up to {most}")


if __name__ == "__main__":
    main()
