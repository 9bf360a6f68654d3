"""The options of the commands ``executor`` and ``scheduler``, and the command ``check``."""

import argparse
import os
import sys
from importlib import import_module
from typing import Any, Dict, List

from .._runner.configuration import BadConfiguration
from . import arguments
from .scheduler import CannotStart

#: The module whose ``serve`` runs each role.
_ROLES = {
    "executor": "aft_cloudburst._runner.command",
    "scheduler": "aft_cloudburst._commands.scheduler",
}


def main(program: str, words: List[str]) -> None:
    """Run a role, or only check its options."""
    only_checks = words[:1] == ["check"]
    options = _parse(program, words[1:] if only_checks else words)
    if only_checks:
        return
    try:
        import_module(_ROLES[options.role]).serve(options)
    except (BadConfiguration, CannotStart) as error:
        # Cloudburst's start script restarts an executor after each exit status but 1.
        sys.exit(f"{program}: {error}")


def _parse(program: str, words: List[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog=program,
        description="Run Cloudburst's functions so that each call is one transaction of aft.",
        epilog=f"`{program} client PROGRAM.py [ARGUMENT...]` runs a client with the adapter. "
        "The commands `wait` and `drain` wait for executors, and take those of a node out of service. "
        "`finish` waits for all calls of a scheduler, `calls` shows them, and `cancel` ends one. "
        "`versions` lists the deployed versions, and `rollback` returns to an earlier one. "
        "`check ROLE [OPTION...]` only checks the options.",
    )
    _add_common_options(parser)
    own_options: Dict[str, List[argparse.Action]] = {
        "executor": _add_executor_options(parser.add_argument_group("executor")),
        "scheduler": _add_scheduler_options(parser.add_argument_group("scheduler")),
    }
    options = parser.parse_args(words)
    other_role = "scheduler" if options.role == "executor" else "executor"
    for action in own_options[other_role]:
        if getattr(options, action.dest) != action.default and not options.skip_other_role:
            parser.error(f"{action.option_strings[0]} is an option of the {other_role}")
    if options.serve_anna and options.clients_use_anna:
        parser.error("--serve-anna and --clients-use-anna exclude each other")
    return options


def _add_common_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("role", choices=sorted(_ROLES), help="the process to run")
    parser.add_argument(
        "conf",
        nargs="?",
        type=arguments.expanded_path,
        default="conf/cloudburst-config.yml",
        help="Cloudburst's configuration file (default: %(default)s)",
    )
    parser.add_argument(
        "--deadline",
        metavar="SECONDS",
        type=arguments.seconds,
        default=60.0,
        help="how long the scheduler retries a call after its first failure or waits for a reference, "
        "and how long an executor's function may poll a missing key (default: 60)",
    )
    parser.add_argument(
        "--bind",
        metavar="IP",
        type=arguments.ip,
        help="the address to listen on, such as 0.0.0.0 for all interfaces (default: the ip in the "
        "configuration file)",
    )
    parser.add_argument(
        "--ipc-dir",
        metavar="DIR",
        type=arguments.absolute_path,
        default=os.environ.get("AFT_IPC_DIR") or "/requests",
        help="the directory with the sockets of an executor's sidecar; a scheduler ignores it "
        "(default: $AFT_IPC_DIR, or /requests)",
    )
    parser.add_argument(
        "--transport",
        choices=["call", "zeromq"],
        default="call",
        help="how an executor reaches its sidecar: over the socket `call`, which is faster, or over "
        "ZeroMQ; a scheduler ignores it (default: %(default)s)",
    )
    # `aft cluster` gives both roles the same options.
    parser.add_argument("--skip-other-role", action="store_true", help=argparse.SUPPRESS)


def _add_executor_options(group: Any) -> List[argparse.Action]:
    return [
        group.add_argument(
            "--restart",
            action="store_true",
            help="start again after a crash, unless the executor has departed or its first start has "
            "failed",
        ),
        group.add_argument(
            "--outside-function",
            metavar="NAME",
            action="append",
            default=[],
            help="each get and put of this function is a transaction of its own; may be repeated",
        ),
        group.add_argument(
            "--outside-prefix",
            metavar="PREFIX",
            action="append",
            default=[],
            help="the same for each key with this prefix; may be repeated",
        ),
    ]


def _add_scheduler_options(group: Any) -> List[argparse.Action]:
    return [*_add_options_of_network(group), *_add_options_of_http(group), *_add_options_of_calls(group)]


def _add_options_of_network(group: Any) -> List[argparse.Action]:
    return [
        group.add_argument(
            "--cluster-key",
            metavar="FILE",
            type=arguments.absolute_path,
            help="the cluster key, which the sidecars have, too (default: $AFT_CLUSTER_KEY)",
        ),
        group.add_argument(
            "--serve-anna",
            action="store_true",
            help="the file's routing_address names the schedulers, as a load balancer does, so clients "
            "read and write through that address (default: through the ip in the file)",
        ),
        group.add_argument(
            "--clients-use-anna",
            action="store_true",
            help="send clients directly to the Anna at the file's routing_address, where the puts of "
            "a client without the adapter can be lost",
        ),
        group.add_argument(
            "--admin",
            metavar="IP:PORT",
            type=arguments.address,
            help="serve a page of the calls and metrics for Prometheus over HTTP; other machines and "
            "other users get only the metrics (default: off)",
        ),
    ]


def _add_options_of_http(group: Any) -> List[argparse.Action]:
    files = {
        "--tls-cert": "the scheduler's certificate for TLS on --http, in PEM format",
        "--tls-key": "the private key of --tls-cert, in PEM format",
        "--tls-client-ca": "certificate authorities; each client then needs a certificate from one",
        "--tokens": "a TOML file of tokens (see `aft token`); each request then needs one of them",
    }
    return [
        group.add_argument(
            "--http",
            metavar="IP:PORT",
            type=arguments.address,
            help="take calls over HTTP with JSON; an address beyond loopback needs TLS, and "
            "--tls-client-ca or --tokens (default: off)",
        ),
        *(
            group.add_argument(flag, metavar="FILE", type=arguments.absolute_path, help=text)
            for flag, text in files.items()
        ),
        group.add_argument(
            "--insecure-listen",
            action="store_true",
            help="serve other machines and users on --http without TLS, or without certificates and "
            "tokens",
        ),
    ]


def _add_options_of_calls(group: Any) -> List[argparse.Action]:
    return [
        group.add_argument(
            "--calls-in-memory",
            action="store_true",
            help="do not store the calls that have a future, which is faster; they are then lost when "
            "the scheduler dies",
        ),
        group.add_argument(
            "--place",
            metavar="FUNCTION=IP",
            type=arguments.place,
            action="append",
            default=[],
            help="run this function only on the executors with this ip; may be repeated",
        ),
        group.add_argument(
            "--pin-everywhere",
            action="store_true",
            help="changes nothing, because any executor runs any function",
        ),
        group.add_argument(
            "--client-id",
            choices=["call", "client"],
            help="what client_id names. A call takes effect once for each id (default: call)",
        ),
        group.add_argument(
            "--future-lifetime",
            metavar="SECONDS",
            type=arguments.lifetime,
            help="how long the value of a future stays (default: indefinitely, unless the call has an "
            "output_key)",
        ),
        group.add_argument(
            "--backlog-calls",
            metavar="COUNT",
            type=arguments.count,
            help="when this many calls wait, new callers wait, too (default: 500000)",
        ),
        group.add_argument(
            "--backlog-mib",
            metavar="MIB",
            type=arguments.count,
            help="the same for the size of the waiting calls (default: 512)",
        ),
    ]
