"""What an operation asks of its transport.

An operation is a generator without I/O. It yields these steps and is sent their outcomes, so the
blocking client and the client for asyncio share all rules.
"""

import math
import re
from typing import Any, Generator, NamedTuple, Optional, TypeVar, Union

from .messages import REGISTRATIONS_PORT

T = TypeVar("T")

_PORT_MAX = 65535
#: A name or an IPv4 address, or an IPv6 address in brackets, and an optional port.
_ADDRESS = re.compile(
    r"(?:(?P<name>(?:[\w-]{1,63}\.)*[\w-]{1,63}\.?)|\[(?P<ipv6>[0-9a-fA-F:.]+)\])(?::(?P<port>\d{1,5}))?",
    re.ASCII,
)


class Address(NamedTuple):
    """Where a scheduler takes commands."""

    host: str
    port: int


def parse_address(text: str) -> Address:
    """Read ``HOST`` or ``HOST:PORT``."""
    match = _ADDRESS.fullmatch(text) if isinstance(text, str) else None
    port = int(match["port"] or REGISTRATIONS_PORT) if match else 0
    if match is None or not 0 < port <= _PORT_MAX:
        raise ValueError(f"{text!r:.100} is not the address of a scheduler; write HOST or HOST:PORT")
    return Address(match["name"] or match["ipv6"], port)


class Link:
    """What operations know of one connection. Behind a load balancer, each has its own scheduler."""

    def __init__(self, address: Address) -> None:
        self.address = address
        #: The last time at which the scheduler was known to accept calls.
        self.accepted_at = -math.inf
        #: Whether calls with one ``client_id`` take effect once.
        self.deduplicates = False
        #: An id that no write has used, and when the client has asked for it.
        self.next_id: Optional[str] = None
        self.next_id_at = -math.inf


class Connect(NamedTuple):
    """Gives the ``Link`` that the operation's further requests use, or ``Lost``."""

    address: Address
    wait_s: float


class Ask(NamedTuple):
    """Gives the bytes of the reply, or ``Lost``."""

    body: bytes
    wait_s: float
    #: The request also counts as lost if no byte has moved for this long.
    silence_s: float


class Pause(NamedTuple):
    """Gives ``None``."""

    seconds: float


class Lost(NamedTuple):
    """A connection has failed, or a reply has not come in time."""

    #: The system's words for the failure. ``None`` after silence, when the scheduler may still be alive.
    cause: Optional[str]
    #: Whether the whole request may have reached the scheduler.
    was_sent: bool


CLOSED_BY_PEER = "the connection was closed"
Steps = Generator[Union[Connect, Ask, Pause], Any, T]
