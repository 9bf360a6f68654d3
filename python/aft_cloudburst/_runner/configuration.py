"""Reads the executor's fields of Cloudburst's configuration file."""

import contextlib
import ipaddress
import json
import os
import socket
from typing import Any, List, NamedTuple


class BadConfiguration(Exception):
    """The file cannot be used. The text is one line."""


class Settings(NamedTuple):
    """Who an executor is."""

    ip: str
    thread_id: int
    #: Each as ``IP`` or ``IP:PORT``.
    schedulers: List[str]


def load(path: str) -> Settings:
    """Read a file, and resolve the host names of its schedulers."""
    try:
        with open(os.path.expanduser(path), encoding="utf-8") as file:
            document = _parse(file.read())
        return Settings(_ip(document), _thread_id(document), _schedulers(document))
    except (OSError, ValueError) as error:
        raise BadConfiguration(f"cannot use {path}: {' '.join(str(error).split())}") from None


def _parse(text: str) -> Any:
    # JSON is YAML, too, and needs no library.
    with contextlib.suppress(ValueError):
        return json.loads(text)
    try:
        import yaml
    except ImportError:
        raise ValueError("a file in YAML needs the package PyYAML; install it, or write JSON") from None
    try:
        return yaml.safe_load(text)
    except yaml.YAMLError as error:
        raise ValueError(f"it is not valid YAML: {error}") from None


def _field(document: Any, name: str) -> Any:
    for part in name.split("."):
        if not isinstance(document, dict) or document.get(part) is None:
            raise ValueError(f"the field {name} is missing")
        document = document[part]
    return document


def _ip(document: Any) -> str:
    ip = _field(document, "ip")
    if not (isinstance(ip, str) and ip and ip.isprintable()):
        raise ValueError(f"the field ip must be this machine's address, and not {ip!r}")
    return ip


def _thread_id(document: Any) -> int:
    thread_id = _field(document, "executor.thread_id")
    if not str(thread_id).isdecimal():
        raise ValueError(f"the field executor.thread_id must be a number from 0, and not {thread_id!r}")
    return int(thread_id)


def _schedulers(document: Any) -> List[str]:
    name = "executor.scheduler_ips"
    listed = _field(document, name)
    if not (isinstance(listed, list) and listed and all(isinstance(one, str) for one in listed)):
        raise ValueError(f"the field {name} must be a list of one or more addresses, and not {listed!r}")
    addresses = []
    for scheduler in listed:
        try:
            addresses.append(_resolve(scheduler))
        except (OSError, ValueError) as error:
            raise ValueError(f"the field {name} has {scheduler!r}, which is unusable: {error}") from None
    # A scheduler that is named twice would count as two, which makes each call read the store's log.
    return list(dict.fromkeys(addresses))


def _resolve(scheduler: str) -> str:
    with contextlib.suppress(ValueError):
        return str(ipaddress.ip_address(scheduler))
    host, colon, port = scheduler.rpartition(":") if ":" in scheduler else (scheduler, "", "")
    is_port = port.isdecimal() and 0 < int(port) < 1 << 16
    if not host or (colon and not is_port):
        raise ValueError("expected HOST or HOST:PORT")
    if host.startswith("["):
        return f"[{ipaddress.IPv6Address(host.strip('[]'))}]{colon}{port}"
    return f"{socket.gethostbyname(host)}{colon}{port}"
