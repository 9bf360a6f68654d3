"""Reads the fields of Cloudburst's configuration file that an executor or a scheduler needs."""

import contextlib
import ipaddress
import json
import os
import re
import socket
from typing import Any, Callable, List, NamedTuple, Optional, TypeVar

T = TypeVar("T")

_HOST_NAME = re.compile(r"[\w.-]+", re.ASCII)
_POLICIES = "locality", "random"
#: Cloudburst adds the thread id to the numbers of its ports, of which the highest here is 4050.
_THREAD_ID_MAX = 65_535 - 4050


class BadConfiguration(Exception):
    """The file cannot be used. The text is one line."""


class Settings(NamedTuple):
    """Who an executor is."""

    ip: str
    thread_id: int
    #: Each as ``IP`` or ``IP:PORT``.
    schedulers: List[str]
    #: The host of Hydro's management server, in cluster mode.
    mgmt_ip: Optional[str]


class SchedulerSettings(NamedTuple):
    """Who a scheduler is."""

    ip: str
    routing_address: Optional[str]
    policy: str


def load(path: str) -> Settings:
    """Read an executor's file, and resolve the host names of its schedulers."""
    return _load(path, _executor_of)


def load_scheduler(path: str) -> SchedulerSettings:
    """Read a scheduler's file."""
    return _load(path, _scheduler_of)


def _load(path: str, settings_of: Callable[[Any], T]) -> T:
    try:
        with open(os.path.expanduser(path), encoding="utf-8") as file:
            return settings_of(_parse(file.read()))
    except (OSError, ValueError) as error:
        raise BadConfiguration(f"cannot use {path}: {' '.join(str(error).split())}") from None


def _executor_of(document: Any) -> Settings:
    return Settings(
        _ip(document), _thread_id(document), _schedulers(document), _host(document, "mgmt_ip")
    )


def _scheduler_of(document: Any) -> SchedulerSettings:
    ip = _ip(document)
    # The scheduler does not talk to the management server, but its executors share this field.
    _host(document, "mgmt_ip")
    policy = _optional(document, "scheduler.policy")
    if policy is not None and policy not in _POLICIES:
        raise ValueError(f"the field scheduler.policy must be locality or random, and not {policy!r}")
    return SchedulerSettings(ip, _host(document, "scheduler.routing_address"), policy or _POLICIES[0])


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


def _optional(document: Any, name: str) -> Any:
    for part in name.split("."):
        document = document.get(part) if isinstance(document, dict) else None
    return document


def _field(document: Any, name: str) -> Any:
    value = _optional(document, name)
    if value is None:
        raise ValueError(f"the field {name} is missing")
    return value


def _host(document: Any, name: str) -> Optional[str]:
    host = _optional(document, name)
    if host is None or host == "":
        return None
    if not (isinstance(host, str) and _is_host(host)):
        raise ValueError(f"the field {name} must be an address or a host name, and not {host!r}")
    return host


def _is_host(text: str) -> bool:
    with contextlib.suppress(ValueError):
        ipaddress.ip_address(text)
        return True
    return _HOST_NAME.fullmatch(text) is not None


def _ip(document: Any) -> str:
    ip = _host(document, "ip")
    if ip is None:
        raise ValueError("the field ip is missing")
    return ip


def _thread_id(document: Any) -> int:
    name = "executor.thread_id"
    thread_id = _field(document, name)
    if not (str(thread_id).isdecimal() and int(thread_id) <= _THREAD_ID_MAX):
        raise ValueError(
            f"the field {name} must be a number from 0 to {_THREAD_ID_MAX}, and not {thread_id!r}"
        )
    return int(thread_id)


def _schedulers(document: Any) -> List[str]:
    name = "executor.scheduler_ips"
    listed = _field(document, name)
    if not (isinstance(listed, list) and set(map(type, listed)) == {str}):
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
