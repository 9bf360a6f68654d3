"""The types of the commands' arguments, for ``argparse``."""

import ipaddress
import os
from argparse import ArgumentTypeError

_SECONDS_MAX = 3600
_LIFETIME_MAX_S = 366 * 24 * 3600
_NUMBER_MAX = (1 << 32) - 1


def expanded_path(path: str) -> str:
    """Read a path as the sidecar does. No shell replaces the ``~`` in a service file."""
    first = path.partition("/")[0]
    if not first.startswith(("~", "$")) or os.path.exists(path):
        return path
    if first == "~":
        return os.path.expanduser(path)
    if os.path.exists(first):
        return path
    raise ArgumentTypeError(
        f"aft does not replace {first}; write the whole path, or begin it with ~/ or ./"
    )


def absolute_path(path: str) -> str:
    """Give a path that stays right when a function changes the working directory."""
    path = expanded_path(path)
    # After a link, `..` leads to the parent of its target. Other links stay, since they may change.
    return os.path.realpath(path) if ".." in path.split("/") else os.path.abspath(path)


def ip(text: str) -> str:
    """Read an IPv4 address, which is all that Cloudburst's sockets support."""
    try:
        return str(ipaddress.IPv4Address(text))
    except ValueError:
        raise ArgumentTypeError("expected an IPv4 address, such as 127.0.0.1") from None


def address(text: str) -> str:
    """Read ``IP:PORT``, and give it in the form that ``aft`` takes."""
    host, _, port = text.rpartition(":")
    try:
        parsed = ipaddress.ip_address(host.strip("[]"))
        if 0 <= int(port) < 1 << 16:
            return f"[{parsed}]:{int(port)}" if parsed.version == 6 else f"{parsed}:{int(port)}"
    except ValueError:
        pass
    raise ArgumentTypeError("expected an IP address and a port, such as 127.0.0.1:5013")


def place(text: str) -> str:
    """Read ``FUNCTION=IP``."""
    function, _, machine = text.rpartition("=")
    if not function:
        raise ArgumentTypeError("expected FUNCTION=IP, such as resize=10.0.0.7")
    return f"{function}={ip(machine)}"


def count(text: str) -> int:
    """Read a number from 1."""
    if text.isdecimal() and 0 < int(text) <= _NUMBER_MAX:
        return int(text)
    raise ArgumentTypeError(f"expected a whole number above 0, up to {_NUMBER_MAX}")


def seconds(text: str, most: int = _SECONDS_MAX) -> float:
    """Read a timeout."""
    try:
        if 0 < float(text) <= most:
            return float(text)
    except ValueError:
        pass
    raise ArgumentTypeError(f"expected a number of seconds above 0, up to {most}")


def lifetime(text: str) -> float:
    """Read a TTL in seconds."""
    return seconds(text, _LIFETIME_MAX_S)
