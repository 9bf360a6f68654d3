"""Translates Cloudburst's configuration and the adapter's options for ``aft scheduler``, and runs it."""

import argparse
import os
import shutil
import socket
import sys
import sysconfig
from typing import List

from .._runner.configuration import BadConfiguration, SchedulerSettings, load_scheduler

#: The options that have the same name and the same values in ``aft scheduler``.
_PASSED_ON = (
    *("admin", "backlog_calls", "backlog_mib", "bind", "client_id"),
    *("http", "tls_cert", "tls_client_ca", "tls_key", "tokens"),
)
_SWITCHES = "calls_in_memory", "insecure_listen"
_DURATIONS = "deadline", "future_lifetime"
_DURATION_MIN_S = 0.001


class CannotStart(Exception):
    """The scheduler lacks its binary or its key. The text is one line."""


def serve(options: argparse.Namespace) -> None:
    """Replace this process with the scheduler. Raises ``BadConfiguration`` or ``CannotStart``."""
    settings = load_scheduler(options.conf)
    flags = [*_addresses(settings, options), f"--policy={settings.policy}", *_options(options)]
    flags.append(f"--cluster-key={_cluster_key(options)}")
    binary = find_binary()
    try:
        os.execvp(binary, [binary, "scheduler", *flags])
    except OSError as error:
        raise CannotStart(f"cannot run the aft binary {binary}: {error.strerror}") from None


def _addresses(settings: SchedulerSettings, options: argparse.Namespace) -> List[str]:
    try:
        flags = [f"--ip={socket.gethostbyname(settings.ip)}"]
    except (OSError, UnicodeError) as error:
        why = f"the field ip has {settings.ip!r}, which is unusable: {error}"
        raise BadConfiguration(f"cannot use {options.conf}: {why}") from None
    if options.clients_use_anna:
        if not settings.routing_address:
            why = "the field scheduler.routing_address is missing, which --clients-use-anna needs"
            raise BadConfiguration(f"cannot use {options.conf}: {why}")
        flags.append("--clients-use-anna")
    # Without these options the field names Anna, where clients would lose their puts.
    if settings.routing_address and (options.clients_use_anna or options.serve_anna):
        flags.append(f"--routing-address={settings.routing_address}")
    return flags


def _options(options: argparse.Namespace) -> List[str]:
    flags = [f"--place={place}" for place in options.place]
    flags += [_flag(name) for name in _SWITCHES if getattr(options, name)]
    for name in (*_PASSED_ON, *_DURATIONS):
        value = getattr(options, name)
        if value is not None:
            value = max(value, _DURATION_MIN_S) if name in _DURATIONS else value
            flags.append(f"{_flag(name)}={value}")
    return flags


def _flag(name: str) -> str:
    return f"--{name.replace('_', '-')}"


def _cluster_key(options: argparse.Namespace) -> str:
    path: str = options.cluster_key or os.environ.get("AFT_CLUSTER_KEY", "")
    if not path:
        raise CannotStart(
            "the scheduler needs the cluster key of the sidecars; pass its file in --cluster-key or "
            "AFT_CLUSTER_KEY (`aft keys new FILE` makes one)"
        )
    return path


def find_binary() -> str:
    """Give the path of ``aft``, or raise ``CannotStart``."""
    # A service often runs the Python of a virtual environment without having that on its PATH.
    folders = [sysconfig.get_path("scripts"), os.path.dirname(sys.executable), *os.get_exec_path()]
    binary = os.environ.get("AFT_BIN") or shutil.which("aft", path=os.pathsep.join(folders))
    if not binary:
        raise CannotStart(
            "the scheduler needs the aft binary, which is neither beside this Python nor on PATH; "
            "install it (docs/install.md), or name it in AFT_BIN"
        )
    return binary
